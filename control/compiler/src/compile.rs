//! Compiles the stored configuration to Envoy's resources.
//!
//! Owns: the resources that are generated, their names, and which of them are reused at the next revision.
//! In:   a [`Snapshot`] and a [`Proxy`].
//! Out:  a [`ProxyConfig`]: encoded clusters, endpoints, secrets, listeners and routes.
//!
//! - The compiler is a pure function: equal snapshots and proxies give equal bytes, on every member.
//! - All xDS resource types are Envoy's own, so one compiler serves both an unmodified Envoy and our proxy.
//! - A part is compiled again only if something changed that it was compiled from, see [`recording`]. A resource with
//!   unchanged bytes is not sent again.
//! - The cost of a proxy is proportional to the hosts that it gets, and equal proxies share it.
//! - Nothing is compiled before a proxy needs it, so no writer waits for that.

mod affected;
mod api_cache;
pub(crate) mod east_west;
pub(crate) mod findings;
mod gateway;
mod gateway_model;
mod inbound;
#[cfg(test)]
mod incremental_tests;
mod loadable;
mod on_demand;
mod outbound;
mod pipeline;
mod pod;
mod proxy_scope;
mod resource_type;
mod selection;
mod standby;
mod tables;
mod view;
mod weak_map;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use model::Feature;
use prost::Name;
use resources::{Kind, kinds::sidecar::Sidecar};
use types::{Revision, TrustDomain};

use crate::{
    encode::{
        clusters,
        resource::{EncodedResource, ResourceMap, Resources, named, overlaid},
        tls,
    },
    erased::Erased,
    mesh::{
        Changes, Mesh, MeshContext, Peer, ReadSet, Snapshot, complete_proxy,
        destination_rules::Caller,
        mutual_tls::PeerAuthentications,
        recording,
        sidecars::{selector_labels, sidecar_of},
    },
    proxy::{NodeType, Pod, Proxy},
};
use findings::{Findings, Names};
use gateway::{Gateways, IngressResources};
use outbound::HostRoutes;
use proxy_scope::ProxyScope;
use tables::{RouteKey, RoutePart, RouteTables};
use view::{ClusterView, HostCache};
use weak_map::WeakMap;

pub use affected::AffectedProxies;
pub(crate) use gateway_model::GatewayModel;
pub use loadable::load_error;
pub use resource_type::{ResourceType, Stage};
pub use standby::StandbyConfig;

/// The number of revisions that are retained. A proxy may be further behind.
const RECENT_MAX: usize = 100;
/// The unenforced resources, and the ignored ones, that the status of a proxy names.
const REPORTED_MAX: usize = 10;

/// The configuration of one proxy at a revision.
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    /// The revision that it was compiled from.
    pub revision: Revision,
    /// The kind of xDS client that the configuration is for.
    pub client: model::Client,
    /// Whether a listener may consist of several LDS resources. The changes of a revision then have to arrive together.
    pub has_listener_parts: bool,
    resources: BTreeMap<ResourceType, Resources>,
    generation: u64,
    proxy_scope: ProxyScope,
    /// The labels of the proxy, with those that its `WorkloadGroup` adds.
    labels: Arc<BTreeMap<String, String>>,
    pod: Option<Pod>,
    uses_vhds: bool,
}

/// The listeners of a workload's proxies, with the clusters, secrets and filters that only these need.
#[derive(Debug)]
struct OwnResources {
    resources: BTreeMap<ResourceType, Arc<ResourceMap>>,
    findings: Findings,
    /// What the next version of a gateway's resources is updated from.
    ingresses: IngressResources,
    dependencies: Dependencies,
}

impl ProxyConfig {
    /// The same configuration, with these secrets for all proxies. Later configurations of the proxy keep them.
    #[must_use]
    pub fn with_shared_secrets(&self, shared: Arc<ResourceMap>) -> Self {
        let mut config = self.clone();
        config.resources.entry(ResourceType::Secret).or_default().shared = shared;
        config
    }

    /// The same configuration with other resources, which were derived from its own. `resources` has every type.
    #[must_use]
    pub fn with_resources(&self, resources: &BTreeMap<ResourceType, Arc<ResourceMap>>) -> Self {
        let resources =
            resources.iter().map(|(kind, own)| (*kind, Resources { own: own.clone(), shared: Arc::default() }));
        Self { resources: resources.collect(), ..self.clone() }
    }

    /// The number of on-demand subscriptions that match no host.
    pub fn unknown_names(&self) -> usize {
        self.proxy_scope.tables.iter().filter(|tables| tables.content.is_unknown).count()
    }

    /// The first resources whose traffic fails only because this client cannot enforce them.
    pub fn unenforced(&self) -> Vec<String> {
        self.reported(|findings| &findings.unenforced)
    }

    /// The first resources that this client cannot enforce, and whose traffic passes nevertheless.
    pub fn ignored(&self) -> Vec<String> {
        self.reported(|findings| &findings.ignored)
    }

    fn reported(&self, resources: impl Fn(&Findings) -> &Names) -> Vec<String> {
        let sorted: BTreeSet<_> = self.proxy_scope.findings().flat_map(|findings| resources(findings).keys()).collect();
        sorted.into_iter().take(REPORTED_MAX).cloned().collect()
    }

    /// Everything that it was compiled from.
    fn reads(&self) -> impl Iterator<Item = &ReadSet> {
        self.proxy_scope.reads()
    }

    /// Its resources of one type.
    pub fn resources(&self, resource_type: ResourceType) -> &Resources {
        self.resources.get(&resource_type).expect("every type is compiled")
    }
}

/// What something was compiled from, and in which generation.
#[derive(Clone, Debug)]
struct Dependencies {
    reads: ReadSet,
    at: u64,
    /// The last generation in which the compiled result was found to be current. With it, only the first of the proxies
    /// that share the result compares its dependencies with the changes.
    confirmed: Arc<AtomicU64>,
}

impl Dependencies {
    fn new(reads: ReadSet, changes: &Changes) -> Self {
        Self { reads, at: changes.generation(), confirmed: Arc::new(changes.generation().into()) }
    }

    /// Whether compiling again in the generation of `changes` would give the same result. A slow xDS stream may pass a
    /// generation that is older than the result.
    fn is_current(&self, changes: &Changes) -> bool {
        let generation = changes.generation();
        // Many proxies share one result. The first to see a new generation pays for comparing the reads, and the others
        // only load this number. Relaxed ordering is enough, since a stale value only repeats the comparison.
        let confirmed = self.confirmed.load(Relaxed);
        if generation > confirmed && changes.are_current(&self.reads, confirmed) {
            self.confirmed.fetch_max(generation, Relaxed);
        }
        (self.at..=self.confirmed.load(Relaxed)).contains(&generation)
    }
}

/// The configuration at a revision, with everything that is compiled once for all proxies.
#[derive(Debug)]
pub struct CompiledMesh {
    context: Erased<MeshContext>,
    /// This revision and those before it, in order.
    recent: Vec<Revision>,
    caches: Erased<Caches>,
    /// The client labels that some rule matches on. Only these distinguish the route tables of sidecars.
    source_labels: BTreeSet<String>,
}

impl Deref for CompiledMesh {
    type Target = MeshContext;

    fn deref(&self) -> &MeshContext {
        &self.context
    }
}

/// The results that proxies use, of all revisions.
#[derive(Debug, Default)]
struct Caches {
    own: WeakMap<Proxy, OwnResources>,
    hosts: HostCache,
    /// The clusters and endpoints, by caller and by the hash of the selected hosts. The key has only a hash, because it
    /// stays in memory after its value is dropped.
    views: WeakMap<(Caller, u64), ClusterView>,
    /// The most recently used view that has the clusters of all hosts, whichever caller it was for.
    view_of_all_hosts: parking_lot::Mutex<std::sync::Weak<ClusterView>>,
    /// The routes of single hosts, by the hashes of their dependencies and of their content.
    host_routes: WeakMap<(u64, u64), HostRoutes>,
    tables: WeakMap<(RoutePart, RouteKey), RouteTables>,
    /// The layers of the standby configuration, by the group of sidecars that each is for.
    standby: WeakMap<Proxy, parking_lot::Mutex<standby::Layer>>,
    api: api_cache::ApiCache,
}

impl CompiledMesh {
    /// Prepares a snapshot for compilation, and takes what did not change from `earlier`. Revisions share their caches,
    /// so one `CompiledMesh` may be the `earlier` of only one successor.
    pub fn new(snapshot: Snapshot, trust_domain: &TrustDomain, earlier: Option<&Self>) -> Self {
        // An unrelated change must keep the previous mTLS policies, or it would cut their grace period short.
        let before = earlier.map(|earlier| &earlier.peer_authentications);
        let unchanged = earlier.is_some_and(|old| old.snapshot.shares(&snapshot, [Kind::PeerAuthentication]));
        let policies = match before.filter(|_| unchanged) {
            Some(policies) => policies.clone(),
            None => Arc::new(PeerAuthentications::new(&snapshot, before.map(|before| &**before))),
        };
        let mut mesh = Mesh::new(snapshot, earlier.map(|earlier| &earlier.mesh));
        if let Some(before) = before.filter(|_| !unchanged) {
            mesh = mesh.changed(before.in_transition());
        }
        Self::with_policies(mesh, trust_domain, earlier, policies)
    }

    /// The same revision, after all proxies have received its `PeerAuthentication` policies. `None` if nothing changes.
    pub fn converged(&self) -> Option<Self> {
        let policies = Arc::new(self.peer_authentications.converged()?);
        let mesh = self.mesh.changed(self.peer_authentications.in_transition());
        Some(Self::with_policies(mesh, &self.trust_domain, Some(self), policies))
    }

    fn with_policies(
        mesh: Mesh,
        trust_domain: &TrustDomain,
        earlier: Option<&Self>,
        peer_authentications: Arc<PeerAuthentications>,
    ) -> Self {
        let of_rules = mesh.virtual_services.source_labels().cloned();
        Self {
            source_labels: of_rules.chain(selector_labels(&mesh.snapshot)).collect(),
            recent: recent(earlier, mesh.snapshot.revision),
            context: Erased::new(MeshContext { mesh, trust_domain: trust_domain.clone(), peer_authentications }),
            caches: earlier.map_or_else(|| Erased::new(Caches::default()), |earlier| earlier.caches.clone()),
        }
    }

    /// The revision of the store that it was compiled from.
    pub fn revision(&self) -> Revision {
        self.snapshot.revision
    }

    /// The last revisions, in order, for measuring how far behind a proxy is.
    pub fn recent(&self) -> &[Revision] {
        &self.recent
    }

    /// Compiles the configuration of `proxy`. Resources that did not change are taken from `last`, its last
    /// configuration.
    pub fn for_proxy(&self, proxy: &Proxy, last: Option<&ProxyConfig>) -> ProxyConfig {
        let ((proxy, is_on_demand, retained), properties) = recording(|| {
            let proxy = complete_proxy(&self.snapshot, proxy);
            let is_on_demand = on_demand::is_used(self, &proxy);
            let retained = proxy_scope::retained_hosts(&self.snapshot, &proxy);
            (proxy, is_on_demand, retained)
        });
        // Labels are an input that dependency tracking does not see, and a `WorkloadGroup` can change them while the
        // stream stays open. With other labels, no earlier result is known to be current.
        let same_proxy = last
            .filter(|last| *last.labels == proxy.labels && last.pod == proxy.pod && last.uses_vhds == proxy.uses_vhds);
        let labels = same_proxy.map_or_else(|| Arc::new(proxy.labels.clone()), |last| last.labels.clone());
        let last_scope = same_proxy.map(|last| &last.proxy_scope);
        let own = self.shared_own(&proxy, last_scope.map(|last| &last.own));
        let proxy_scope = self.proxy_scope(&proxy, is_on_demand, (own.clone(), properties), retained, last_scope);
        let resources = ResourceType::all().map(|resource_type| {
            // Starting from the proxy's last resources keeps its shared secrets. It also keeps the allocations of empty
            // maps, whose pointers an xDS session compares first.
            let earlier = last.map_or_default(|last| last.resources(resource_type).clone());
            let shared = match resource_type {
                ResourceType::Cluster => proxy_scope.view.clusters.clone(),
                ResourceType::Endpoints => proxy_scope.view.endpoints.clone(),
                ResourceType::Route => proxy_scope.routes.clone(),
                ResourceType::VirtualHost => proxy_scope.tables[0].content.virtual_hosts.clone(),
                _ => earlier.shared,
            };
            let mut own = own.resources.get(&resource_type).unwrap_or(&earlier.own).clone();
            if resource_type == ResourceType::Cluster && proxy.pod.is_some() {
                let pods = proxy_scope.tables.iter().filter_map(|tables| tables.content.pod_cluster.as_ref());
                own = named(own.values().chain(pods).cloned(), Some(&earlier.own));
            }
            (resource_type, Resources { shared, own })
        });
        ProxyConfig {
            revision: self.revision(),
            client: proxy.client,
            has_listener_parts: proxy.shares_filters,
            resources: resources.collect(),
            generation: self.changes.generation(),
            proxy_scope,
            labels,
            pod: proxy.pod.clone(),
            uses_vhds: proxy.uses_vhds,
        }
    }

    /// The listeners of `proxy`, compiled once for all replicas of its workload. `last` has those of its last
    /// configuration.
    fn shared_own(&self, proxy: &Proxy, last: Option<&Arc<OwnResources>>) -> Arc<OwnResources> {
        // The listeners are compiled from the cache key itself, so they cannot depend on a property of the proxy that
        // the key omits.
        let replica = || {
            let mut replica =
                Proxy { id: String::new(), on_demand: None, retained_hosts: BTreeSet::new(), ..proxy.clone() };
            replica.labels.remove(types::pod::NODE_LABEL);
            replica
        };
        let is_current = |own: &OwnResources| own.dependencies.is_current(&self.changes);
        self.caches.own.update(last, replica, is_current, |replica, last| {
            let ((resources, findings, ingresses), dependencies) = self.compile(|| self.own(replica, last));
            OwnResources { resources, findings, ingresses, dependencies }
        })
    }

    /// Compiles something, and records what it was compiled from.
    fn compile<T>(&self, compile: impl FnOnce() -> T) -> (T, Dependencies) {
        let (compiled, reads) = recording(compile);
        (compiled, Dependencies::new(reads, &self.changes))
    }

    /// The resources that only the proxies of this workload have.
    fn own(
        &self,
        proxy: &Proxy,
        last: Option<&OwnResources>,
    ) -> (BTreeMap<ResourceType, Arc<ResourceMap>>, Findings, IngressResources) {
        let Proxy { namespace, labels, node_type, .. } = proxy;
        let sidecar = sidecar_of(&self.snapshot, namespace, labels)
            .filter(|_| *node_type == NodeType::Sidecar)
            .map(|(_, sidecar)| sidecar);
        let proxy = &inbound::with_ingress(&pod::with_ports(self, proxy), sidecar);
        let mut ingresses = IngressResources::default();
        let (clusters, listeners, mut secrets) = match proxy.node_type {
            NodeType::Sidecar => {
                let mut listeners = outbound::listeners(&self.mesh, proxy);
                listeners.extend(inbound::listeners(self, proxy));
                let mut clusters = inbound::clusters(&self.registry, proxy, sidecar);
                let routes_requests = proxy.http_proxy_port.is_some() || sidecar.is_some_and(Sidecar::has_http_egress);
                clusters.extend(routes_requests.then(|| clusters::passthrough(&self.snapshot.mesh_config)));
                (clusters, listeners, Vec::new())
            }
            NodeType::Gateway => {
                let gateways = Gateways { compiled: self, proxy };
                let (for_peers, exported) = east_west::gateway(self, proxy).unzip();
                ingresses = gateways.ingress_resources(last.map(|last| &last.ingresses));
                let listeners =
                    gateways.listeners(&ingresses).into_iter().chain(for_peers).chain(gateways.udp_listeners());
                ([gateways.clusters(), exported.unwrap_or_default()].concat(), listeners.collect(), gateways.secrets())
            }
        };
        secrets.extend(clusters::transport::secrets(&self.mesh, proxy));
        secrets.extend(Peer::all(&self.snapshot).iter().filter_map(tls::peer_bundle_secret));
        secrets.extend(tls::external_cas_secret(&self.snapshot.mesh_config.external_cas(&self.trust_domain)));
        let checks_api_keys = *node_type == NodeType::Gateway && proxy.client.has(Feature::LimitFilters);
        let api_secrets = if checks_api_keys { self.api_clients() } else { Arc::default() };
        let (encoded, findings) = pipeline::listeners(listeners, self, proxy);
        let all = [
            (ResourceType::Cluster, self.encode(clusters.iter().chain(&encoded.clusters), |cluster| &cluster.name)),
            (ResourceType::Secret, [&self.encode(&secrets, |secret| &secret.name), &*api_secrets].concat()),
            (ResourceType::ExtensionConfig, self.encode(encoded.filters.values(), |filter| &filter.name)),
            (ResourceType::Listener, self.encode(&encoded.listeners, |listener| &listener.name)),
        ];
        let resources = all.map(|(resource_type, own)| {
            let earlier = last.and_then(|last| last.resources.get(&resource_type));
            (resource_type, overlaid(&ingresses.of_type(resource_type), own, earlier))
        });
        (resources.into(), findings, ingresses)
    }

    fn encode<'a, M: Name + 'a>(
        &self,
        messages: impl IntoIterator<Item = &'a M>,
        name: impl Fn(&M) -> &String,
    ) -> Vec<Arc<EncodedResource>> {
        messages.into_iter().map(|message| EncodedResource::new(name(message), message, self.revision())).collect()
    }
}

/// The last revisions up to `revision`, in order.
fn recent(earlier: Option<&CompiledMesh>, revision: Revision) -> Vec<Revision> {
    let before = earlier.map_or_default(|earlier| earlier.recent.as_slice());
    let before = before.iter().copied().filter(|old| *old < revision);
    let mut recent: Vec<_> = before.chain([revision]).collect();
    recent.drain(..recent.len().saturating_sub(RECENT_MAX));
    recent
}

#[cfg(test)]
mod tests;
