//! The route tables of a sidecar that uses on-demand xDS.
//!
//! The sidecar's table `http_proxy` then has only the routes of wildcards and of hosts outside the mesh. Its metadata
//! lists the domains of the mesh. Before the sidecar routes a request for one of these, it subscribes to
//! `http_proxy/HOST`. If that table has no virtual host for the request, `http_proxy` decides.
//!
//! - Both tables together route a request as the whole table does: the same code compiles them from fewer hosts.
//! - The work for a revision depends on the hosts of the proxy, not on those of the mesh.

use std::sync::Arc;

use proto::envoy::config::{cluster::v3::Cluster, core::v3::Metadata};
use resources::MESH;
use types::{Revision, virtual_ip};

use super::{
    CompiledMesh,
    findings::Findings,
    outbound::{frontend_routes, http_proxy_routes},
    pipeline::Pipeline,
    pod::DestinationPod,
    selection::HostSelection,
};
use crate::{
    encode::{
        resource::EncodedResource,
        route_tables::{self, EncodedVirtualHost},
        wire,
    },
    mesh::{Mesh, sidecars::SidecarScope},
    proxy::{NodeType, Proxy},
};

/// The key of the route table metadata that lists the domains whose routes come by on-demand xDS.
const METADATA: &str = "meshstore.on_demand";

/// Whether `proxy` uses on-demand xDS. A proxy that imports few hosts gets them all, which saves its first requests a
/// round trip.
pub(super) fn is_used(mesh: &Mesh, proxy: &Proxy) -> bool {
    let Some(max) = proxy.on_demand.as_ref().map(|on_demand| on_demand.preloaded_max) else { return false };
    let imported = || SidecarScope::of(&mesh.snapshot, &proxy.namespace, &proxy.labels).candidates(mesh);
    mesh.registry.has_more_than(max)
        && (proxy.node_type == NodeType::Gateway || imported().is_none_or(|mut names| names.nth(max).is_some()))
}

pub(super) fn loads_addresses(proxy: &Proxy) -> bool {
    proxy.on_demand.as_ref().is_some_and(|on_demand| on_demand.loads_addresses)
}

/// The metadata of the table `http_proxy`. A pod uses on-demand xDS for the addresses of other pods, nodes and load
/// balancers even if it has all hosts.
pub(super) fn metadata(mesh: &Mesh, proxy: &Proxy, has_all_hosts: bool) -> Option<Metadata> {
    let hosts = (!has_all_hosts).then(|| mesh.host_names.domains(&proxy.namespace)).into_iter().flatten();
    let pods = proxy.pod.iter().flat_map(|_| mesh.workload_addresses.pod_ranges());
    let mut domains: Vec<_> = hosts.chain(pods).cloned().collect();
    domains.extend(proxy.pod.iter().flat_map(|_| mesh.cluster_addresses.frontends()));
    // An application may have the address of an instance, or a virtual IP, from another application.
    if !has_all_hosts && loads_addresses(proxy) {
        domains.extend(mesh.workload_addresses.host_ranges(&proxy.namespace).into_iter().cloned());
        domains.extend(virtual_ip::FIRST_OCTETS.map(|octet| format!("{octet}.*")));
    }
    let domains = wire::list(domains.iter().map(|domain| wire::string_value(domain)).collect());
    (!has_all_hosts || proxy.pod.is_some()).then(|| wire::metadata([(METADATA, wire::fields([("domains", domains)]))]))
}

/// What a sidecar gets for one name that its workload calls.
#[derive(Default)]
pub(super) struct HostTable {
    pub(super) virtual_hosts: Vec<Arc<EncodedVirtualHost>>,
    /// The cluster of the called pod. `None` unless the name is the address of a pod.
    pub(super) pod_cluster: Option<Cluster>,
    pub(super) findings: Findings,
}

impl HostTable {
    /// The RDS resource with this name.
    pub(super) fn encode(&self, name: String, revision: Revision) -> Arc<EncodedResource> {
        route_tables::table(
            route_tables::outbound_settings(name),
            self.virtual_hosts.iter().map(|host| &host.resource),
            false,
            revision,
        )
    }

    /// The host names in the domains of the table's virtual hosts, without their ports.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        let domains = self.virtual_hosts.iter().flat_map(|host| &host.domains);
        domains.map(|domain| filters::without_port(domain.trim_end_matches(":*")))
    }
}

/// The table `http_proxy/NAME`. It is empty if the mesh has no such host, or only a wildcard for it.
pub(super) fn host_table(compiled: &CompiledMesh, proxy: &Proxy, name: &str) -> HostTable {
    let Mesh { snapshot, registry, virtual_services, host_names, workload_addresses, .. } = &compiled.mesh;
    let mut candidates = host_names.candidates(name, &proxy.namespace, &snapshot.domain);
    // No route has the address of a workload. With the clusters of its services, the sidecar finds the instance there.
    let at_address = loads_addresses(proxy).then(|| workload_addresses.at(name, &proxy.namespace, snapshot));
    for (stored, entry) in at_address.into_iter().flatten() {
        candidates.extend(registry.serving(&stored.id().namespace, &entry.labels).iter().map(|host| host.name.clone()));
    }
    // The sidecar refuses connections to a stopped instance, which would otherwise pass through as plaintext.
    let naming = loads_addresses(proxy).then(|| workload_addresses.services_naming(name, &proxy.namespace));
    candidates.extend(naming.into_iter().flatten().map(|service| snapshot.domain.fqdn(service, &proxy.namespace)));
    let exists = |host: &String| {
        registry.first(host).is_some() || !virtual_services.for_host(host, MESH, &proxy.namespace).is_empty()
    };
    let mut table = HostTable::default();
    if candidates.iter().any(|host| !host.starts_with('*') && exists(host)) {
        let routes;
        (routes, table.findings) = http_proxy_routes(compiled, proxy, &HostSelection::from_iter(candidates), None);
        table.virtual_hosts.extend(routes.virtual_hosts.into_iter().filter(|host| host.domains != ["*"]));
    }
    let pipeline = Pipeline { mesh: compiled, proxy };
    let mut frontends = frontend_routes(compiled, proxy, name);
    frontends.retain(|new| !table.virtual_hosts.iter().any(|known| known.domains.contains(&new.name)));
    table.virtual_hosts.extend(pipeline.virtual_hosts(frontends, None, &mut table.findings));
    let is_claimed = table.hosts().any(|host| host == name);
    if !is_claimed && let Some(pod) = DestinationPod::find(compiled, proxy, name) {
        // The sidecar prefers the cluster of a headless Service to that of the pod.
        table.findings.refer_to(pod.headless_services());
        table.virtual_hosts = pipeline.virtual_hosts(pod.virtual_hosts(pipeline), None, &mut table.findings);
        table.pod_cluster = Some(pod.cluster());
    }
    table
}
