//! Paths that servers interpret differently, even after normalization.
//!
//! nginx decodes `%2F` and merges slashes, Tomcat removes `;parameters`, and GitLab needs `%2F` to be data. The proxy
//! does not know its server, and must not change such a path. So a path matcher has a third result, "depends on the
//! server", on which access control fails closed.

use std::sync::{Arc, OnceLock};

/// What a path may have both literally and percent-encoded, other than slashes. Most servers decode it before they
/// route.
pub(crate) const RESERVED: &[u8] = b"!$&'()*+,;=:@[]\"<>^`|";
/// Bounds the memory of a request. A path whose interpretations need more may be any path.
const DECODED_BYTES_MAX: usize = 64 << 10;

/// Stored in a request's extensions: its normalized path has a percent-encoding, a path parameter or an empty segment.
#[derive(Clone, Debug)]
pub struct AmbiguousPath {
    path: Arc<str>,
    /// The ways in which servers may read the path. They are computed lazily, since most requests meet no rule on
    /// paths.
    interpretations: Arc<OnceLock<Interpretations>>,
}

/// What servers make of a path. Percent-encodings are in upper case (RFC 3986, section 6.2.2.1).
#[derive(Debug)]
pub(crate) struct Interpretations {
    pub(crate) upper_case: String,
    pub(crate) without_parameters: String,
    /// At most 32, each with its reserved characters decoded. `None` if it may be any path, as after a path traversal.
    decoded: Option<Vec<String>>,
    pub(crate) has_traversal: bool,
}

impl AmbiguousPath {
    /// `None` if the normalized path has no percent-encoding, path parameter or empty segment, and so is unambiguous.
    pub(crate) fn of(path: &str) -> Option<Self> {
        let is_ambiguous = path.bytes().any(|byte| matches!(byte, b'%' | b';')) || path.contains("//");
        is_ambiguous.then(|| Self { path: path.into(), interpretations: Arc::default() })
    }

    /// Whether a server may interpret it as a path that `matches` accepts.
    pub fn may_match(&self, matches: impl FnMut(&str) -> bool) -> bool {
        self.interpretations().decoded.as_ref().is_none_or(|all| all.iter().map(String::as_str).any(matches))
    }

    pub(crate) fn interpretations(&self) -> &Interpretations {
        self.interpretations.get_or_init(|| Interpretations::of(&self.path))
    }
}

impl Interpretations {
    fn of(path: &str) -> Self {
        let upper_case = decode(path, b"");
        let without_parameters = strip_parameters(&upper_case);
        let has_traversal = has_traversal(path);
        let decoded =
            (!has_traversal).then(|| vec![decode(&upper_case, RESERVED), decode(&without_parameters, RESERVED)]);
        Self { upper_case, without_parameters, decoded: decoded.and_then(with_optional_steps), has_traversal }
    }
}

/// Adds the results of each subset of the steps that a server, or a reverse proxy in front of it, may do.
fn with_optional_steps(mut paths: Vec<String>) -> Option<Vec<String>> {
    for step in [decode_slashes, strip_parameters, merge_slashes, strip_newline] {
        paths.extend(paths.iter().map(|path| step(path)).collect::<Vec<_>>());
        paths.sort_unstable();
        paths.dedup();
        if paths.iter().map(String::len).sum::<usize>() > DECODED_BYTES_MAX {
            return None;
        }
    }
    Some(paths)
}

/// Whether a server may find a `..` segment in the path.
pub fn has_traversal(path: &str) -> bool {
    (path.contains("..") || path.contains('%'))
        && strip_parameters(&decode_slashes(&decode(path, b".;"))).split('/').any(|segment| segment == "..")
}

/// Whether all reverse proxies resolve an original path as normalization does. For nginx, `/admin\x` and
/// `/x/..;/admin/x` are not below `/admin/`.
pub(crate) fn resolves_unambiguously(original: &str) -> bool {
    // Leading slashes are ignored, because both normalization and reverse proxies merge them.
    let path = format!("/{}", decode(original.trim_start_matches('/'), b"."));
    let has_parent_segment = path.split('/').any(|segment| segment == "..");
    let contains_any = |texts: &[&str]| texts.iter().any(|text| path.contains(text));
    !(contains_any(&["\\", "/.;", "/..;"]) || (has_parent_segment && contains_any(&["/;", "//", "%2F", "%5C"])))
}

/// Decodes the percent-encodings of these ASCII characters, and converts all others to upper case.
pub(crate) fn decode(path: &str, characters: &[u8]) -> String {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits =
            part.get(..2).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit())).unwrap_or_default();
        match u8::from_str_radix(digits, 16) {
            Ok(byte) if characters.contains(&byte) => decoded.push(byte.into()),
            _ => decoded.extend("%".chars().chain(digits.chars().map(|digit| digit.to_ascii_uppercase()))),
        }
        decoded.push_str(&part[digits.len()..]);
    }
    decoded
}

fn decode_slashes(path: &str) -> String {
    decode(path, b"/\\").replace('\\', "/")
}

pub(crate) fn strip_parameters(path: &str) -> String {
    path.split('/').filter_map(|segment| segment.split(';').next()).collect::<Vec<_>>().join("/")
}

/// In PCRE and in Python, `$` also matches before a final newline. So nginx and Starlette route `/admin%0A` as
/// `/admin`.
fn strip_newline(path: &str) -> String {
    path.strip_suffix("%0A").unwrap_or(path).to_owned()
}

/// Merges repeated slashes, and removes `.` segments.
fn merge_slashes(path: &str) -> String {
    let mut merged = String::with_capacity(path.len());
    for segment in path.split('/').skip(1) {
        if !merged.ends_with('/') {
            merged.push('/');
        }
        if segment != "." {
            merged.push_str(segment);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverse_proxies_agree_on_plain_dot_segments() {
        for path in ["/a/../b", "//a/../b", "/a/%2e/b;x", "//a/./%7Eb%2Fc"] {
            assert!(resolves_unambiguously(path), "{path}");
        }
        for path in [r"/admin\x", "/x/..;/admin", "/%2e;/admin", "/admin//../x", "/admin/a%2f..%2f/../x"] {
            assert!(!resolves_unambiguously(path), "{path}");
        }
    }
}
