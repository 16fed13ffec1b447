//! Normalizes the host and path of a request. Routes and filters see the normalized form, and so do endpoints if either
//! reads the path.
//!
//! - Paths are normalized as Envoy does it with `normalize_path`: dot segments are resolved, and letters, digits and
//!   `-._~` are not escaped. `%2F` and `//` stay, because they can be a part of a name, unless the mesh config says
//!   otherwise.
//! - Normalization is idempotent. So each hop routes the same path.

use std::{borrow::Cow, net::Ipv6Addr};

use http::{Method, Uri, uri::PathAndQuery};
use message::{RequestHead, known::HOST};

use crate::ambiguous_path::{AmbiguousPath, has_traversal, resolves_unambiguously};

/// The default limit of a request target, bytes.
pub const URI_BYTES_MAX: usize = 32 << 10;

/// For each byte, whether a host's name may have it. Source: `reg-name` in RFC 3986, section 3.2.2.
static IS_IN_HOST_NAME: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte: u8 = 0;
    while byte.is_ascii() {
        table[byte as usize] = is_unreserved(byte) || is_sub_delimiter(byte) || byte == b'%';
        byte += 1;
    }
    table
};

/// Why a request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The target and the `host` headers disagree.
    #[error("it names more than one host")]
    Host,
    /// Neither the target nor a header has a host.
    #[error("it names no host")]
    NoHost,
    /// The host is not a valid authority.
    #[error("the host must be a name or an IP address, with an optional port")]
    HostSyntax,
    /// The target is longer than the limit.
    #[error("the request target is too long")]
    TooLong,
    /// The target is not in origin form.
    #[error("the path must start with a slash")]
    Target,
    /// The path has a control character.
    #[error("the path has %00 or a control character")]
    Control,
    /// The listener rejects `%2F` and `%5C`.
    #[error("the path has an escaped slash or backslash")]
    EscapedSlash,
    /// A server could resolve the path to one that its route does not match.
    #[error("the path has a \"..\" segment once it is decoded or rewritten")]
    Traversal,
    /// Normalization could turn the path into one that a reverse proxy in front of this proxy denies.
    #[error(
        "the path has a backslash, or dot segments that servers resolve differently: send %5C, and resolve the dots"
    )]
    AmbiguousSegments,
    /// The target of CONNECT is not `HOST:PORT`.
    #[error("CONNECT needs a host with a port")]
    Connect,
    /// The method has a letter in lower case.
    #[error("the method must be in upper case")]
    Method,
}

/// How paths are changed before they are routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathRules {
    /// Resolves dot segments.
    pub normalize: bool,
    /// Replaces `//` by `/`.
    pub merge_slashes: bool,
    /// What happens to `%2F` and `%5C`.
    pub escaped_slashes: EscapedSlashes,
}

/// What happens to `%2F` and `%5C` in paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EscapedSlashes {
    /// Escaped slashes stay as they are.
    Keep,
    /// Escaped slashes are decoded.
    Unescape,
    /// The request gets status 400.
    Reject,
}

/// The target of a request as its client has sent it. It is among the request's extensions if normalization has changed
/// the path.
#[derive(Clone, Debug)]
pub struct OriginalPath(Uri);

impl OriginalPath {
    /// Whether a reverse proxy may have resolved it to another path than the normalized one.
    #[inline]
    pub fn is_ambiguous(&self) -> bool {
        !resolves_unambiguously(self.0.path())
    }

    /// Whether the path, as the client has sent it, has a `..` segment.
    #[inline]
    pub fn has_traversal(&self) -> bool {
        has_traversal(self.0.path())
    }

    /// The target of a request as its client has spelled it, for a URL. A path with a `..` segment stays normalized.
    pub fn target_of(head: &RequestHead) -> Uri {
        let original =
            head.extensions.get::<Self>().filter(|path| path.0.path().starts_with('/') && !path.has_traversal());
        original.and_then(|path| path.in_place_of(&head.uri)).unwrap_or_else(|| head.uri.clone())
    }

    /// `current` with the original path. It keeps its query, which a filter may have changed.
    pub fn in_place_of(&self, current: &Uri) -> Option<Uri> {
        let query = current.query().map_or_default(|query| format!("?{query}"));
        format!("{}{query}", self.0.path()).parse().ok()
    }
}

/// The configurable rules.
#[derive(Clone, Copy, Debug)]
pub struct RequestRules {
    /// Bytes of a request target.
    pub uri_bytes_max: usize,
    /// The listener's rules for paths.
    pub paths: PathRules,
    /// Whether methods must be in upper case. Policies compare them exactly, but many applications ignore their case.
    pub upper_case_methods: bool,
}

/// Normalizes a request. Afterwards the URI has only a path and a query, unless it is the host of a CONNECT, and one
/// `host` header holds the authority in lower case.
pub fn normalize(head: &mut RequestHead, rules: RequestRules) -> Result<(), Malformed> {
    if rules.upper_case_methods && head.method.as_str().bytes().any(|byte| byte.is_ascii_lowercase()) {
        return Err(Malformed::Method);
    }
    let origin = head.uri.scheme().is_none() && head.uri.authority().is_none();
    let connects_to_host = head.method == Method::CONNECT;
    if connects_to_host && (head.uri.port().is_none() || head.uri.scheme().is_some()) {
        return Err(Malformed::Connect);
    }
    normalize_authority(head)?;
    let path = match head.uri.path() {
        _ if connects_to_host => return Ok(()),
        "*" if head.method == Method::OPTIONS => return Ok(()),
        "" => Cow::Borrowed("/"),
        path => normalize_path(path, rules)?,
    };
    let target = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    if target > rules.uri_bytes_max {
        return Err(Malformed::TooLong);
    }
    if let Some(ambiguous) = AmbiguousPath::of(&path).filter(|_| rules.paths.normalize) {
        head.extensions.insert(ambiguous);
    }
    if origin && matches!(path, Cow::Borrowed(same) if same.len() == head.uri.path().len()) {
        return Ok(());
    }
    if let (Cow::Borrowed(_), Some(target)) = (&path, head.uri.path_and_query()) {
        // As for nearly every request over HTTP/2, only the scheme and the authority have to be removed. Without them,
        // an empty path no longer reads as `/`.
        let relative = Uri::from(target.clone());
        if target.as_str().starts_with('/') && relative.path().starts_with('/') {
            head.uri = relative;
            return Ok(());
        }
    }
    let is_changed = matches!(&path, Cow::Owned(path) if path != head.uri.path());
    let target = match head.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.into_owned(),
    };
    // Escaping may have made the target longer.
    if target.len() > rules.uri_bytes_max {
        return Err(Malformed::TooLong);
    }
    let target = PathAndQuery::try_from(target).map_err(|_| Malformed::Target)?;
    let original = std::mem::replace(&mut head.uri, Uri::from(target));
    if is_changed {
        head.extensions.insert(OriginalPath(original));
    }
    Ok(())
}

/// Sets the `host` header to the normalized authority.
fn normalize_authority(head: &mut RequestHead) -> Result<(), Malformed> {
    let header = head.headers.get(HOST);
    if head.headers.get_all(HOST).nth(1).is_some() {
        return Err(Malformed::Host);
    }
    if let Some(target) = head.uri.authority() {
        // A request in absolute form: the target replaces the header (RFC 9112, section 3.2.2). Over HTTP/2 both must
        // be equal.
        let differ = header.is_some_and(|header| !header.eq_ignore_ascii_case(target.as_str().as_bytes()));
        if head.version == http::Version::HTTP_2 && differ {
            return Err(Malformed::Host);
        }
        head.headers.insert(HOST, normalize_host(target.as_str().as_bytes())?);
        return Ok(());
    }
    if let Cow::Owned(normal) = normalize_host(header.ok_or(Malformed::NoHost)?)? {
        head.headers.insert(HOST, normal);
    }
    Ok(())
}

/// Converts `host`, `host:port`, `[v6]` or `[v6]:port` to lower case and removes one trailing dot from the host.
fn normalize_host(text: &[u8]) -> Result<Cow<'_, [u8]>, Malformed> {
    let mut has_upper_case = false;
    let host_bytes = if let [b'[', rest @ ..] = text {
        let address = &rest[..rest.iter().position(|byte| *byte == b']').ok_or(Malformed::HostSyntax)?];
        String::from_utf8_lossy(address).parse::<Ipv6Addr>().map_err(|_| Malformed::HostSyntax)?;
        has_upper_case = address.iter().any(u8::is_ascii_uppercase);
        address.len() + "[]".len()
    } else {
        let name = text.iter().take_while(|byte| IS_IN_HOST_NAME[usize::from(**byte)]);
        name.inspect(|byte| has_upper_case |= byte.is_ascii_uppercase()).count()
    };
    let (host, port) = text.split_at(host_bytes);
    let bare = host.strip_suffix(b".").unwrap_or(host);
    let is_port_valid = port.is_empty() || port.strip_prefix(b":").is_some_and(is_port);
    if !is_port_valid || bare.is_empty() || bare.ends_with(b".") {
        return Err(Malformed::HostSyntax);
    }
    let is_normal = bare.len() == host.len() && !has_upper_case;
    Ok(if is_normal { text.into() } else { [bare, port].concat().to_ascii_lowercase().into() })
}

fn is_port(digits: &[u8]) -> bool {
    let append =
        |port: u32, digit: &u8| Some(port * 10 + char::from(*digit).to_digit(10)?).filter(|port| *port < 1 << 16);
    !digits.is_empty() && digits.iter().try_fold(0, append).is_some()
}

/// The normalized path.
fn normalize_path(path: &str, rules: RequestRules) -> Result<Cow<'_, str>, Malformed> {
    if !path.starts_with('/') {
        return Err(Malformed::Target);
    }
    if is_already_normalized(path.as_bytes(), rules.paths) {
        return Ok(Cow::Borrowed(path));
    }
    let decoded = decode(path.as_bytes(), rules.paths)?;
    let resolved = if rules.paths.normalize { resolve(&decoded) } else { decoded };
    Ok(Cow::Owned(if rules.paths.merge_slashes { merge(&resolved) } else { resolved }))
}

/// Whether a path is certainly normalized already.
fn is_already_normalized(path: &[u8], rules: PathRules) -> bool {
    let plain =
        |&byte: &u8| is_unreserved(byte) || is_sub_delimiter(byte) || matches!(byte, b'/' | b':' | b'@' | b'[' | b']');
    let dots = rules.normalize && (path.starts_with(b"//") || path.windows(2).any(|pair| pair == b"/."));
    path.iter().all(plain) && !dots && !(rules.merge_slashes && path.windows(2).any(|pair| pair == b"//"))
}

/// Decodes percent-encoded unreserved characters, and percent-encodes what a URL cannot have.
fn decode(path: &[u8], rules: PathRules) -> Result<String, Malformed> {
    let PathRules { normalize, escaped_slashes: slashes, .. } = rules;
    let mut text = String::with_capacity(path.len());
    let mut at = 0;
    // Where the text has a percent sign that begins no escape. A decoded digit after it would make it one.
    let mut bare = None;
    while let Some(&byte) = path.get(at) {
        at += 1;
        match byte {
            b'%' => {
                let Some(escaped) = escape(path, at) else {
                    bare = Some(text.len());
                    text.push('%');
                    continue;
                };
                let near_bare = bare.is_some_and(|bare| text.len() - bare <= 2);
                match escaped {
                    0 => return Err(Malformed::Control),
                    b'/' | b'\\' if slashes == EscapedSlashes::Reject => return Err(Malformed::EscapedSlash),
                    b'/' | b'\\' if slashes == EscapedSlashes::Unescape => text.push('/'),
                    byte if normalize && is_unreserved(byte) && !(near_bare && byte.is_ascii_hexdigit()) => {
                        text.push(char::from(byte));
                    }
                    // The digits stay as they were written.
                    _ => text.extend(path[at - 1..at + 2].iter().copied().map(char::from)),
                }
                at += 2;
            }
            b'\\' if normalize => text.push('/'),
            0..=b' ' | 0x7f => return Err(Malformed::Control),
            b'"' | b'<' | b'>' | b'^' | b'`' | b'{' | b'|' | b'}' if normalize => push_escape(&mut text, byte),
            0x80.. => push_escape(&mut text, byte),
            byte => text.push(char::from(byte)),
        }
    }
    Ok(text)
}

const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// Whether a byte is one of the `sub-delims` of RFC 3986, section 2.2.
const fn is_sub_delimiter(byte: u8) -> bool {
    matches!(byte, b'!' | b'$' | b'&' | b'\'' | b'(' | b')' | b'*' | b'+' | b',' | b';' | b'=')
}

fn push_escape(text: &mut String, byte: u8) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    text.push('%');
    text.extend([byte >> 4, byte & 0xf].map(|digit| char::from(DIGITS[usize::from(digit)])));
}

/// Parses the two hexadecimal digits at `at`. `None` if they are not there.
fn escape(path: &[u8], at: usize) -> Option<u8> {
    let digit = |at: usize| path.get(at).and_then(|byte| char::from(*byte).to_digit(16));
    u8::try_from(digit(at)? * 16 + digit(at + 1)?).ok()
}

/// Resolves dot segments. As in Envoy, `..;x` is one, too: some servers ignore what follows the semicolon. Only the
/// slashes at the start are merged.
fn resolve(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    let mut rest = path.split('/').skip(1).peekable();
    while let Some(segment) = rest.next() {
        let is_last = rest.peek().is_none();
        match segment.split(';').next() {
            Some("..") => {
                segments.pop();
            }
            Some(".") => {}
            _ => {
                segments.push(segment);
                continue;
            }
        }
        if is_last {
            segments.push("");
        }
    }
    let start = segments.iter().take_while(|segment| segment.is_empty()).count();
    format!("/{}", segments[start..].join("/"))
}

/// Replaces several slashes by one.
fn merge(path: &str) -> String {
    let mut merged = String::with_capacity(path.len());
    for char in path.chars() {
        if char != '/' || !merged.ends_with('/') {
            merged.push(char);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use http::Request;
    use proptest::prelude::*;

    use super::*;

    const PATHS: PathRules = PathRules { normalize: true, merge_slashes: false, escaped_slashes: EscapedSlashes::Keep };
    const RULES: RequestRules = RequestRules { uri_bytes_max: 8_192, paths: PATHS, upper_case_methods: true };

    fn run(request: http::request::Builder) -> Result<(String, String), Malformed> {
        let mut parts = RequestHead::from(request.body(()).expect("a request").into_parts().0);
        normalize(&mut parts, RULES)?;
        Ok((parts.headers.get_str(HOST).expect("text").to_owned(), parts.uri.to_string()))
    }

    /// The expected paths are those of Envoy 1.40, except for the last two cases.
    #[test]
    fn paths_are_normalized_as_in_envoy() {
        for (target, expected) in [
            ("/", "/"),
            ("/a/b?x=%2F..//", "/a/b?x=%2F..//"),
            ("/a//b", "/a//b"),
            ("/a//", "/a//"),
            ("/a//../b", "/a/b"),
            ("/a/..//b", "/b"),
            ("/a/b/..//c", "/a//c"),
            ("/a/./b/../c", "/a/c"),
            ("/../../a", "/a"),
            ("/..", "/"),
            ("/a/..", "/"),
            ("/a/b/.", "/a/b/"),
            ("/a/", "/a/"),
            ("/a/.b/..c", "/a/.b/..c"),
            ("//a", "/a"),
            ("/.//a", "/a"),
            ("//", "/"),
            (r"/a\b", "/a/b"),
            (r"/a\\b", "/a//b"),
            ("/%61%2e%2E/b", "/a../b"),
            ("/%2e%2e/b", "/b"),
            ("/%252e%252e/b", "/%252e%252e/b"),
            ("/a%2fb%5Cc", "/a%2fb%5Cc"),
            ("/a%2F..%2Fb", "/a%2F..%2Fb"),
            ("/a%20b%c3%a9", "/a%20b%c3%a9"),
            ("/%25", "/%25"),
            ("/100%", "/100%"),
            ("/a%g1%0a", "/a%g1%0a"),
            ("/a|b^{c}", "/a%7Cb%5E%7Bc%7D"),
            ("/a;x/b", "/a;x/b"),
            ("/a/..;/b", "/b"),
            ("/a/.;x/b", "/a/b"),
            // Envoy normalizes these two paths to a form that a second Envoy would change again.
            ("/a/%2e%2e;/b", "/b"),
            ("/%%34%31", "/%%341"),
        ] {
            let found = run(Request::get(target).header("host", "h")).map(|(_, target)| target);
            assert_eq!(found.as_deref(), Ok(expected), "{target}");
        }
        assert_eq!(run(Request::get("/a%00").header("host", "h")), Err(Malformed::Control));
        let longer = format!("/{}", "ä".repeat(2_000));
        assert_eq!(run(Request::get(longer).header("host", "h")), Err(Malformed::TooLong));
    }

    #[test]
    fn paths_follow_the_listener_s_rules() {
        use EscapedSlashes::{Keep, Reject, Unescape};
        for (normalize, merge_slashes, escaped_slashes, expected) in [
            (false, false, Keep, Ok("/a//../b%2Fc")),
            (true, false, Keep, Ok("/a/b%2Fc")),
            (true, true, Keep, Ok("/a/b%2Fc")),
            (false, true, Unescape, Ok("/a/../b/c")),
            (true, true, Unescape, Ok("/a/b/c")),
            (true, false, Reject, Err(Malformed::EscapedSlash)),
        ] {
            let rules = RequestRules { paths: PathRules { normalize, merge_slashes, escaped_slashes }, ..RULES };
            let found = normalize_path("/a//../b%2Fc", rules);
            assert_eq!(found.as_deref(), expected.as_ref().map(|path| *path), "{rules:?}");
        }
    }

    /// The paths without normalization, and by Istio's `BASE`, `MERGE_SLASHES` and `DECODE_AND_MERGE_SLASHES`.
    #[test]
    fn a_mesh_may_have_one_of_four_normalizations() {
        let decode = PathRules { merge_slashes: true, escaped_slashes: EscapedSlashes::Unescape, ..PATHS };
        let rules =
            [PathRules { normalize: false, ..PATHS }, PATHS, PathRules { merge_slashes: true, ..PATHS }, decode];
        for paths in [
            ["/a/../b", "/b", "/b", "/b"],
            ["/a//", "/a//", "/a/", "/a/"],
            ["/a//../b", "/a/b", "/a/b", "/a/b"],
            [r"/a\b", "/a/b", "/a/b", "/a/b"],
            ["/a/%2E./b", "/b", "/b", "/b"],
            ["/a%2fb", "/a%2fb", "/a%2fb", "/a/b"],
            ["/a%5cb", "/a%5cb", "/a%5cb", "/a/b"],
            ["/x%30", "/x0", "/x0", "/x0"],
            ["/%252e%252e/b"; 4],
            ["/.../b"; 4],
            ["/B;c=1"; 4],
        ] {
            let found = rules.map(|paths_rules| normalize_path(paths[0], RequestRules { paths: paths_rules, ..RULES }));
            assert_eq!(found.each_ref().map(|path| path.as_deref()), paths.map(Ok));
        }
    }

    #[test]
    fn hosts_are_normalized() {
        for (host, expected) in [
            ("reviews", Ok("reviews")),
            ("Reviews.Default.:9080", Ok("reviews.default:9080")),
            ("[::1]:80", Ok("[::1]:80")),
            ("a:", Err(Malformed::HostSyntax)),
            ("a:99999", Err(Malformed::HostSyntax)),
            ("a b", Err(Malformed::HostSyntax)),
            ("a..", Err(Malformed::HostSyntax)),
            ("", Err(Malformed::HostSyntax)),
            ("a/b", Err(Malformed::HostSyntax)),
            ("u@h", Err(Malformed::HostSyntax)),
        ] {
            let found = run(Request::get("/").header("host", host)).map(|(host, _)| host);
            assert_eq!(found.as_deref(), expected.as_ref().map(|host| *host), "{host}");
        }
        assert_eq!(run(Request::get("/")), Err(Malformed::NoHost));
        assert_eq!(run(Request::get("/").header("host", "a").header("host", "a")), Err(Malformed::Host));
        let absolute = run(Request::get("http://Details:9080/x?y").header("host", "proxy"));
        assert_eq!(absolute, Ok(("details:9080".to_owned(), "/x?y".to_owned())));
        for (target, expected) in [("http://a", "/"), ("http://a#", "/"), ("http://a?x", "/?x")] {
            let mut parts = RequestHead::from(Request::get(target).body(()).expect("a request").into_parts().0);
            assert_eq!(normalize(&mut parts, RULES), Ok(()));
            assert_eq!((parts.uri.path(), parts.uri.to_string().as_str()), ("/", expected), "{target}");
        }
        let h2 = Request::get("http://a/").version(http::Version::HTTP_2).header("host", "b");
        assert_eq!(run(h2), Err(Malformed::Host));
        assert_eq!(run(Request::connect("A:443").header("host", "a")), Ok(("a:443".to_owned(), "A:443".to_owned())));
        assert_eq!(run(Request::connect("a").header("host", "a")), Err(Malformed::Connect));
    }

    proptest! {
        #[test]
        fn normalization_is_idempotent(path in "/([a-zA-Z0-9/.;%_~-]|%25|%3[0-9]|%2e|%[0-9a-fA-F]{2}){0,40}", host in "[A-Za-z0-9.-]{1,20}(:[0-9]{1,5})?") {
            let Ok(request) = Request::get(&path).header("host", host).body(()) else { return Ok(()) };
            let mut parts = RequestHead::from(request.into_parts().0);
            if normalize(&mut parts, RULES).is_ok() {
                let uri = parts.uri.clone();
                let headers = parts.headers.joined();
                prop_assert_eq!(normalize(&mut parts, RULES), Ok(()));
                prop_assert_eq!(parts.uri.clone(), uri);
                prop_assert_eq!(parts.headers.joined(), headers);
                let dotted = parts.uri.path().split('/').any(|segment| segment == "." || segment == "..");
                prop_assert!(!dotted && !parts.uri.path().starts_with("//"));
            }
        }
    }
}
