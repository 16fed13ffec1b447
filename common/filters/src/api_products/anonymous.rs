//! Finds requests that certainly need no credential, so that an Envoy can allow them although it cannot verify a key.

use http::Method;
use proto::ratelimit as wire;

use super::Operation;

/// The anonymous operations that are considered. Each is compared with all others, and costs an Envoy a regex.
const OPERATIONS_MAX: usize = 64;

/// Requests of one anonymous operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnonymousRequests {
    /// The methods of the requests. Empty for all methods.
    pub methods: Vec<Method>,
    /// A regex for the whole path, without the query.
    pub path: String,
}

/// Requests for which the most specific of these operations is anonymous. It leaves out an operation that one with a
/// credential may override.
pub fn anonymous_requests<'a>(operations: impl IntoIterator<Item = &'a wire::Operation>) -> Vec<AnonymousRequests> {
    let Ok(operations) = operations.into_iter().map(Operation::compile).collect::<Result<Vec<_>, _>>() else {
        return Vec::new();
    };
    let (anonymous, authenticated): (Vec<_>, Vec<_>) =
        operations.into_iter().partition(|operation| operation.is_anonymous);
    let certain = anonymous
        .into_iter()
        .take(OPERATIONS_MAX)
        .filter(|one| !authenticated.iter().any(|other| may_override(other, one)));
    certain.map(|one| AnonymousRequests { path: one.path.plain_regex(), methods: one.methods }).collect()
}

fn may_override(one: &Operation, other: &Operation) -> bool {
    let is_read = |method: &Method| *method == Method::GET || *method == Method::HEAD;
    let is_shared =
        |method: &Method| other.methods.iter().any(|own| own == method || (is_read(own) && is_read(method)));
    one.precedence > other.precedence
        && (one.methods.is_empty() || other.methods.is_empty() || one.methods.iter().any(is_shared))
        && one.path.may_overlap(&other.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `line` is `METHOD PATH` or `PATH`.
    fn operation(line: &str, anonymous: bool) -> wire::Operation {
        let mut methods: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let path = methods.pop().unwrap();
        wire::Operation { methods, path, anonymous, ..wire::Operation::default() }
    }

    #[test]
    fn an_operation_that_an_authenticated_one_may_override_is_left_out() {
        for (anonymous, authenticated, is_certain) in [
            ("/health", "/**", true),
            ("/docs/**", "/v1/{id}/a", true),
            ("GET /items", "POST /items", true),
            ("/a/{id}", "/a/b/c", true),
            ("/**", "/v1/**", false),
            ("/a/{id}", "/A/admin", false),
            ("/items", "POST /items", false),
            ("HEAD /items", "GET /items", false),
        ] {
            let found = anonymous_requests(&[operation(anonymous, true), operation(authenticated, false)]);
            assert_eq!(found.len(), usize::from(is_certain), "{anonymous} {authenticated}");
        }
    }

    #[test]
    fn only_plain_paths_match() {
        let found = anonymous_requests(&[operation("/docs/{id}/**", true)]);
        let regex = types::Regex::compile(&found[0].path, types::RegexUse::FullMatch).unwrap();
        for path in ["/docs/a", "/docs/a/b.html", "/docs/a/"] {
            assert_eq!(regex.is_match(path.as_ref()), Some(true), "{path}");
        }
        for path in ["/docs/", "/DOCS/a", "/docs/../v1", "/docs/a/%2e%2e", "/docs//a", "/docs/a;b"] {
            assert_eq!(regex.is_match(path.as_ref()), Some(false), "{path}");
        }
    }
}
