//! The routes to a service, as text.

use std::{collections::BTreeSet, fmt::Display};

use model::{Backend, HttpMatch, HttpRoute, MatchScope, PathMatch, Routes, StringMatch, TcpMatch};
use resources::{Id, Kind, StoredResource};
use types::{names::route_label, secrets::REDACTED};

use super::{DestinationDescription, SplitDescription};
use crate::{
    mesh::{Mesh, OrderedMap, destination_rules::MergedRules},
    translate::{Translator, is_from},
};

/// Each host, paired with each resource that has a route for it or to it. `None` is only the lower bound of a range
/// query. Pairs take less memory than a map for each host, which would need a whole tree node even for one resource.
pub(super) type RoutesByHost = OrderedMap<(String, Option<Id>), usize>;

/// The resources with a route for `host` or to it.
pub(super) fn resources_of<'a>(by_host: &'a RoutesByHost, host: &'a str) -> impl Iterator<Item = &'a Id> {
    by_host.from(&(host.to_owned(), None)).map_while(move |((other, id), _)| id.as_ref().filter(|_| other == host))
}

/// The routes to `host`, in the order of their resources and rules.
pub(super) fn to(mesh: &Mesh, by_host: &RoutesByHost, host: &str) -> Vec<SplitDescription> {
    let translator = Translator::new(mesh);
    let resources = resources_of(by_host, host).filter_map(|id| mesh.snapshot.get(id));
    let all = resources.flat_map(|stored| {
        let routes = served(&translator, stored);
        if routes_to(&routes, host) { splits(mesh, stored.id(), &routes) } else { Vec::new() }
    });
    all.filter(|split| split.destinations.iter().any(|to| to.host == host)).collect()
}

/// The routes of a resource. A route of the Gateway API has none unless a parent accepts it.
pub(super) fn served<'a>(translator: &Translator<'a>, stored: &'a StoredResource) -> Routes {
    let routes = translator.routes_of(stored);
    if hosts(&routes).is_empty() && stored.id().kind != Kind::VirtualService { Routes::default() } else { routes }
}

/// The hosts of the routes, in the order in which they first appear.
pub(super) fn hosts(routes: &Routes) -> Vec<&str> {
    let all = routes.http.iter().map(|route| &route.hosts).chain(routes.tcp.iter().map(|route| &route.hosts));
    let mut lists: Vec<_> = all.collect();
    lists.dedup();
    lists.into_iter().flat_map(|hosts| hosts.iter()).map(String::as_str).collect()
}

/// Whether any of the routes forwards to `host`, or would if it were not closed.
pub(super) fn routes_to(routes: &Routes, host: &str) -> bool {
    called_hosts(routes).any(|called| called == host)
}

/// The hosts of the routes, and those that they [call](routes_to), without duplicates.
pub(super) fn related_hosts(routes: &Routes) -> Box<[String]> {
    let all: BTreeSet<_> = hosts(routes).into_iter().chain(called_hosts(routes)).collect();
    all.into_iter().map(str::to_owned).collect()
}

fn called_hosts(routes: &Routes) -> impl Iterator<Item = &str> {
    let revoked = routes.http.iter().flat_map(HttpRoute::closures).flat_map(|closed| &closed.revoked_hosts);
    routes.backends().filter_map(Backend::destination).map(|to| &to.host).chain(revoked).map(String::as_str)
}

/// Describes the routes with a backend that the resource `id` names. So a delegate and a canary are described by
/// themselves.
fn splits(mesh: &Mesh, id: &Id, routes: &Routes) -> Vec<SplitDescription> {
    let split = |label, matches, backends| SplitDescription {
        label,
        kind: id.kind.name().to_owned(),
        resource: (id.namespace.clone(), id.name.clone()),
        matches,
        destinations: destinations(mesh, id, backends),
    };
    let http = routes.http.iter().enumerate().filter(|(_, route)| {
        route.backends().iter().filter_map(Backend::destination).any(|to| is_from(&to.source, id))
    });
    let http = http.map(|(position, route)| {
        split(label(route, id), any_of(http_matches(route), "requests", position), route.backends())
    });
    let tcp = routes.tcp.iter().enumerate().map(|(position, route)| {
        split(String::new(), any_of(route.matches.iter().map(tcp_match), "connections", position), &route.backends[..])
    });
    http.chain(tcp).collect()
}

/// The label of a route in the proxies' metrics. `resource` has the route's rule.
pub(super) fn label(route: &HttpRoute, resource: impl Display) -> String {
    route.index.map_or_else(|| route.name.clone(), |index| route_label(&resource.to_string(), index))
}

/// The destinations of a route, with their percentages. A closed backend is not listed, but counts in the total.
fn destinations(mesh: &Mesh, id: &Id, backends: &[Backend]) -> Vec<DestinationDescription> {
    let total: f64 = backends.iter().map(|backend| f64::from(backend.weight)).sum();
    let describe = |backend: &Backend| {
        let to = backend.destination()?;
        let subset = to.subset().unwrap_or_default();
        Some(DestinationDescription {
            host: to.host.clone(),
            subset: subset.to_owned(),
            version: version(mesh, id, &to.host, subset),
            percent: 100.0 * f64::from(backend.weight) / total.max(1.0),
        })
    };
    backends.iter().filter_map(describe).collect()
}

/// The label `version` by which a subset selects its workloads.
fn version(mesh: &Mesh, id: &Id, host: &str, subset: &str) -> String {
    let owner = mesh.registry.first(host).map_or_default(|host| host.namespace());
    let rules = mesh.destination_rules.of(host, owner, &id.namespace);
    let subsets = MergedRules(&rules).subsets();
    let found = subsets.iter().find(|known| known.name == subset);
    found.and_then(|found| found.labels.get("version").cloned()).unwrap_or_default()
}

/// Describes in words which traffic the route at `position` matches. A catch-all after other routes gets "all other"
/// traffic.
pub(super) fn any_of(matches: impl Iterator<Item = Vec<String>>, what: &str, position: usize) -> String {
    let matches: Vec<_> = matches.map(|conditions| conditions.join(" and ")).collect();
    if matches.iter().all(|text| !text.is_empty()) {
        return matches.join(", or ");
    }
    if position == 0 { format!("all {what}") } else { format!("all other {what}") }
}

/// The conditions of each match of a route.
///
/// Only a kind that has its matches as fields shows the values of headers and parameters. An Ingress or its class gets
/// such matches from snippets, which may compare a header with a credential, and which `mesh get` then redacts.
pub(super) fn http_matches(route: &HttpRoute) -> impl Iterator<Item = Vec<String>> {
    let kind = route.source.resource.as_ref().map(|resource| resource.kind);
    let shows_values = matches!(kind, Some("VirtualService" | "HTTPRoute" | "GRPCRoute"));
    route.matches.iter().map(move |matched| http_match(matched, shows_values))
}

fn http_match(matched: &HttpMatch, shows_values: bool) -> Vec<String> {
    let hidden = StringMatch::Regex(REDACTED.to_owned());
    let sensitive = |name: String, value: &StringMatch, is_inverted| {
        condition(&name, if shows_values || *value == StringMatch::Present { value } else { &hidden }, is_inverted)
    };
    let mut conditions = match &matched.path {
        PathMatch::Any | PathMatch::Connect => Vec::new(),
        PathMatch::Exact(path) => vec![format!("path is {path}")],
        PathMatch::Prefix(prefix) | PathMatch::Segments(prefix) => vec![format!("path starts with {prefix}")],
        PathMatch::Regex(regex) => vec![format!("path matches {regex}")],
    };
    for (name, value) in [("method", &matched.method), ("host", &matched.authority), ("scheme", &matched.scheme)] {
        conditions.extend(value.as_ref().map(|value| condition(name, value, false)));
    }
    for header in &matched.headers {
        conditions.push(sensitive(format!("header {}", header.name), &header.value, header.is_inverted));
    }
    for claim in &matched.claims {
        conditions.push(condition(&format!("claim {}", claim.path.join(".")), &claim.value, claim.is_inverted));
    }
    conditions.extend(matched.query.iter().map(|(name, value)| sensitive(format!("parameter {name}"), value, false)));
    [conditions, scope(&matched.scope)].concat()
}

fn tcp_match(matched: &TcpMatch) -> Vec<String> {
    let names = (!matched.server_names.is_empty()).then(|| format!("SNI is {}", matched.server_names.join(" or ")));
    names.into_iter().chain(scope(&matched.scope)).collect()
}

fn scope(MatchScope { gateways, port, namespace, labels }: &MatchScope) -> Vec<String> {
    let mut conditions = Vec::from_iter(port.map(|port| format!("port is {port}")));
    conditions.extend(labels.iter().map(|(name, value)| format!("the client has {name}={value}")));
    conditions.extend((!namespace.is_empty()).then(|| format!("the client is in {namespace}")));
    conditions.extend((!gateways.is_empty()).then(|| format!("at {}", gateways.join(" or "))));
    conditions
}

fn condition(name: &str, value: &StringMatch, is_inverted: bool) -> String {
    let text = match value {
        StringMatch::Exact(text) => format!("{name} is {text}"),
        StringMatch::Prefix(text) => format!("{name} starts with {text}"),
        StringMatch::Suffix(text) => format!("{name} ends with {text}"),
        StringMatch::Regex(text) | StringMatch::SmallRegex(text) => format!("{name} matches {text}"),
        StringMatch::Present => format!("{name} is present"),
    };
    if is_inverted { format!("not ({text})") } else { text }
}
