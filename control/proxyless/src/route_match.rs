//! Translates the match of a route. The result never matches a call that the sidecar's match would not. Source: gRFC
//! A28.

use proto::envoy::config::route::v3::{
    HeaderMatcher, RouteMatch, header_matcher::HeaderMatchSpecifier, route_match::PathSpecifier,
};
use xds::proxyless::{is_hidden_header, matches};

/// Maximum number of gRPC's matches for one of a sidecar. Each entry of `withoutHeaders` doubles them.
const ALTERNATIVES_MAX: usize = 64;

/// Matches every call.
pub(crate) fn every_call() -> RouteMatch {
    RouteMatch { path_specifier: Some(PathSpecifier::Prefix("/".to_owned())), ..Default::default() }
}

/// Disjoint matches for the calls to `target` that `sidecar` matches. Empty if it matches none, or if gRPC cannot
/// evaluate it.
pub(crate) fn translate(sidecar: &RouteMatch, target: &str) -> Vec<RouteMatch> {
    let is_supported = |path: &PathSpecifier| {
        matches!(path, PathSpecifier::Prefix(_) | PathSpecifier::Path(_) | PathSpecifier::SafeRegex(_))
    };
    let supported = RouteMatch {
        path_specifier: sidecar.path_specifier.clone().filter(is_supported),
        case_sensitive: sidecar.case_sensitive,
        runtime_fraction: sidecar.runtime_fraction.clone(),
        ..Default::default()
    };
    if *sidecar != (RouteMatch { headers: sidecar.headers.clone(), ..supported.clone() }) {
        return Vec::new();
    }
    let mut all = vec![supported];
    for header in &sidecar.headers {
        let alternatives = alternatives(header, target).unwrap_or_default();
        let pairs =
            all.iter().flat_map(|matched| alternatives.iter().map(move |header| (matched.clone(), header.clone())));
        let extended = pairs.map(|(mut matched, header)| {
            matched.headers.extend(header);
            matched
        });
        all = extended.take(ALTERNATIVES_MAX).collect();
    }
    all
}

/// The conditions of which a call has to meet one. An inner `None` is always met.
fn alternatives(header: &HeaderMatcher, target: &str) -> Option<Vec<Option<HeaderMatcher>>> {
    let constant = match header.name.as_str() {
        ":authority" | "host" => target,
        ":method" => "POST",
        ":scheme" => "http",
        // These headers cannot be matched, because gRPC routes a call before it adds them.
        name if name.starts_with(':') || ["content-type", "user-agent"].contains(&name) || is_hidden_header(name) => {
            return None;
        }
        name => {
            let present = HeaderMatcher { treat_missing_header_as_empty: false, ..header.clone() };
            // In gRPC, a missing header fails every value matcher, also an inverted one.
            let absent = (header.treat_missing_header_as_empty && accepts(header, "")?).then(|| HeaderMatcher {
                name: name.to_owned(),
                header_match_specifier: Some(HeaderMatchSpecifier::PresentMatch(true)),
                invert_match: true,
                ..Default::default()
            });
            return Some(absent.into_iter().chain([present]).map(Some).collect());
        }
    };
    accepts(header, constant)?.then(|| vec![None])
}

fn accepts(header: &HeaderMatcher, value: &str) -> Option<bool> {
    let is_match = match header.header_match_specifier.clone()? {
        HeaderMatchSpecifier::PresentMatch(is_present) => is_present,
        HeaderMatchSpecifier::StringMatch(matcher) => matches(matcher, value)?,
        _ => return None,
    };
    Some(is_match != header.invert_match)
}
