//! The inbound listeners of a sidecar, and the clusters of its workload's ports.

mod protocol_detection;

use std::net::Ipv4Addr;

use model::{ChainAction, Feature, FilterChain, FilterKind, Listener, ListenerRole, Source, Traffic};
use proto::envoy::config::cluster::v3::Cluster;
use resources::{
    Protocol,
    kinds::{
        gateway::{ServerTlsSettings, TlsMode},
        peer_authentication::MutualTlsMode,
        sidecar::{IngressListener, Sidecar},
    },
};
use types::names::ANY_PORT;

use super::east_west::{add_peer_chains, close_other_peer_names};
use crate::{
    encode::{clusters, names::inbound_cluster},
    mesh::{Host, Mesh, MeshContext, Port, ResolvedTargetPort, ServiceRegistry, mutual_tls::mode},
    proxy::{Inbound, Proxy},
    translate::server_tls,
};
use protocol_detection::AcceptedTransports;

/// The proxy with the ports and protocols that the `ingress` of its `Sidecar` adds to those of its command line.
pub(super) fn with_ingress(proxy: &Proxy, sidecar: Option<&Sidecar>) -> Proxy {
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
pub(super) fn listeners(context: &MeshContext, proxy: &Proxy) -> Vec<Listener> {
    let Mesh { snapshot, registry, .. } = &context.mesh;
    let policies = context.peer_authentications.of(&proxy.namespace);
    let mutual_tls = ServerTlsSettings { mode: TlsMode::IstioMutual, ..ServerTlsSettings::default() };
    let mutual_tls = server_tls(Source::default(), &mutual_tls, context);
    let one = |inbound: &Inbound| {
        let protocol = protocol(registry, proxy, inbound);
        let serve = |is_http: bool| {
            let action = if is_http {
                ChainAction::Workload
            } else {
                ChainAction::to_cluster(inbound_cluster(inbound.app_port))
            };
            FilterChain { tls: Some(mutual_tls.clone()), ..FilterChain::new(Source::default(), action) }
        };
        let ports = if inbound.app_port == ANY_PORT { [ANY_PORT; 2] } else { [inbound.app_port, inbound.port] };
        let accepts = accepts(mode(&policies, &proxy.labels, &ports), protocol, proxy);
        let services: Vec<_> = serving(registry, proxy, inbound).collect();
        let service = services.first().map_or_default(|(host, _)| host.name.clone());
        let role = ListenerRole::Inbound { app_port: inbound.app_port, service };
        let chains = protocol_detection::chains(protocol, accepts, serve);
        let mut listener = Listener::new(Source::default(), (inbound.bind, inbound.port).into(), role, chains);
        listener.inspection = protocol_detection::inspection(protocol, accepts, &snapshot.mesh_config);
        if protocol == Protocol::GrpcWeb || services.iter().any(|(_, port)| port.protocol == Protocol::GrpcWeb) {
            listener.add_filter(Source::default(), Traffic::Requests, FilterKind::GrpcWeb);
        }
        add_peer_chains(&mut listener, snapshot, services.into_iter().map(|(host, _)| host));
        if !proxy.client.has(Feature::PeerNameCheck) {
            close_other_peer_names(&mut listener);
        }
        listener
    };
    proxy.inbound.iter().map(one).collect()
}

/// The inbound clusters.
pub(super) fn clusters(registry: &ServiceRegistry, proxy: &Proxy, sidecar: Option<&Sidecar>) -> Vec<Cluster> {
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
        let mut cluster = clusters::inbound(name, app, protocol, &hosts, &pool.unwrap_or_default(), proxy.client);
        if inbound.app_port == ANY_PORT {
            cluster.load_assignment = None;
        }
        cluster
    };
    proxy.inbound.iter().map(one).collect()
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
        (Some(pod), _) => port.in_pod(pod) == Some(inbound.app_port),
        (None, ResolvedTargetPort::Name(name)) => *name == inbound.name,
        (None, ResolvedTargetPort::Number(number)) => {
            port.name == inbound.name && !port.name.is_empty() || *number == inbound.port || *number == inbound.app_port
        }
    }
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
