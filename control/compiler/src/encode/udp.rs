//! The listeners and clusters of UDP routes.
//!
//! - A UDP listener has the filter chain of a TCP listener, so policies, rate limits and access logs apply to its
//!   sessions without any code of their own. Envoy has no filter chains for UDP, and gets its `udp_proxy` instead.
//! - Only a gateway that routes to a UDP port gets its cluster. No `DestinationRule` applies to that cluster.

use std::{collections::BTreeMap, net::IpAddr};

use model::{Destination, Feature};
use proto::envoy::{
    config::{
        cluster::v3::{
            Cluster,
            cluster::{ClusterDiscoveryType, DiscoveryType},
        },
        core::v3::{TrafficDirection, address::Address, socket_address::Protocol},
        endpoint::v3::{ClusterLoadAssignment, LbEndpoint},
        listener::v3::{Filter, Listener, filter::ConfigType},
    },
    extensions::filters::{
        network::tcp_proxy::v3::{TcpProxy, tcp_proxy::ClusterSpecifier},
        udp::udp_proxy::v3::{UdpProxyConfig, udp_proxy_config::RouteSpecifier},
    },
};
use resources::kinds::{locality::Locality, service::UDP_PORT_PREFIX, workload_entry::WorkloadEntry};
use types::names::UDP_LISTENER_SUFFIX;

use super::{
    clusters, endpoints, listeners, names,
    wire::{any, listener_filter, metadata, socket},
};
use crate::{
    mesh::{Host, Mesh, Port, Read, ResolvedTargetPort, TenantAddresses, record_read, registered_name},
    proxy::Proxy,
};

/// A UDP listener whose sessions pass these network filters.
pub(crate) fn listener(bind: IpAddr, port: u16, filters: Vec<Filter>) -> Listener {
    let mut listener = listeners::listener(bind, port, TrafficDirection::Outbound, filters);
    listener.name += UDP_LISTENER_SUFFIX;
    if let Some(Address::SocketAddress(address)) = listener.address.as_mut().and_then(|one| one.address.as_mut()) {
        address.set_protocol(Protocol::Udp);
    }
    listener
}

/// Gives an Envoy `udp_proxy` in place of each UDP filter chain. A listener that needs more than that is removed.
pub(crate) fn adapt_to_client(listeners: &mut Vec<Listener>, proxy: &Proxy) {
    listeners.retain_mut(|listener| {
        if proxy.client.has(Feature::UdpFilterChains) || !listener.name.ends_with(UDP_LISTENER_SUFFIX) {
            return true;
        }
        let Some(config) = listener.filter_chains.pop().and_then(|chain| udp_proxy(&chain.filters)) else {
            record_read(|| Read::Unenforced(format!("the UDPRoute of listener {}", listener.name)));
            return false;
        };
        listener.listener_filters = vec![listener_filter("envoy.filters.udp_listener.udp_proxy", any(&config))];
        true
    });
}

/// `None` unless the filters only forward to one cluster.
#[expect(
    deprecated,
    reason = "the replacement of the field `cluster` is a matcher tree, and there is nothing to match"
)]
fn udp_proxy(filters: &[Filter]) -> Option<UdpProxyConfig> {
    let [Filter { config_type: Some(ConfigType::TypedConfig(config)), .. }] = filters else { return None };
    let tcp: TcpProxy = filters::protobuf::unpack(config).ok()?;
    let ClusterSpecifier::Cluster(cluster) = tcp.cluster_specifier? else { return None };
    Some(UdpProxyConfig {
        stat_prefix: tcp.stat_prefix,
        route_specifier: Some(RouteSpecifier::Cluster(cluster)),
        ..Default::default()
    })
}

/// The cluster of a UDP port, with its endpoints. `None` if the gateway cannot call that port.
pub(crate) fn cluster(destination: &Destination, mesh: &Mesh, proxy: &Proxy) -> Option<Cluster> {
    let host: &Host = mesh.registry.find(&destination.host, &proxy.namespace)?;
    let port = host.udp_port(destination.port.into())?;
    let name = names::cluster_of(destination);
    let addresses = host.has_address_limits(&proxy.namespace, true).then(|| TenantAddresses::new(mesh, host));
    let mut cluster = match host.external_name() {
        Some(external) => clusters::by_dns(name, external, clusters::target(&port), &mesh.snapshot.mesh_config),
        None => Cluster {
            cluster_discovery_type: Some(ClusterDiscoveryType::Type(DiscoveryType::Static.into())),
            load_assignment: Some(assignment(name.clone(), host, &port, addresses.as_ref())),
            ..clusters::tcp_passthrough(name)
        },
    };
    cluster.metadata = Some(clusters::service_metadata(&[host], ""));
    // Envoy's default circuit breaker bounds the sessions of a cluster to 1,024.
    cluster.circuit_breakers = None;
    if let Some(addresses) = addresses.filter(|_| host.external_name().is_some()) {
        if !proxy.client.has(Feature::AddressLimits) {
            return None;
        }
        clusters::set_address_limits(&mut cluster, &addresses.limits());
    }
    Some(cluster)
}

/// The ready endpoints, each address once.
fn assignment(
    cluster_name: String,
    host: &Host,
    port: &Port,
    addresses: Option<&TenantAddresses<'_>>,
) -> ClusterLoadAssignment {
    let mut by_address = BTreeMap::new();
    for (id, workload) in host.endpoints() {
        let Some(number) = target_port(port, workload) else { continue };
        if workload.has_ip() && host.is_ready(workload) && addresses.is_none_or(|all| all.allows(workload)) {
            let labels =
                id.map(|id| endpoints::telemetry_metadata(registered_name(id, workload), &id.namespace, workload));
            let plain = endpoints::plain(socket(&*workload.address, number), workload.weight);
            let endpoint = LbEndpoint { metadata: labels.map(|labels| metadata([labels])), ..plain };
            by_address.insert((&workload.address, number), endpoint);
        }
    }
    let all: Vec<_> = by_address.into_values().collect();
    let priority = (!all.is_empty()).then(|| BTreeMap::from([(Locality::default(), all)]));
    let mut assignment = ClusterLoadAssignment { cluster_name, ..Default::default() };
    endpoints::add_priorities(&mut assignment.endpoints, priority.into_iter(), None);
    assignment
}

/// The port of the application itself, because its sidecar takes no datagrams.
fn target_port(port: &Port, workload: &WorkloadEntry) -> Option<u16> {
    match &port.target {
        ResolvedTargetPort::Name(name) if workload.is_pod() => {
            u16::try_from(*workload.ports.get(&format!("{UDP_PORT_PREFIX}{name}"))?).ok()
        }
        _ => port.at(workload).map(|number| workload.app_port(number).unwrap_or(number)),
    }
}
