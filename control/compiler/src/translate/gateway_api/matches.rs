//! The matches of a rule, and their precedence. Source: the Gateway API's `HTTPRouteRule.matches`.

use std::collections::BTreeMap;

use model::{HeaderMatch, HttpMatch, PathMatch, StringMatch};
use resources::kinds::gateway_api::{Match, MatchType, Path, ValueMatch};

/// The precedence of a match. The greater match comes first. The fields are in the order of their importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Precedence {
    path: PathPrecedence,
    has_method: bool,
    headers: usize,
    query_params: usize,
}

/// The specification leaves the precedence of regular expressions open. They follow prefixes as in Istio, except the
/// prefix `/`, which would shadow them all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PathPrecedence {
    Any,
    Regex { length: usize },
    Prefix { length: usize },
    Exact,
}

impl Precedence {
    pub(crate) fn of(matched: &HttpMatch) -> Self {
        let path = match &matched.path {
            PathMatch::Exact(_) => PathPrecedence::Exact,
            PathMatch::Segments(prefix) | PathMatch::Prefix(prefix) => PathPrecedence::Prefix { length: prefix.len() },
            PathMatch::Regex(regex) => PathPrecedence::Regex { length: regex.len() },
            PathMatch::Any | PathMatch::Connect => PathPrecedence::Any,
        };
        let has_method = matched.method.is_some();
        Self { path, has_method, headers: matched.headers.len(), query_params: matched.query.len() }
    }
}

pub(super) fn http(spec: &Match<'_>) -> HttpMatch {
    let headers = by_name(spec.headers, header_name).into_iter();
    HttpMatch {
        path: match &spec.path {
            Path::Exact(path) => PathMatch::Exact(path.clone()),
            Path::Prefix(prefix) if prefix.is_empty() => PathMatch::Any,
            Path::Prefix(prefix) => PathMatch::Segments(prefix.clone()),
            Path::Regex(regex) => PathMatch::Regex(regex.clone()),
        },
        method: spec.method.map(|method| StringMatch::Exact(method.to_owned())),
        headers: headers.map(|(name, value)| HeaderMatch::new(&name, value)).collect(),
        query: by_name(spec.query_params, str::to_owned),
        ..HttpMatch::default()
    }
}

/// The first condition for each name.
fn by_name(matches: &[ValueMatch], name: fn(&str) -> String) -> BTreeMap<String, StringMatch> {
    let value = |one: &ValueMatch| match one.r#type {
        MatchType::Exact => StringMatch::Exact(one.value.clone()),
        MatchType::Regex => StringMatch::Regex(one.value.clone()),
    };
    matches.iter().rev().map(|one| (name(&one.name), value(one))).collect()
}

fn header_name(name: &str) -> String {
    if name.eq_ignore_ascii_case("host") { ":authority".to_owned() } else { name.to_ascii_lowercase() }
}
