//! The routes that a sidecar has besides the HTTP routes of users: default routes, CONNECT tunnels, and blocked hosts.

use model::{Action, Backend, Destination, HeaderMatch, HttpMatch, HttpRoute, PathMatch, StringMatch};
use types::names::{BLOCK_ALL_ROUTE, DEFAULT_ROUTE};

use super::connections::{ConnectionMatch, ConnectionRoute};

/// The routes that send all requests and all tunnels to one destination.
pub(in crate::compile) fn default_routes(destination: Destination) -> [HttpRoute; 2] {
    [HttpRoute::new(DEFAULT_ROUTE, Action::forward(destination.clone())), tunnel(vec![Backend::new(destination, 1)])]
}

/// The tunnels of a host's TLS and TCP routes.
pub(super) fn tunnels(host: &str, routes: Vec<ConnectionRoute>) -> Vec<HttpRoute> {
    let one = |ConnectionRoute { matcher, backends }| {
        let routes = vec![HttpRoute { hosts: [host.to_owned()].into(), ..tunnel(backends) }];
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
pub(super) fn with_any_port(host: &str) -> StringMatch {
    StringMatch::Regex(format!("{host}:[0-9]+"))
}

/// Restricts `routes` to the requests whose authority matches.
pub(super) fn only_for(authority: StringMatch, mut routes: Vec<HttpRoute>) -> Vec<HttpRoute> {
    let condition = HeaderMatch::new(":authority", authority);
    for matched in routes.iter_mut().flat_map(|route| &mut route.matches) {
        matched.headers.push(condition.clone());
    }
    routes
}

/// The routes of hosts that may not be reached.
pub(super) fn block() -> Vec<HttpRoute> {
    let matches = [PathMatch::Any, PathMatch::Connect].map(HttpMatch::of_path);
    let route = |matched| HttpRoute { matches: vec![matched], ..HttpRoute::new(BLOCK_ALL_ROUTE, Action::status(502)) };
    matches.map(route).into()
}

/// The route of all CONNECT requests.
pub(super) fn tunnel(backends: Vec<Backend>) -> HttpRoute {
    let matches = vec![HttpMatch::of_path(PathMatch::Connect)];
    HttpRoute { matches, ..HttpRoute::new("tunnel", Action::Forward(backends)) }
}

/// Whether a route is for CONNECT requests.
pub(super) fn is_for_tunnels(route: &HttpRoute) -> bool {
    route.matches.iter().all(|matched| matched.path == PathMatch::Connect)
}
