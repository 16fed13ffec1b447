//! Parses request targets. Servers accept some characters in them that a `Uri` cannot have, and old clients send those.
//! Routes and policies see such characters escaped, and the endpoint gets the query as the client has sent it.

use http::{Method, Uri};
use message::RequestHead;

use super::framing::Malformed;

/// Among the extensions of a request whose query had to be escaped: the query as it arrived.
#[derive(Clone)]
struct OriginalQuery(Vec<u8>);

/// Parses a path, a URL, or `*`. The target of CONNECT is checked when the request is normalized.
pub(super) fn parse(method: &Method, target: &[u8]) -> Result<Uri, Malformed> {
    let starts_with = |start: &[u8]| target.get(..start.len()).is_some_and(|found| found.eq_ignore_ascii_case(start));
    let is_known_form = match target.first() {
        _ if method == Method::CONNECT => true,
        Some(b'/') => true,
        Some(b'*') => target.len() == 1,
        _ => starts_with(b"http://") || starts_with(b"https://"),
    };
    // The parser would drop a fragment, which an endpoint may read as part of the path.
    if !is_known_form || target.contains(&b'#') {
        return Err(Malformed::Target);
    }
    Uri::try_from(target).or_else(|_| Uri::try_from(escape(target))).map_err(|_| Malformed::Target)
}

/// Keeps the query of the request line that `input` begins with, if it differs from the query of `head`.
pub(super) fn keep_original_query(head: &mut RequestHead, input: &[u8]) {
    let Some(query) = head.uri.query().filter(|query| query.contains('%')) else { return };
    let target = input.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    let original = target.splitn(2, |byte| *byte == b'?').nth(1).unwrap_or_default();
    if original != query.as_bytes() {
        head.extensions.insert(OriginalQuery(original.to_vec()));
    }
}

/// The query to forward: the original one, unless the proxy has changed it.
pub(super) fn forwarded_query(head: &RequestHead) -> Option<&[u8]> {
    let query = head.uri.query()?.as_bytes();
    let original = head.extensions.get().map(|OriginalQuery(original)| &original[..]);
    Some(original.filter(|original| escape(original) == query).unwrap_or(query))
}

/// Escapes the characters that servers accept in a request target, and a `Uri` does not.
fn escape(target: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(target.len());
    for chunk in target.utf8_chunks() {
        let valid = chunk.valid().bytes().map(|byte| (byte, !b"\"<>`".contains(&byte)));
        for (byte, is_allowed) in valid.chain(chunk.invalid().iter().map(|byte| (*byte, false))) {
            if is_allowed {
                escaped.push(byte);
            } else {
                escaped.extend(format!("%{byte:02X}").bytes());
            }
        }
    }
    escaped
}

/// The input with an escaped target, if the target is not UTF-8, as a URL in Latin-1. `httparse` rejects such a target.
pub(super) fn with_utf8_target(input: &[u8]) -> Option<Vec<u8>> {
    let (method, rest) = input.split_at(memchr::memchr(b' ', input)? + 1);
    let (target, rest) = rest.split_at(memchr::memchr2(b' ', b'\n', rest).unwrap_or(rest.len()));
    str::from_utf8(target).is_err().then(|| [method, &escape(target), rest].concat())
}
