//! The `Vary` header, which tells caches the request headers that a response depends on. Source: RFC 9110, section
//! 12.5.5.

use http::header::{CACHE_CONTROL, VARY};
use message::Headers;

/// Adds a name, unless `Vary` has it or `*`. The result is one line, since some caches read only one.
pub(crate) fn add(headers: &mut Headers, name: &str) {
    if headers.has_token(VARY, name) || headers.has_token(VARY, "*") {
        return;
    }
    let names: Vec<_> = headers.get_list(VARY).filter(|one| !one.is_empty()).chain([name.as_bytes()]).collect();
    let merged = names.join(b", ".as_slice());
    headers.insert(VARY, merged);
}

/// Forbids shared caches to store a response. The client's own cache may still store it.
pub(crate) fn make_private(headers: &mut Headers) {
    let is_kept = |directive: &&[u8]| {
        let directive = directive.to_ascii_lowercase();
        !matches!(&directive[..], b"" | b"public" | b"private") && !directive.starts_with(b"s-maxage")
    };
    let mut directives = vec![b"private".as_slice()];
    directives.extend(headers.get_list(CACHE_CONTROL).filter(is_kept));
    let merged = directives.join(b", ".as_slice());
    headers.insert(CACHE_CONTROL, merged);
    // A CDN prefers these headers to `Cache-Control` (RFC 9213).
    headers.remove("cdn-cache-control");
    headers.remove("surrogate-control");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_added_once() {
        for (before, after) in [("", "Origin"), ("Cookie", "Cookie, Origin"), ("a,origin", "a,origin"), ("*", "*")] {
            let mut headers = Headers::from_iter([("vary", before)]);
            add(&mut headers, "Origin");
            assert_eq!(headers.get_all(VARY).collect::<Vec<_>>(), [after.as_bytes()]);
        }
    }
}
