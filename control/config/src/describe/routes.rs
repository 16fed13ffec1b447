//! The routes to a service, as text.

use std::collections::BTreeMap;

use resources::{
    Kind, StoredResource, StringMatch,
    kinds::virtual_service::{
        Destination, HttpMatchRequest, HttpRoute, L4Match, TcpDestination, TcpRoute, TlsMatch, TlsRoute, VirtualService,
    },
};
use types::names::route_label;

use super::{DestinationDescription, SplitDescription, gateway_api};
use crate::{compile::CompiledMesh, mesh::destination_rules::MergedRules};

/// The routes to `host`, in the order of their resources and rules.
pub(super) fn to(compiled: &CompiledMesh, host: &str) -> Vec<SplitDescription> {
    let services = compiled.snapshot.all::<VirtualService>();
    let splits = services.flat_map(|(stored, service)| Routes { compiled, stored }.of(service, host));
    let converted = compiled
        .snapshot
        .iter()
        .filter_map(|stored| Some((stored, gateway_api::to_virtual_service(compiled, stored)?)));
    splits.chain(converted.flat_map(|(stored, service)| Routes { compiled, stored }.of(&service, host))).collect()
}

/// Whether a virtual service routes requests to `host`.
pub(super) fn routes_to(service: &VirtualService, stored: &StoredResource, host: &str) -> bool {
    let http = service.http.iter().flat_map(|route| &route.route).filter_map(|to| to.destination.as_ref());
    let tcp = service.tcp.iter().flat_map(|route| &route.route);
    let tls = service.tls.iter().flat_map(|route| &route.route);
    let other = tcp.chain(tls).filter_map(|to| to.destination.as_ref());
    http.chain(other).any(|to| stored.fqdn(&to.host) == host)
}

/// The routes of one virtual service.
struct Routes<'a> {
    compiled: &'a CompiledMesh,
    stored: &'a StoredResource,
}

impl Routes<'_> {
    fn of(&self, service: &VirtualService, host: &str) -> Vec<SplitDescription> {
        if !routes_to(service, self.stored, host) {
            return Vec::new();
        }
        let http = service.http.iter().enumerate().map(|(index, route)| (http_matches(route, index), self.http(route)));
        let tcp = service.tcp.iter().enumerate().map(|(index, route)| (tcp_matches(route, index), &route.route));
        let tls = service.tls.iter().map(|route| (tls_matches(route), &route.route));
        let other = tcp.chain(tls).map(|(matches, route)| (matches, self.tcp(route)));
        let all = http.chain(other).enumerate().filter(|(_, (_, to))| to.iter().any(|to| to.host == host));
        let id = self.stored.id();
        let labelled = if id.kind == Kind::VirtualService { service.http.len() } else { 0 };
        let split = |(index, (matches, destinations))| SplitDescription {
            label: if index < labelled { route_label(&id.to_string(), index) } else { String::new() },
            kind: id.kind.name().to_owned(),
            resource: (id.namespace.clone(), id.name.clone()),
            matches,
            destinations,
        };
        all.map(split).collect()
    }

    fn http(&self, route: &HttpRoute) -> Vec<DestinationDescription> {
        self.destinations(route.route.iter().map(|to| (to.destination.as_ref(), to.weight)).collect())
    }

    fn tcp(&self, route: &[TcpDestination]) -> Vec<DestinationDescription> {
        self.destinations(route.iter().map(|to| (to.destination.as_ref(), to.weight)).collect())
    }

    /// A single destination gets everything, whatever its weight.
    fn destinations(&self, weighted: Vec<(Option<&Destination>, u32)>) -> Vec<DestinationDescription> {
        let only = weighted.len() == 1;
        let total: f64 = weighted.iter().map(|(_, weight)| f64::from(*weight)).sum();
        let percent = |weight| if only { 100.0 } else { 100.0 * f64::from(weight) / total.max(1.0) };
        let described = weighted.into_iter().filter_map(|(to, weight)| {
            let to = to?;
            let host = self.stored.fqdn(&to.host);
            Some(DestinationDescription {
                version: self.version(&host, &to.subset),
                subset: to.subset.clone(),
                percent: percent(weight),
                host,
            })
        });
        described.collect()
    }

    /// The label `version` by which a subset selects its workloads.
    fn version(&self, host: &str, subset: &str) -> String {
        let owner = self.compiled.registry.first(host).map(|host| host.namespace()).unwrap_or_default();
        let rules = self.compiled.destination_rules.of(host, owner, &self.stored.id().namespace);
        let subsets = MergedRules(&rules).subsets();
        let found = subsets.iter().find(|known| known.name == subset);
        found.and_then(|found| found.labels.get("version").cloned()).unwrap_or_default()
    }
}

/// The requests of a route. Those of earlier routes never reach it.
fn http_matches(route: &HttpRoute, index: usize) -> String {
    any_of(route.r#match.iter().map(http_match), "requests", index)
}

fn tcp_matches(route: &TcpRoute, index: usize) -> String {
    any_of(route.r#match.iter().map(tcp_match), "connections", index)
}

fn tls_matches(route: &TlsRoute) -> String {
    any_of(route.r#match.iter().map(tls_match), "TLS connections", 0)
}

fn any_of(matches: impl Iterator<Item = Vec<String>>, what: &str, index: usize) -> String {
    let matches: Vec<_> = matches.map(|conditions| conditions.join(" and ")).collect();
    if !matches.is_empty() && matches.iter().all(|text| !text.is_empty()) {
        return matches.join(", or ");
    }
    if index == 0 { format!("all {what}") } else { format!("all other {what}") }
}

fn http_match(matched: &HttpMatchRequest) -> Vec<String> {
    let HttpMatchRequest { uri, scheme, method, authority, headers, without_headers, query_params, port, .. } = matched;
    let mut conditions = Vec::new();
    for (name, condition) in [("path", uri), ("method", method), ("host", authority), ("scheme", scheme)] {
        conditions.extend(condition.as_ref().map(|condition| string_match(name, condition)));
    }
    conditions.extend(headers.iter().map(|(name, value)| string_match(&format!("header {name}"), value)));
    let without = |(name, value)| format!("not ({})", string_match(&format!("header {name}"), value));
    conditions.extend(without_headers.iter().map(without));
    conditions.extend(query_params.iter().map(|(name, value)| string_match(&format!("parameter {name}"), value)));
    conditions.extend((*port != 0).then(|| format!("port is {port}")));
    conditions.extend(callers(&matched.source_labels, &matched.source_namespace));
    conditions.extend(at_gateways(&matched.gateways));
    conditions
}

fn tcp_match(matched: &L4Match) -> Vec<String> {
    let port = (matched.port != 0).then(|| format!("port is {}", matched.port));
    let callers = callers(&matched.source_labels, &matched.source_namespace);
    port.into_iter().chain(callers).chain(at_gateways(&matched.gateways)).collect()
}

fn tls_match(matched: &TlsMatch) -> Vec<String> {
    let names = (!matched.sni_hosts.is_empty()).then(|| format!("SNI is {}", matched.sni_hosts.join(" or ")));
    names.into_iter().chain(at_gateways(&matched.gateways)).collect()
}

fn callers(labels: &BTreeMap<String, String>, namespace: &str) -> Vec<String> {
    let labels = labels.iter().map(|(name, value)| format!("the client has {name}={value}"));
    labels.chain((!namespace.is_empty()).then(|| format!("the client is in {namespace}"))).collect()
}

fn at_gateways(gateways: &[String]) -> Option<String> {
    (!gateways.is_empty()).then(|| format!("at {}", gateways.join(" or ")))
}

fn string_match(name: &str, condition: &StringMatch) -> String {
    match condition {
        StringMatch { exact: Some(text), .. } => format!("{name} is {text}"),
        StringMatch { prefix: Some(text), .. } => format!("{name} starts with {text}"),
        StringMatch { regex: Some(text), .. } => format!("{name} matches {text}"),
        StringMatch { exact: None, prefix: None, regex: None } => format!("{name} is present"),
    }
}
