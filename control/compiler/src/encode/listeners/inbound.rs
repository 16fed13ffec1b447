//! The inbound listeners of a sidecar, and the clusters of its workload's ports.

use std::net::Ipv4Addr;

use model::Feature;
use proto::envoy::config::{cluster::v3::Cluster, listener::v3::Listener};
use resources::{
    Protocol,
    kinds::{
        peer_authentication::MutualTlsMode,
        sidecar::{IngressListener, Sidecar},
    },
};
use types::{names::ANY_PORT, sidecar_protocol::WORKLOAD_CLOSED_HEADER};

use super::{
    Routes,
    east_west::with_peer_filter_chains,
    pod::target_port,
    protocol_detection::{self, AcceptedTransports},
};
use crate::{
    encode::{
        MeshContext, clusters,
        filters::{ListenerClass, authorization::Authorization},
        listeners,
        names::inbound_cluster,
        routes::{single_route, to_workload},
        tls,
    },
    mesh::{Host, Mesh, Port, ResolvedTargetPort, ServiceRegistry, mutual_tls::mode},
    proxy::{Inbound, Proxy},
};

/// Other spellings of `x-forwarded-client-cert`. Many applications treat `_` in a header name as `-`, and would mistake
/// a spoofed value for the identity that the proxy verified.
const SPOOFED_IDENTITY: [&str; 7] = [
    "x-forwarded-client_cert",
    "x-forwarded_client-cert",
    "x-forwarded_client_cert",
    "x_forwarded-client-cert",
    "x_forwarded-client_cert",
    "x_forwarded_client-cert",
    "x_forwarded_client_cert",
];

/// The proxy with the ports and protocols that the `ingress` of its `Sidecar` adds to those of its command line.
pub(crate) fn with_ingress(proxy: &Proxy, sidecar: Option<&Sidecar>) -> Proxy {
    let mut proxy = proxy.clone();
    for ingress in sidecar.into_iter().flat_map(|sidecar| &sidecar.ingress) {
        let declared = ingress.port.clone().unwrap_or_default();
        if let Some(address) = ingress.bind_address().filter(|address| !proxy.uses_port(address.port())) {
            // As in Istio, policies name the port of the listener.
            let bind = address.ip();
            let port = address.port();
            proxy.inbound.push(Inbound { name: declared.name, protocol: String::new(), bind, port, app_port: port });
        }
        let undeclared = proxy.inbound.iter_mut().filter(|inbound| Protocol::parse(&inbound.protocol).is_none());
        for inbound in undeclared.filter(|inbound| ingress.is_for([inbound.port, inbound.app_port])) {
            inbound.protocol.clone_from(&declared.protocol);
        }
    }
    proxy
}

/// The inbound listeners of a workload.
pub(crate) fn listeners(context: &MeshContext, proxy: &Proxy, authorization: &Authorization) -> Vec<Listener> {
    let MeshContext { mesh: Mesh { snapshot, registry, .. }, trust_domain, .. } = context;
    let policies = context.peer_authentications.of(&proxy.namespace);
    let one = |inbound: &Inbound| {
        let protocol = protocol(registry, proxy, inbound);
        let name = inbound_cluster(inbound.app_port);
        let ports = if inbound.app_port == ANY_PORT { [ANY_PORT; 2] } else { [inbound.app_port, inbound.port] };
        let serve = |served: Protocol| {
            let stats = listeners::stat_prefix("inbound", inbound.bind, inbound.port, served);
            let filters = if served.is_http() {
                let routes = Routes::Inline(Box::new(routes(&name, inbound.app_port, proxy)));
                let mut declared = serving(registry, proxy, inbound).map(|(_, port)| port.protocol).chain([protocol]);
                let class = ListenerClass::Inbound { grpc_web: declared.any(|protocol| protocol == Protocol::GrpcWeb) };
                let mut http = listeners::http(&stats, routes, class, authorization.http(&ports), snapshot);
                if !proxy.client.has(Feature::ConnectionRechecks) {
                    listeners::set_max_connection_duration(&mut http);
                }
                vec![http]
            } else {
                let forward = listeners::tcp(&stats, vec![(name.clone(), 1)]);
                authorization.tcp(&ports, protocol).into_iter().chain([forward]).collect()
            };
            (tls::downstream(trust_domain, served, &snapshot.mesh_config), filters)
        };
        let accepts = accepts(mode(&policies, &proxy.labels, &ports), protocol, proxy);
        protocol_detection::inbound((inbound.bind, inbound.port), protocol, accepts, snapshot, serve)
    };
    let hosts = |inbound| serving(registry, proxy, inbound).map(|(host, _)| host);
    proxy.inbound.iter().map(|inbound| with_peer_filter_chains(one(inbound), snapshot, hosts(inbound))).collect()
}

/// The inbound clusters.
pub(crate) fn clusters(registry: &ServiceRegistry, proxy: &Proxy, sidecar: Option<&Sidecar>) -> Vec<Cluster> {
    let one = |inbound: &Inbound| {
        let hosts: Vec<&Host> = serving(registry, proxy, inbound).map(|(host, _)| host).collect();
        let name = inbound_cluster(inbound.app_port);
        let ingress = sidecar.and_then(|sidecar| {
            sidecar.ingress.iter().find(|ingress| ingress.is_for([inbound.port, inbound.app_port]))
        });
        let app = ingress.and_then(IngressListener::endpoint).unwrap_or((Ipv4Addr::LOCALHOST, inbound.app_port).into());
        let pool = ingress
            .and_then(|ingress| ingress.connection_pool.clone())
            .or_else(|| sidecar?.inbound_connection_pool.clone());
        let protocol = protocol(registry, proxy, inbound);
        let mut cluster = clusters::inbound(name, app, protocol, &hosts, &pool.unwrap_or_default());
        if inbound.app_port == ANY_PORT {
            cluster.load_assignment = None;
        }
        if !proxy.client.has(Feature::StreamIsolation) && protocol.is_http2() {
            clusters::isolate_clients(&mut cluster);
        }
        cluster
    };
    proxy.inbound.iter().map(one).collect()
}

fn routes(cluster: &str, port: u16, proxy: &Proxy) -> proto::envoy::config::route::v3::RouteConfiguration {
    let route = to_workload(cluster.to_owned());
    let mut table = single_route(cluster.to_owned(), format!("inbound|http|{port}"), route);
    table.request_headers_to_remove.extend(SPOOFED_IDENTITY.map(str::to_owned));
    if !proxy.client.has(Feature::HeaderTrust) {
        // Callers trust this header to come from a sidecar, and not from its workload.
        table.response_headers_to_remove.push(WORKLOAD_CLOSED_HEADER.to_owned());
    }
    table
}

/// The protocol of a port: as the proxy declares it, else as a Service declares it.
fn protocol(registry: &ServiceRegistry, proxy: &Proxy, inbound: &Inbound) -> Protocol {
    let own = Protocol::parse(&inbound.protocol).or_else(|| Protocol::parse(&inbound.name));
    let ports = serving(registry, proxy, inbound)
        .flat_map(|(host, _)| &host.ports)
        .filter(|port| targets(port, proxy, inbound));
    let declared: Vec<_> = ports.map(|port| port.protocol).filter(|protocol| *protocol != Protocol::Unknown).collect();
    // Argo CD's server has HTTP and HTTPS on one port. Only protocol detection serves both.
    let first = declared.first().filter(|first| !first.is_http() || declared.iter().all(|other| other.is_http()));
    own.or(first.copied()).unwrap_or(Protocol::Unknown)
}

/// The services whose endpoints include this port of the workload, each with its port.
fn serving<'a>(
    registry: &'a ServiceRegistry,
    proxy: &'a Proxy,
    inbound: &'a Inbound,
) -> impl Iterator<Item = (&'a Host, &'a Port)> {
    let hosts = registry.serving(&proxy.namespace, &proxy.labels).into_iter();
    hosts.filter_map(move |host| Some((&**host, host.ports.iter().find(|port| targets(port, proxy, inbound))?)))
}

/// Whether a port of a service targets this port of the workload.
fn targets(port: &Port, proxy: &Proxy, inbound: &Inbound) -> bool {
    match (&proxy.pod, &port.target) {
        (Some(pod), _) => target_port(pod, port) == Some(inbound.app_port),
        (None, ResolvedTargetPort::Name(name)) => *name == inbound.name,
        (None, ResolvedTargetPort::Number(number)) => {
            port.name == inbound.name && !port.name.is_empty() || *number == inbound.port || *number == inbound.app_port
        }
    }
}

/// The host names of the services whose endpoints include this port of the workload.
pub(crate) fn services(registry: &ServiceRegistry, proxy: &Proxy, inbound: &Inbound) -> Vec<String> {
    serving(registry, proxy, inbound).map(|(host, _)| host.name.clone()).collect()
}

fn accepts(mode: MutualTlsMode, protocol: Protocol, proxy: &Proxy) -> AcceptedTransports {
    match mode {
        // A proxyless gRPC server cannot detect TLS. It accepts what callers with automatic mTLS send.
        MutualTlsMode::Disable if !proxy.client.has(Feature::TlsDetection) => AcceptedTransports::Plain,
        _ if !proxy.client.has(Feature::TlsDetection) => AcceptedTransports::Tls,
        MutualTlsMode::Strict => AcceptedTransports::Tls,
        // Clients receive the new mode slightly before or after this proxy, so their mTLS connections must still
        // succeed. On a TCP port that is not possible: the TLS may be the application's own.
        MutualTlsMode::Disable if protocol.is_http() && protocol != Protocol::Unknown => AcceptedTransports::Both,
        MutualTlsMode::Disable => AcceptedTransports::Plain,
        MutualTlsMode::Permissive | MutualTlsMode::Unset => AcceptedTransports::Both,
    }
}
