//! The routes, clusters and endpoints of a proxy that uses on-demand xDS.
//!
//! The sidecar's table `http_proxy` then has only the routes of wildcards and of hosts outside the mesh. Its metadata
//! lists the domains of the mesh. Before the sidecar routes a request for one of these, it subscribes to
//! `http_proxy/HOST`. If that table has no virtual host for the request, `http_proxy` decides.
//!
//! - Both tables together route a request as the whole table does: the same code compiles them from fewer hosts.
//! - A proxy gets the clusters of the hosts that its listeners and route tables were compiled from. So does a gateway.
//! - The work for a revision depends on the hosts of the proxy, not on those of the mesh.

use std::sync::Arc;

use proto::envoy::config::route::v3::RouteConfiguration;
use resources::MESH;
use types::names::HTTP_PROXY_ROUTES;

use super::{
    Compiled, EncodedResource, Provenance, ResourceMap, named,
    outbound::http_proxy_routes,
    pod::CalledPod,
    selection::Selection,
    tables::{RoutePart, Tables},
    view::{self, CompiledHost},
    wire,
};
use crate::{
    mesh::Mesh,
    proxy::{OnDemandState, Proxy},
};

/// The key of the route table metadata that lists the domains to load on demand.
const METADATA: &str = "meshstore.on_demand";

/// The table `http_proxy`.
pub(super) fn base_table(mesh: &Mesh, proxy: &Proxy) -> RouteConfiguration {
    let wildcards = Selection::Only(mesh.host_names.wildcards().cloned().collect());
    let pods = proxy.pod.iter().flat_map(|_| mesh.pod_addresses.ranges());
    with_domains(http_proxy_routes(mesh, proxy, &wildcards), mesh.host_names.domains().chain(pods))
}

/// The table `http_proxy` with all hosts. The addresses of pods are no hosts.
pub(super) fn full_table(mesh: &Mesh, proxy: &Proxy) -> RouteConfiguration {
    let table = http_proxy_routes(mesh, proxy, &Selection::All);
    if proxy.pod.is_some() { with_domains(table, mesh.pod_addresses.ranges()) } else { table }
}

fn with_domains<'a>(table: RouteConfiguration, domains: impl Iterator<Item = &'a String>) -> RouteConfiguration {
    let domains = wire::list(domains.map(|domain| wire::text(domain)).collect());
    RouteConfiguration { metadata: Some(wire::metadata([(METADATA, wire::fields([("domains", domains)]))])), ..table }
}

/// The table `http_proxy/NAME`. It is empty if the mesh has no such host, or only a wildcard for it.
pub(super) fn host_table(mesh: &Mesh, proxy: &Proxy, name: &str) -> RouteConfiguration {
    let candidates = mesh.host_names.candidates(name, &proxy.namespace, &mesh.snapshot.domain);
    let name = format!("{HTTP_PROXY_ROUTES}/{name}");
    let exists = |host: &String| {
        mesh.registry.first(host).is_some() || !mesh.virtual_services.for_host(host, MESH, &proxy.namespace).is_empty()
    };
    if !candidates.iter().any(|host| !host.starts_with('*') && exists(host)) {
        return RouteConfiguration { name, ..RouteConfiguration::default() };
    }
    let mut table = RouteConfiguration { name, ..http_proxy_routes(mesh, proxy, &Selection::Only(candidates)) };
    table.virtual_hosts.retain(|host| host.domains != ["*"]);
    table
}

/// The part of the mesh that one proxy uses.
#[derive(Debug, Default)]
pub(super) struct OnDemandResources {
    /// Clusters, endpoints and route tables.
    pub(super) resources: [Arc<ResourceMap>; 3],
    /// Ordered by their parts.
    parts: Vec<Arc<PartResources>>,
}

/// A part of the routes with the hosts that it refers to. Equal proxies share it.
#[derive(Debug)]
pub(super) struct PartResources {
    part: RoutePart,
    tables: Arc<Tables>,
    /// Clusters, endpoints and route tables.
    resources: [Arc<ResourceMap>; 3],
    /// Keeps them alive for other parts.
    _hosts: Vec<Arc<CompiledHost>>,
    provenance: Provenance,
}

impl OnDemandResources {
    /// The number of on-demand subscriptions that match no host.
    pub(super) fn unknown_names(&self) -> usize {
        self.parts
            .iter()
            .filter(|compiled| matches!(compiled.part, RoutePart::Host(_)) && compiled.tables.is_empty)
            .count()
    }
}

impl Compiled {
    /// What `proxy` uses. `own`: what its listeners were compiled from. What did not change is taken from `last`.
    pub(super) fn used(
        &self,
        proxy: &Proxy,
        on_demand: &OnDemandState,
        own: &Provenance,
        last: &OnDemandResources,
    ) -> OnDemandResources {
        let called = on_demand.hosts.iter().cloned().map(RoutePart::Host);
        let referenced = own.reads.hosts().map(|name| RoutePart::Clusters(name.into()));
        let mut earlier = last.parts.iter().peekable();
        let base =
            if proxy.sidecar_pod().is_some() && !self.is_large(on_demand) { RoutePart::Full } else { RoutePart::Base };
        let parts = [base].into_iter().chain(called).chain(referenced).map(|part| {
            // Both lists are sorted by part, so one pass pairs each part with its previous resources.
            while earlier.next_if(|compiled| compiled.part < part).is_some() {}
            self.part_resources(proxy, &part, earlier.next_if(|compiled| compiled.part == part))
        });
        let parts: Vec<_> = parts.collect();
        let resources = std::array::from_fn(|at| {
            // Unchanged parts keep their allocations. Reusing the merged map lets the session skip this type by one
            // pointer comparison.
            let identity = |compiled: &Arc<PartResources>| Arc::as_ptr(&compiled.resources[at]);
            if parts.iter().map(identity).eq(last.parts.iter().map(identity)) {
                return last.resources[at].clone();
            }
            named(parts.iter().flat_map(|compiled| compiled.resources[at].values().cloned()), Some(&last.resources[at]))
        });
        OnDemandResources { resources, parts }
    }

    fn part_resources(&self, proxy: &Proxy, part: &RoutePart, last: Option<&Arc<PartResources>>) -> Arc<PartResources> {
        let is_current = |compiled: &PartResources| {
            compiled.provenance.is_current(&self.changes) && compiled.tables.provenance.is_current(&self.changes)
        };
        if let Some(last) = last.filter(|last| is_current(last)) {
            return last.clone();
        }
        self.part_cache.get_or_insert_with(
            (part.clone(), self.route_key(proxy), self.caller(proxy)),
            is_current,
            || {
                let tables = self.tables(proxy, part, last.map(|last| &last.tables));
                let caller = self.caller(proxy);
                let host = |name| view::host(&caller, name, self).0;
                let ((hosts, pod), provenance) = self.compile(|| {
                    let pod = if let RoutePart::Host(name) = part { CalledPod::find(self, proxy, name) } else { None };
                    (tables.provenance.reads.hosts().filter_map(host).collect::<Vec<_>>(), pod.map(|pod| pod.cluster()))
                });
                let pod = pod.map(|cluster| EncodedResource::new(&cluster.name, &cluster, self.revision()));
                let earlier = last.map(|last| &last.resources);
                let resources = [
                    named(
                        hosts.iter().flat_map(|host| host.clusters.iter().cloned()).chain(pod),
                        earlier.map(|[clusters, ..]| clusters),
                    ),
                    named(
                        hosts.iter().flat_map(|host| host.endpoints.iter().cloned()),
                        earlier.map(|[_, endpoints, _]| endpoints),
                    ),
                    tables.named.clone(),
                ];
                PartResources { part: part.clone(), tables, resources, _hosts: hosts, provenance }
            },
        )
    }
}
