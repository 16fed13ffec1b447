//! Compiles the stored configuration to Envoy's resources.
//!
//! Owns: the resources that are generated, their names, and which of them are reused at the next revision.
//! In:   a [`Snapshot`] and a [`Proxy`].
//! Out:  a [`ProxyConfig`]: encoded clusters, endpoints, secrets, listeners and routes.
//!
//! - The compiler is a pure function: equal snapshots and proxies give equal bytes, on every member.
//! - All types are Envoy's own, so an unmodified Envoy accepts the same configuration as our proxy.
//! - A part is compiled again only if something changed that it was compiled from, see [`recording`]. A resource with
//!   unchanged bytes is not sent again.
//! - The cost of an on-demand proxy is proportional to the hosts that its workload calls.

mod api_products;
pub(crate) mod authorization;
mod canonical;
mod cluster;
pub(crate) mod east_west;
mod endpoint;
mod envoy_agent;
mod envoy_hardening;
mod ext_authz;
mod gateway;
mod gateway_api;
mod gateway_trust;
pub(crate) mod http_filters;
mod inbound;
#[cfg(test)]
mod incremental;
pub(crate) mod jwt;
mod listener;
pub(crate) mod names;
mod on_demand;
mod outbound;
mod pod;
mod protocol_detection;
mod proxy_headers;
mod proxy_protocol;
mod proxy_settings;
mod rate_limits;
pub(crate) mod remote;
mod resource;
mod resource_type;
mod rollouts;
pub(crate) mod routes;
mod selection;
mod tables;
mod telemetry;
mod tls;
mod view;
mod weak_map;
pub(crate) mod wire;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use prost::Name;
use resources::{Kind, kinds::sidecar::Sidecar};
use types::{Revision, TrustDomain};

use crate::{
    mesh::{
        Changes, Mesh, Peer, Read, ReadSet, Snapshot, complete_proxy,
        destination_rules::Caller,
        mutual_tls::PeerAuthentications,
        proxy_settings::AppliedSettings,
        recording,
        sidecars::{selector_labels, sidecar_of},
    },
    proxy::{OnDemandState, Pod, Proxy, Role},
};
use gateway::Gateways;
use on_demand::{OnDemandResources, PartResources};
use tables::{RouteKey, RoutePart, Tables};
use view::{HostCache, View};
use weak_map::WeakMap;

pub use api_products::ApiConfig;
pub(crate) use authorization::Authorization;
pub use endpoint::TLS_MODE_LABEL;
pub(crate) use endpoint::registered_name;
pub use envoy_agent::with_connection_checks;
pub use envoy_hardening::hardened_for_envoy;
pub use resource::{EncodedResource, ResourceMap, Resources, named};
pub use resource_type::{ResourceType, Stage};
pub use tls::{roots_secret, with_secrets_from};

/// The number of revisions that are retained. A proxy may be further behind.
const RECENT_MAX: usize = 100;

/// The configuration of one proxy at a revision.
#[derive(Clone, Debug)]
pub struct ProxyConfig {
    /// The revision that it was compiled from.
    pub revision: Revision,
    resources: BTreeMap<ResourceType, Resources>,
    /// What its own resources were compiled from.
    own: Provenance,
    coverage: Coverage,
    /// The labels of the proxy, with those that its `WorkloadGroup` adds.
    labels: Arc<BTreeMap<String, String>>,
    pod: Option<Pod>,
}

/// How much of the mesh a proxy has. The value also keeps the shared results alive for other proxies.
#[derive(Clone, Debug)]
enum Coverage {
    Full(Arc<Tables>, Arc<View>),
    OnDemand(Arc<OnDemandResources>),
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
        // Sessions compare pointers, and would take a new empty map for a change.
        static EMPTY: std::sync::LazyLock<Resources> = std::sync::LazyLock::new(Resources::default);
        let resources = resources.iter().map(|(kind, own)| (*kind, Resources { own: own.clone(), ..EMPTY.clone() }));
        Self { resources: resources.collect(), ..self.clone() }
    }

    /// The number of on-demand subscriptions that match no host.
    pub fn unknown_names(&self) -> usize {
        if let Coverage::OnDemand(used) = &self.coverage { used.unknown_names() } else { 0 }
    }

    /// Its resources of one type.
    pub fn resources(&self, resource_type: ResourceType) -> &Resources {
        self.resources.get(&resource_type).expect("every type is compiled")
    }
}

/// What something was compiled from, and in which generation.
#[derive(Clone, Debug)]
struct Provenance {
    reads: ReadSet,
    at: u64,
    /// The last generation in which it was found current. So only the first of many proxies compares the reads.
    confirmed: Arc<AtomicU64>,
}

impl Provenance {
    fn new(reads: ReadSet, changes: &Changes) -> Self {
        Self { reads, at: changes.generation(), confirmed: Arc::new(changes.generation().into()) }
    }

    /// Whether compiling it in this generation gives the same result. A slow stream may pass one that is older than the
    /// result.
    fn is_current(&self, changes: &Changes) -> bool {
        let generation = changes.generation();
        // Many proxies share one result. The first to see a new generation pays for comparing the reads, and the others only
        // load this number. Relaxed ordering is enough, since a stale value only repeats the comparison.
        if generation > self.confirmed.load(Relaxed) && changes.are_current(&self.reads, self.at) {
            self.confirmed.fetch_max(generation, Relaxed);
        }
        (self.at..=self.confirmed.load(Relaxed)).contains(&generation)
    }
}

/// The configuration at a revision, with everything that is compiled once for all proxies.
#[derive(Debug, derive_more::Deref)]
pub struct Compiled {
    #[deref]
    mesh: Mesh,
    host_count: usize,
    /// This revision and those before it, in order.
    recent: Vec<Revision>,
    trust_domain: TrustDomain,
    peer_authentications: Arc<PeerAuthentications>,
    /// The compiled hosts of all revisions that are in use.
    host_cache: Arc<HostCache>,
    /// Clusters and endpoints, by caller.
    views: Mutex<BTreeMap<Caller, Arc<View>>>,
    table_cache: Arc<WeakMap<(RoutePart, RouteKey), Tables>>,
    part_cache: Arc<WeakMap<(RoutePart, RouteKey, Caller), PartResources>>,
    api_cache: Arc<api_products::ApiCache>,
    /// The client labels that some rule matches on. Only these distinguish the route tables of sidecars.
    source_labels: Vec<String>,
}

impl Compiled {
    /// Prepares a snapshot. What did not change is taken from `earlier`. Clusters and endpoints that proxies use are compiled
    /// at once. Revisions share what they compile, so each may be the `earlier` of only one other.
    pub fn new(snapshot: Snapshot, trust_domain: &TrustDomain, earlier: Option<&Self>) -> Self {
        // An unrelated change must keep the previous mTLS policies, or it would cut their grace period short.
        let before = earlier.map(|earlier| &earlier.peer_authentications);
        let unchanged = earlier.is_some_and(|old| old.snapshot.shares(&snapshot, [Kind::PeerAuthentication]));
        let policies = match before.filter(|_| unchanged) {
            Some(policies) => policies.clone(),
            None => Arc::new(PeerAuthentications::new(&snapshot, before.map(|before| &**before))),
        };
        let mesh = Mesh::new(snapshot, earlier.map(|earlier| &earlier.mesh));
        Self::with_policies(mesh, trust_domain, earlier, policies)
    }

    /// The same revision, after all proxies have received its `PeerAuthentication` policies. `None` if nothing changes.
    pub fn converged(&self) -> Option<Self> {
        let policies = Arc::new(self.peer_authentications.converged()?);
        let mesh = self.mesh.changed(Read::Kind(Kind::PeerAuthentication));
        Some(Self::with_policies(mesh, &self.trust_domain, Some(self), policies))
    }

    fn with_policies(
        mesh: Mesh,
        trust_domain: &TrustDomain,
        earlier: Option<&Self>,
        peer_authentications: Arc<PeerAuthentications>,
    ) -> Self {
        let of_rules = mesh.virtual_services.source_labels().cloned();
        let compiled = Self {
            source_labels: of_rules.chain(selector_labels(&mesh.snapshot)).collect(),
            host_count: mesh.registry.len(),
            recent: recent(earlier, mesh.snapshot.revision),
            mesh,
            trust_domain: trust_domain.clone(),
            peer_authentications,
            host_cache: earlier.map(|earlier| earlier.host_cache.clone()).unwrap_or_default(),
            table_cache: earlier.map(|earlier| earlier.table_cache.clone()).unwrap_or_default(),
            part_cache: earlier.map(|earlier| earlier.part_cache.clone()).unwrap_or_default(),
            api_cache: earlier.map(|earlier| earlier.api_cache.clone()).unwrap_or_default(),
            views: Mutex::default(),
        };
        // A view is updated from its predecessor, which only `earlier` has. So views in use are carried over now: left
        // until a proxy needs them, they would be compiled from scratch. The lock is released before compiling.
        if let Some(earlier) = earlier {
            let in_use: Vec<_> = earlier
                .views
                .lock()
                .iter()
                .filter(|(_, view)| view.is_used())
                .map(|(name, view)| (name.clone(), view.clone()))
                .collect();
            for (caller, view) in in_use {
                compiled.view(&caller, Some(&view));
            }
        }
        compiled
    }

    /// The revision of the store that it was compiled from.
    pub fn revision(&self) -> Revision {
        self.snapshot.revision
    }

    /// The trust domain of the mesh.
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// The last revisions, in order, for measuring how far behind a proxy is.
    pub fn recent(&self) -> &[Revision] {
        &self.recent
    }

    /// Compiles the configuration of `proxy`. Resources that did not change are taken from `last`, its last configuration.
    pub fn for_proxy(&self, proxy: &Proxy, last: Option<&ProxyConfig>) -> ProxyConfig {
        let proxy = &*complete_proxy(&self.snapshot, proxy);
        // Labels are an input that dependency tracking does not see, and a `WorkloadGroup` can change them while the
        // stream stays open. With other labels, no earlier result is known to be current.
        let same_proxy = last.filter(|last| *last.labels == proxy.labels && last.pod == proxy.pod);
        let labels = same_proxy.map_or_else(|| Arc::new(proxy.labels.clone()), |last| last.labels.clone());
        let (own, provenance) = match same_proxy.filter(|last| last.own.is_current(&self.changes)) {
            Some(last) => {
                (last.resources.iter().map(|(kind, all)| (*kind, all.own.clone())).collect(), last.own.clone())
            }
            None => self.compile(|| self.own(proxy, last)),
        };
        // This comes after the listeners: with on-demand xDS, the hosts that they read decide which clusters the proxy
        // needs.
        let coverage = self.coverage(proxy, &provenance, same_proxy.map(|last| &last.coverage));
        let [clusters, endpoints, routes] = match &coverage {
            Coverage::Full(tables, view) => [&view.clusters, &view.endpoints, &tables.named],
            Coverage::OnDemand(used) => used.resources.each_ref(),
        };
        let shared = |resource_type: ResourceType| match resource_type {
            ResourceType::Cluster => clusters.clone(),
            ResourceType::Endpoints => endpoints.clone(),
            ResourceType::Route => routes.clone(),
            // Empty maps are taken from `last`, too. Sessions compare pointers and would take a new map for a change.
            other => last.map_or_else(Arc::default, |last| last.resources(other).shared.clone()),
        };
        let resources = own.into_iter().map(|(kind, own)| (kind, Resources { shared: shared(kind), own })).collect();
        ProxyConfig { revision: self.revision(), resources, own: provenance, coverage, labels, pod: proxy.pod.clone() }
    }

    /// The clusters, endpoints and route tables that a proxy shares with others.
    /// `own`: what its listeners were compiled from.
    fn coverage(&self, proxy: &Proxy, own: &Provenance, last: Option<&Coverage>) -> Coverage {
        let full =
            |last| Coverage::Full(self.tables(proxy, &RoutePart::Full, last), self.view(&self.caller(proxy), None));
        // A small mesh is sent whole even to a proxy that supports on-demand xDS, which saves its first requests a
        // round trip. A pod still loads the addresses of other pods on demand.
        let is_partial = |on_demand: &&OnDemandState| self.is_large(on_demand) || proxy.sidecar_pod().is_some();
        match (proxy.on_demand.as_ref().filter(is_partial), last) {
            (None, Some(Coverage::Full(last, _))) => full(Some(last)),
            (None, _) => full(None),
            (Some(on_demand), Some(Coverage::OnDemand(last))) => {
                Coverage::OnDemand(self.used(proxy, on_demand, own, last).into())
            }
            (Some(on_demand), _) => {
                Coverage::OnDemand(self.used(proxy, on_demand, own, &OnDemandResources::default()).into())
            }
        }
    }

    /// Whether the mesh has more hosts than a proxy preloads.
    fn is_large(&self, on_demand: &OnDemandState) -> bool {
        self.host_count > on_demand.preloaded_max
    }

    /// Compiles something, and records what it was compiled from.
    fn compile<T>(&self, compile: impl FnOnce() -> T) -> (T, Provenance) {
        let (compiled, reads) = recording(compile);
        (compiled, Provenance::new(reads, &self.changes))
    }

    /// The resources that only this proxy has.
    fn own(&self, proxy: &Proxy, last: Option<&ProxyConfig>) -> BTreeMap<ResourceType, Arc<ResourceMap>> {
        let own = |resource_type: ResourceType| last.map(|last| &last.resources(resource_type).own);
        let Proxy { namespace, labels, role, .. } = proxy;
        let sidecar = sidecar_of(&self.snapshot, namespace, labels)
            .filter(|_| *role == Role::Sidecar)
            .map(|(_, sidecar)| sidecar);
        let proxy = &inbound::with_ingress(&pod::with_ports(self, proxy), sidecar);
        let authorization = Authorization::of(self, namespace, labels, *role, proxy.is_envoy);
        let settings = AppliedSettings::of(&self.snapshot, namespace, labels);
        let (clusters, mut listeners, mut secrets) = match proxy.role {
            Role::Sidecar => {
                let mut listeners = outbound::listeners(&self.mesh, proxy);
                let mut inbound_listeners = inbound::listeners(self, proxy, &authorization);
                gateway_trust::apply(&mut inbound_listeners, self, proxy, &settings);
                proxy_settings::apply(&mut inbound_listeners, &settings, proxy);
                listeners.extend(inbound_listeners);
                let mut clusters = inbound::clusters(&self.registry, proxy, sidecar);
                let routes_requests = proxy.http_proxy_port.is_some() || sidecar.is_some_and(Sidecar::has_http_egress);
                clusters.extend(routes_requests.then(|| cluster::passthrough(&self.snapshot.mesh_config)));
                (clusters, listeners, Vec::new())
            }
            Role::Gateway => {
                let gateways = Gateways { compiled: self, proxy };
                let mut listeners = gateways.listeners(&authorization);
                proxy_settings::apply(&mut listeners, &settings, proxy);
                let expects_header = settings.get(|one| one.connection.as_ref()?.proxy_protocol);
                if expects_header.unwrap_or_else(|| self.mesh.snapshot.mesh_config.expects_proxy_protocol()) {
                    listeners.iter_mut().for_each(proxy_protocol::expect);
                }
                let (for_peers, exported) = east_west::gateway(self, proxy).unzip();
                listeners.extend(for_peers);
                ([gateways.clusters(), exported.unwrap_or_default()].concat(), listeners, gateways.secrets())
            }
        };
        secrets.extend(cluster::transport::secrets(&self.mesh, proxy));
        secrets.extend(Peer::all(&self.snapshot).iter().filter(|peer| peer.is_trusted()).map(tls::peer_bundle_secret));
        secrets.extend(tls::external_cas_secret(&self.snapshot.mesh_config.external_cas(&self.trust_domain)));
        cluster::tcp::add_to_listeners(&mut listeners, &self.mesh, proxy);
        let (api_secrets, filters) = rate_limits::add(&mut listeners, proxy, self, &authorization);
        telemetry::add(&mut listeners, proxy, self);
        pod::merge_inbound(&mut listeners, proxy);
        let clusters = self.encode(&clusters, |cluster| &cluster.name, own(ResourceType::Cluster));
        let listeners = self.encode(&listeners, |listener| &listener.name, own(ResourceType::Listener));
        let secrets = secrets.iter().map(|secret| EncodedResource::new(&secret.name, secret, self.revision()));
        let secrets = named(secrets.chain(api_secrets), own(ResourceType::Secret));
        let filters = self.encode(&filters, |filter| &filter.name, own(ResourceType::ExtensionConfig));
        let none = |resource_type| own(resource_type).cloned().unwrap_or_default();
        BTreeMap::from([
            (ResourceType::Cluster, clusters),
            (ResourceType::Endpoints, none(ResourceType::Endpoints)),
            (ResourceType::Secret, secrets),
            (ResourceType::ExtensionConfig, filters),
            (ResourceType::Listener, listeners),
            (ResourceType::Route, none(ResourceType::Route)),
        ])
    }

    fn encode<M: Name>(
        &self,
        messages: &[M],
        name: impl Fn(&M) -> &String,
        earlier: Option<&Arc<ResourceMap>>,
    ) -> Arc<ResourceMap> {
        named(messages.iter().map(|message| EncodedResource::new(name(message), message, self.revision())), earlier)
    }

    fn view(&self, caller: &Caller, earlier: Option<&Arc<View>>) -> Arc<View> {
        if let Some(view) = self.views.lock().get(caller) {
            return view.clone();
        }
        // Compiled without the lock, so that one slow view does not block the others. Two streams may then compile the
        // same view, which is harmless: the results are equal.
        let view = Arc::new(View::new(caller, self, earlier));
        let mut views = self.views.lock();
        if earlier.is_none() {
            // Proxies choose their labels, so a new view replaces those that are no longer in use.
            views.retain(|_, view| view.is_used());
        }
        views.insert(caller.clone(), view.clone());
        view
    }
}

/// The last revisions up to `revision`, in order.
fn recent(earlier: Option<&Compiled>, revision: Revision) -> Vec<Revision> {
    let before = earlier.map(|earlier| earlier.recent.as_slice()).unwrap_or_default();
    let before = before.iter().copied().filter(|old| *old < revision);
    let mut recent: Vec<_> = before.chain([revision]).collect();
    recent.drain(..recent.len().saturating_sub(RECENT_MAX));
    recent
}

#[cfg(test)]
mod tests;
