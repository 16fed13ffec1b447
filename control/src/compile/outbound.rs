//! The outbound listeners of a sidecar: its HTTP proxy with the route table, and TCP listeners.
//!
//! - A request is routed by its host and port. The virtual service with the most specific host counts.
//! - A request for a host that the mesh does not know goes to the address that the host names, unless a `Sidecar` with
//!   `REGISTRY_ONLY` forbids it. It then gets status 502. So does a request for a Service that does not exist.

use std::collections::BTreeSet;

use proto::envoy::{
    config::{
        core::v3::TrafficDirection,
        listener::v3::Listener,
        route::v3::{
            DirectResponseAction, HeaderMatcher, Route, RouteAction, RouteConfiguration, RouteMatch, VirtualHost,
            header_matcher::HeaderMatchSpecifier,
            route,
            route_action::{ClusterSpecifier, UpgradeConfig, upgrade_config::ConnectConfig},
            route_match::{ConnectMatcher, PathSpecifier},
        },
    },
    r#type::matcher::v3::{RegexMatcher, StringMatcher, string_matcher::MatchPattern},
};

use super::{
    listener,
    names::{HTTP_PROXY_ROUTES, PASSTHROUGH, outbound_cluster},
    proxy::{Proxy, TcpOutbound},
    selection::Selection,
    wire,
};
use crate::{
    kinds::{
        sidecar::{OutboundTrafficMode, outbound_mode},
        virtual_service::{Bound, Context, default_route, http_routes, tcp_clusters},
    },
    mesh::{Catalog, DOMAIN, Host, MESH, Mesh, Port, Protocol, full_name, more_specific},
};

/// The route of requests for hosts that may not be reached. Our proxy answers them with a text that names the host.
const BLOCKED: &str = "block_all";
/// The port of HTTP requests whose host has none.
const HTTP_PORT: u16 = 80;

/// The route table of the HTTP proxy, with the selected hosts.
pub(super) fn http_proxy_routes(mesh: &Mesh, proxy: &Proxy, selection: &Selection) -> RouteConfiguration {
    let Mesh { snapshot, catalog, virtual_services, .. } = mesh;
    let mut table = Table { taken: BTreeSet::new(), virtual_hosts: Vec::new() };
    let hosts = selection.hosts(mesh, &proxy.namespace);
    for host in &hosts {
        let service = virtual_services.best_match(&host.name, MESH, &proxy.namespace);
        for port in &host.ports {
            let routes = if port.protocol.is_http() {
                host_routes(catalog, proxy, service.as_ref(), host, port)
            } else {
                Vec::new()
            };
            // A tunnel leads to any port.
            let tunnel = proxy.tunnels.then(|| tunnel(outbound_cluster(port.number, "", &host.name)));
            let routes: Vec<_> = routes.into_iter().chain(tunnel).collect();
            if routes.is_empty() {
                continue;
            }
            let domains = domains(host, port, &proxy.namespace);
            table.add(format!("{}:{}", host.name, port.number), domains, routes);
        }
    }
    // A Service gets no requests for other ports, and they are not sent outside of the mesh either. Release 0.2.0 of our
    // proxy would need long for so many domains.
    let services_seen = hosts.iter().filter(|host| host.is_service() && proxy.tunnels);
    let other_ports = services_seen.flat_map(|host| names_of(host, &proxy.namespace)).map(|name| format!("{name}:*"));
    table.add("other_ports".to_owned(), other_ports.collect(), block(proxy.tunnels));
    // Hosts that only a virtual service names. Envoy allows one star in a domain, so the requests for a wildcard with a port
    // other than 80 take the routes behind all domains.
    let mut of_wildcards = Vec::new();
    let services = selection.virtual_services(mesh, &proxy.namespace);
    for service in &services {
        for host in service.hosts.iter().filter(|host| catalog.find(host, &proxy.namespace).is_none()) {
            let context = context(catalog, proxy, service, HTTP_PORT);
            let domains = vec![host.clone(), with_any_port(host, HTTP_PORT)];
            let routes = http_routes(&service.spec.http, context);
            if let Some(suffix) = host.strip_prefix('*').filter(|suffix| !suffix.is_empty()) {
                let routes = [&routes[..], &[answer("no_route", 404)]].concat();
                of_wildcards.push((host, only_for(wire::regex(&format!(".*{}:[0-9]+", escaped(suffix))), routes)));
            }
            table.add(host.clone(), domains, routes);
        }
    }
    of_wildcards.sort_by(|(left, _), (right, _)| more_specific(left, right));
    let mut others: Vec<_> = of_wildcards.into_iter().flat_map(|(_, routes)| routes).collect();
    others.extend(unknown_hosts(outbound_mode(snapshot, &proxy.namespace, &proxy.labels), proxy.tunnels));
    table.add("unknown_hosts".to_owned(), vec!["*".to_owned()], others);
    // The port of a request selects the port of the service.
    RouteConfiguration {
        ignore_port_in_host_matching: false,
        ..listener::route_table(HTTP_PROXY_ROUTES.to_owned(), table.virtual_hosts)
    }
}

/// `HOST:*`. Envoy allows one star only, so a wildcard gets `port` instead.
fn with_any_port(host: &str, port: u16) -> String {
    if host.starts_with('*') { format!("{host}:{port}") } else { format!("{host}:*") }
}

/// The virtual hosts of a route table. A domain belongs to the first host that claims it.
struct Table {
    taken: BTreeSet<String>,
    virtual_hosts: Vec<VirtualHost>,
}

impl Table {
    fn add(&mut self, name: String, domains: Vec<String>, routes: Vec<Route>) {
        let domains: Vec<_> = domains.into_iter().filter(|domain| self.taken.insert(domain.clone())).collect();
        if !domains.is_empty() {
            self.virtual_hosts.push(VirtualHost { name, domains, routes, ..Default::default() });
        }
    }
}

fn host_routes(catalog: &Catalog, proxy: &Proxy, service: Option<&Bound<'_>>, host: &Host, port: &Port) -> Vec<Route> {
    match service {
        Some(service) if !service.spec.http.is_empty() => {
            http_routes(&service.spec.http, context(catalog, proxy, service, port.number))
        }
        _ => vec![default_route(outbound_cluster(port.number, "", &host.name))],
    }
}

fn context<'a>(catalog: &'a Catalog, proxy: &'a Proxy, service: &'a Bound<'_>, port: u16) -> Context<'a> {
    Context {
        catalog,
        service: service.stored.id(),
        gateway: MESH,
        port,
        namespace: &proxy.namespace,
        labels: &proxy.labels,
    }
}

/// The domains of a port of a host: all its names with the port. One port of each host also has the names without a port.
fn domains(host: &Host, port: &Port, viewer: &str) -> Vec<String> {
    let names = names_of(host, viewer);
    let http = || host.ports.iter().filter(|port| port.protocol.is_http());
    let default = http().find(|port| port.number == HTTP_PORT).or_else(|| http().next());
    let is_default = default.is_some_and(|default| default.number == port.number);
    let with_port = names.iter().map(|name| format!("{name}:{}", port.number));
    with_port.chain(names.iter().filter(|_| is_default).cloned()).collect()
}

/// The names of a host: `reviews.default.svc.cluster.local`, `reviews.default.svc`, `reviews.default`, and `reviews` for
/// clients of the same namespace.
fn names_of(host: &Host, viewer: &str) -> Vec<String> {
    let mut names = vec![host.name.clone()];
    if host.is_service() {
        let (name, namespace) = (&host.stored.id().name, host.namespace());
        names.extend([format!("{name}.{namespace}.svc"), format!("{name}.{namespace}")]);
        names.extend((namespace == viewer).then(|| name.clone()));
    }
    names
}

/// The routes, for requests whose authority matches `regex` only.
fn only_for(regex: RegexMatcher, mut routes: Vec<Route>) -> Vec<Route> {
    let matcher = HeaderMatcher {
        name: ":authority".to_owned(),
        header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(StringMatcher {
            match_pattern: Some(MatchPattern::SafeRegex(regex)),
            ..Default::default()
        })),
        ..Default::default()
    };
    for matched in routes.iter_mut().filter_map(|route| route.r#match.as_mut()) {
        matched.headers.push(matcher.clone());
    }
    routes
}

/// The regular expression for a host or a part of it.
fn escaped(host: &str) -> String {
    host.replace('.', r"\.")
}

/// The routes of hosts that the mesh does not know.
fn unknown_hosts(mode: OutboundTrafficMode, tunnels: bool) -> Vec<Route> {
    if mode == OutboundTrafficMode::RegistryOnly {
        return block(tunnels);
    }
    // The names of Services are never looked up outside of the mesh.
    let services = wire::short_regex(&format!(r".*\.svc\.{}(:[0-9]+)?", escaped(DOMAIN)));
    let mut routes = only_for(services, block(tunnels));
    let all =
        std::iter::once(default_route(PASSTHROUGH.to_owned())).chain(tunnels.then(|| tunnel(PASSTHROUGH.to_owned())));
    routes.extend(all.map(|route| Route { name: "allow_any".to_owned(), ..route }));
    routes
}

/// The routes of hosts that may not be reached.
fn block(tunnels: bool) -> Vec<Route> {
    let requests = answer(BLOCKED, 502);
    let connect = tunnels.then(|| Route { r#match: Some(connect()), ..requests.clone() });
    std::iter::once(requests).chain(connect).collect()
}

/// The route of CONNECT requests. The proxy opens a connection to the cluster, and the client uses it as it likes.
fn tunnel(cluster: String) -> Route {
    let upgrade = UpgradeConfig {
        upgrade_type: "CONNECT".to_owned(),
        connect_config: Some(ConnectConfig::default()),
        ..Default::default()
    };
    let action = RouteAction {
        cluster_specifier: Some(ClusterSpecifier::Cluster(cluster)),
        timeout: Some(proto::google::protobuf::Duration::default()),
        upgrade_configs: vec![upgrade],
        ..Default::default()
    };
    Route {
        name: "tunnel".to_owned(),
        r#match: Some(connect()),
        action: Some(route::Action::Route(action)),
        ..Default::default()
    }
}

/// Matches all CONNECT requests.
fn connect() -> RouteMatch {
    let path_specifier = Some(PathSpecifier::ConnectMatcher(ConnectMatcher::default()));
    RouteMatch { path_specifier, ..Default::default() }
}

/// Answers every request with a status.
fn answer(name: &str, status: u32) -> Route {
    let everything = RouteMatch { path_specifier: Some(PathSpecifier::Prefix("/".to_owned())), ..Default::default() };
    let response = DirectResponseAction { status, ..Default::default() };
    Route {
        name: name.to_owned(),
        r#match: Some(everything),
        action: Some(route::Action::DirectResponse(response)),
        ..Default::default()
    }
}

/// The outbound listeners of a sidecar.
pub(super) fn listeners(mesh: &Mesh, proxy: &Proxy) -> Vec<Listener> {
    let loopback = std::net::IpAddr::from([127, 0, 0, 1]);
    let http = proxy.http_proxy_port.map(|port| {
        let stats = listener::stat_prefix("outbound", loopback, port, Protocol::Http);
        let routes = listener::Routes::Named(HTTP_PROXY_ROUTES.to_owned());
        let side = listener::Side::Outbound { tunnels: proxy.tunnels };
        let filter = listener::http(&stats, routes, side, Vec::new(), &mesh.snapshot);
        listener::listener(loopback, port, TrafficDirection::Outbound, vec![filter])
    });
    let tcp = proxy.tcp_outbound.iter().map(|outbound| tcp_listener(mesh, proxy, outbound));
    http.into_iter().chain(tcp).collect()
}

fn tcp_listener(mesh: &Mesh, proxy: &Proxy, outbound: &TcpOutbound) -> Listener {
    let host = full_name(&outbound.host, &proxy.namespace);
    let default = || vec![(outbound_cluster(outbound.service_port, "", &host), 1)];
    let service = mesh.virtual_services.best_match(&host, MESH, &proxy.namespace);
    let clusters = service.as_ref().and_then(|service| {
        tcp_clusters(&service.spec.tcp, context(&mesh.catalog, proxy, service, outbound.service_port))
    });
    let stats = listener::stat_prefix("outbound", outbound.bind, outbound.port, Protocol::Tcp);
    let filter = listener::tcp(&stats, clusters.unwrap_or_else(default));
    listener::listener(outbound.bind, outbound.port, TrafficDirection::Outbound, vec![filter])
}
