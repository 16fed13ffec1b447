//! Encodes the matches of routes.

use model::{ClaimMatch, HeaderMatch, HttpMatch, PathMatch, StringMatch};
use proto::envoy::{
    config::route::v3::{
        HeaderMatcher, QueryParameterMatcher, RouteMatch,
        header_matcher::HeaderMatchSpecifier,
        query_parameter_matcher::QueryParameterMatchSpecifier,
        route_match::{ConnectMatcher, PathSpecifier},
    },
    r#type::matcher::v3::MetadataMatcher,
};

use crate::encode::{
    filters::jwt::claim_matcher,
    wire::{boolean, match_header, regex, string_match},
};

/// Envoy's matches, of which one must hold.
pub(super) fn encode(matched: &HttpMatch) -> impl Iterator<Item = RouteMatch> {
    let paths = match &matched.path {
        PathMatch::Any => vec![PathSpecifier::Prefix("/".to_owned())],
        PathMatch::Exact(path) => vec![PathSpecifier::Path(path.clone())],
        PathMatch::Prefix(prefix) => vec![PathSpecifier::Prefix(prefix.clone())],
        // A prefix of segments becomes two matches: the exact path, and the prefix with a slash. gRPC lacks
        // `path_separated_prefix`, and a rewrite needs a different replacement for each match.
        PathMatch::Segments(path) => vec![PathSpecifier::Path(path.clone()), PathSpecifier::Prefix(format!("{path}/"))],
        PathMatch::Regex(text) => vec![PathSpecifier::SafeRegex(regex(text))],
        PathMatch::Connect => vec![PathSpecifier::ConnectMatcher(ConnectMatcher::default())],
    };
    let pseudo = [(":scheme", &matched.scheme), (":method", &matched.method), (":authority", &matched.authority)];
    let pseudo = pseudo.into_iter().filter_map(|(name, value)| Some(header(&HeaderMatch::new(name, value.clone()?))));
    paths.into_iter().map(move |path| RouteMatch {
        path_specifier: Some(path),
        case_sensitive: boolean(false).filter(|_| matched.ignores_path_case),
        headers: pseudo.clone().chain(matched.headers.iter().map(header)).collect(),
        dynamic_metadata: matched.claims.iter().map(claim).collect(),
        query_parameters: matched.query.iter().map(|(name, value)| parameter(name, value)).collect(),
        ..RouteMatch::default()
    })
}

/// Matches all requests except CONNECT.
pub(super) fn every_path() -> RouteMatch {
    RouteMatch { path_specifier: Some(PathSpecifier::Prefix("/".to_owned())), ..RouteMatch::default() }
}

fn header(HeaderMatch { name, value, is_inverted, missing_is_empty }: &HeaderMatch) -> HeaderMatcher {
    let specifier =
        string_match(value).map_or(HeaderMatchSpecifier::PresentMatch(true), HeaderMatchSpecifier::StringMatch);
    HeaderMatcher {
        invert_match: *is_inverted,
        treat_missing_header_as_empty: (*is_inverted || *missing_is_empty) && *value != StringMatch::Present,
        ..match_header(name, specifier)
    }
}

fn parameter(name: &str, value: &StringMatch) -> QueryParameterMatcher {
    use QueryParameterMatchSpecifier as Specifier;
    let specifier = string_match(value).map_or(Specifier::PresentMatch(true), Specifier::StringMatch);
    QueryParameterMatcher { name: name.to_owned(), query_parameter_match_specifier: Some(specifier) }
}

fn claim(ClaimMatch { path, value, is_inverted }: &ClaimMatch) -> MetadataMatcher {
    MetadataMatcher { invert: *is_inverted, ..claim_matcher(path, value) }
}
