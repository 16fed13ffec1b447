//! The routes of a sidecar other than `http` routes: CONNECT tunnels, blocked hosts, and matches on `:authority`.

use proto::envoy::{
    config::route::v3::{
        Route, RouteAction, RouteMatch, WeightedCluster,
        header_matcher::HeaderMatchSpecifier,
        route,
        route_action::{ClusterSpecifier, UpgradeConfig, upgrade_config::ConnectConfig},
        route_match::{ConnectMatcher, PathSpecifier},
        weighted_cluster::ClusterWeight,
    },
    r#type::matcher::v3::{RegexMatcher, StringMatcher, string_matcher::MatchPattern},
};
use types::names::BLOCK_ALL_ROUTE;

use crate::compile::{
    routes::{ConnectionMatch, ConnectionRoute, WeightedClusters, direct_response, plain_route},
    wire,
};

/// The tunnels of `tls` and `tcp` routes.
pub(super) fn tunnels(routes: Vec<ConnectionRoute>) -> Vec<Route> {
    let one = |ConnectionRoute { matcher, clusters }| {
        let routes = vec![tunnel(clusters)];
        match matcher {
            ConnectionMatch::Any => routes,
            ConnectionMatch::Name(name) => only_for(with_any_port(&host_regex(&name)), routes),
            ConnectionMatch::Subnet(subnet) => only_for(with_any_port(&subnet.regex()), routes),
        }
    };
    routes.into_iter().flat_map(one).collect()
}

/// The regular expression for a host or a wildcard.
pub(super) fn host_regex(host: &str) -> String {
    host.replace('.', r"\.").replace('*', ".*")
}

/// Matches an authority with a port, whose host matches the regular expression `host`.
pub(super) fn with_any_port(host: &str) -> RegexMatcher {
    wire::regex(&format!("{host}:[0-9]+"))
}

/// The routes, for requests whose authority matches `regex` only.
pub(super) fn only_for(regex: RegexMatcher, mut routes: Vec<Route>) -> Vec<Route> {
    let authority = StringMatcher { match_pattern: Some(MatchPattern::SafeRegex(regex)), ignore_case: false };
    let matcher = wire::match_header(":authority", HeaderMatchSpecifier::StringMatch(authority));
    for matched in routes.iter_mut().filter_map(|route| route.r#match.as_mut()) {
        matched.headers.push(matcher.clone());
    }
    routes
}

/// The routes of hosts that may not be reached.
pub(super) fn block() -> Vec<Route> {
    let requests = direct_response(BLOCK_ALL_ROUTE, 502);
    let connect = Route { r#match: Some(connect()), ..requests.clone() };
    vec![requests, connect]
}

/// The route of CONNECT requests. The proxy opens a connection to one of the clusters, and tunnels the client's bytes
/// through it.
pub(crate) fn tunnel(clusters: WeightedClusters) -> Route {
    let specifier = match <[_; 1]>::try_from(clusters) {
        Ok([(cluster, _)]) => ClusterSpecifier::Cluster(cluster),
        Err(clusters) => {
            let weighted = |(name, weight)| ClusterWeight { name, weight: wire::number(weight), ..Default::default() };
            let clusters = clusters.into_iter().map(weighted).collect();
            ClusterSpecifier::WeightedClusters(WeightedCluster { clusters, ..Default::default() })
        }
    };
    let connect_config = Some(ConnectConfig::default());
    let upgrade = UpgradeConfig { upgrade_type: "CONNECT".to_owned(), connect_config, ..Default::default() };
    let action = RouteAction {
        cluster_specifier: Some(specifier),
        timeout: Some(proto::google::protobuf::Duration::default()),
        upgrade_configs: vec![upgrade],
        ..Default::default()
    };
    plain_route("tunnel", connect(), route::Action::Route(action))
}

/// Whether a route is for CONNECT requests.
pub(super) fn is_for_tunnels(route: &Route) -> bool {
    route.r#match.as_ref().is_some_and(|matched| matched.path_specifier == connect().path_specifier)
}

/// Matches all CONNECT requests.
fn connect() -> RouteMatch {
    let path_specifier = Some(PathSpecifier::ConnectMatcher(ConnectMatcher::default()));
    RouteMatch { path_specifier, ..Default::default() }
}
