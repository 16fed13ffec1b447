//! The clusters of UDP routes. Only a gateway that routes to a UDP port gets its cluster, and no `DestinationRule`
//! applies to that cluster.

use std::collections::BTreeMap;

use model::{Destination, Feature};
use proto::envoy::config::{
    cluster::v3::{
        Cluster,
        cluster::{ClusterDiscoveryType, DiscoveryType},
    },
    endpoint::v3::{ClusterLoadAssignment, LbEndpoint},
};
use resources::kinds::{locality::Locality, service::UDP_PORT_PREFIX, workload_entry::WorkloadEntry};

use super::{
    clusters, endpoints, names,
    wire::{metadata, socket},
};
use crate::{
    mesh::{Host, Mesh, Port, ResolvedTargetPort, TenantAddresses, registered_name},
    proxy::Proxy,
};

/// The cluster of a UDP port, with its endpoints. `None` if the gateway cannot call that port.
pub(super) fn cluster(destination: &Destination, mesh: &Mesh, proxy: &Proxy) -> Option<Cluster> {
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
    // Without circuit breakers of its own, the cluster gets Envoy's default, which bounds its UDP sessions to 1,024.
    cluster.circuit_breakers = None;
    if let Some(addresses) = addresses.filter(|_| host.external_name().is_some()) {
        if !proxy.client.has(Feature::AddressLimits) {
            return None;
        }
        clusters::set_address_limits(&mut cluster, &addresses.limits());
    }
    Some(cluster)
}

/// The serving endpoints, each address once.
fn assignment(
    cluster_name: String,
    host: &Host,
    port: &Port,
    addresses: Option<&TenantAddresses<'_>>,
) -> ClusterLoadAssignment {
    let mut by_address = BTreeMap::new();
    for (id, workload) in host.serving_endpoints() {
        let Some(number) = target_port(port, workload) else { continue };
        if workload.has_ip() && addresses.is_none_or(|all| all.allows(workload)) {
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
