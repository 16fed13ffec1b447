//! The configuration scope of one proxy.
//!
//! - Its `Sidecar` and its on-demand subscriptions select its routes.
//! - It gets the clusters and endpoints of the hosts that its routes and listeners refer to. So, as in Istio, the
//!   destination of an imported virtual service need not be imported itself.

use std::sync::Arc;

use model::Feature;
use resources::kinds::config_map::namespace_and_host;

use super::{
    CompiledMesh, ProxyConfig,
    selection::HostSelection,
    tables::{RoutePart, RouteTables},
    view::ClusterView,
};
use crate::{
    encode::resource::{ResourceMap, named},
    mesh::{Read, ReadSet, Snapshot, record_read},
    proxy::{NodeType, Proxy},
};

/// The routes, clusters and endpoints of a proxy. The value also keeps them cached for other proxies.
#[derive(Clone, Debug)]
pub(super) struct ProxyScope {
    /// The route tables, ordered by their [`RoutePart`]. The first part is `Full` or `Base`.
    pub(super) tables: Vec<Arc<RouteTables>>,
    /// The route tables of all parts.
    pub(super) routes: Arc<ResourceMap>,
    pub(super) view: Arc<ClusterView>,
    /// What the rest of the proxy's configuration was compiled from.
    own: [ReadSet; 2],
}

impl ProxyScope {
    /// What the proxy's resources were compiled from.
    pub(super) fn reads(&self) -> impl Iterator<Item = &ReadSet> {
        referrers(&self.own, &self.tables).chain([&self.view.selected.reads, &self.view.common.reads])
    }
}

impl ProxyConfig {
    /// The hosts that the listeners or routes of this configuration refer to, and that `next` no longer refers to. A
    /// host that a `Sidecar` has stopped importing is not among them.
    pub fn unreferenced_in(&self, next: &Self) -> Vec<String> {
        let lost = |before: &ReadSet, after: &ReadSet| {
            if before.fingerprint() == after.fingerprint() {
                return Vec::new();
            }
            let lost = before.iter().filter(|read| !after.contains(read));
            lost.filter_map(|read| if let Read::Clusters(name) = read { Some(name.clone()) } else { None }).collect()
        };
        let [before, after] = [self, next].map(|config| &config.proxy_scope.tables[0]);
        let mut hosts = lost(&before.dependencies.reads, &after.dependencies.reads);
        hosts.retain(|name| !before.content.outbound.as_ref().is_some_and(|table| table.has_host(name)));
        hosts.extend(lost(&self.own.dependencies.reads, &next.own.dependencies.reads));
        hosts
    }
}

/// The reads of the resources that refer to clusters.
fn referrers<'a>(own: &'a [ReadSet], tables: &'a [Arc<RouteTables>]) -> impl Iterator<Item = &'a ReadSet> {
    tables.iter().map(|tables| &tables.dependencies.reads).chain(own)
}

/// Records references to the clusters that a proxy may still use after its configuration has stopped referring to them.
pub(super) fn retain_clusters(snapshot: &Snapshot, proxy: &Proxy) {
    // When a `CUSTOM` policy is deleted, Envoy's draining connections keep calling its provider, for a time that we do
    // not know.
    let providers =
        snapshot.mesh_config.extension_providers.iter().filter(|_| !proxy.client.has(Feature::ConnectionRechecks));
    let authorizers =
        providers.filter_map(|provider| Some(namespace_and_host(provider.authorizer()?.service().name).1));
    for host in authorizers.chain(proxy.retained_hosts.iter().map(String::as_str)) {
        record_read(|| Read::Clusters(host.to_owned()));
    }
}

impl CompiledMesh {
    /// Compiles the routes, clusters and endpoints of `proxy`. `own` is what the listeners and the properties of
    /// `proxy` were compiled from. What did not change is taken from `last`.
    pub(super) fn proxy_scope(
        &self,
        proxy: &Proxy,
        is_on_demand: bool,
        own: [ReadSet; 2],
        last: Option<&ProxyScope>,
    ) -> ProxyScope {
        let subscribed = proxy.on_demand.iter().filter(|_| is_on_demand || proxy.sidecar_pod().is_some());
        let called = subscribed.flat_map(|on_demand| &on_demand.hosts).cloned().map(RoutePart::Host);
        let mut earlier = last.iter().flat_map(|last| &last.tables).peekable();
        let first = if is_on_demand { RoutePart::Base } else { RoutePart::Full };
        let tables = [first].into_iter().chain(called).map(|part| {
            // Both lists are sorted by part, so one pass pairs each part with its previous tables.
            while earlier.next_if(|tables| tables.part < part).is_some() {}
            self.tables(proxy, &part, earlier.next_if(|tables| tables.part == part))
        });
        let tables: Vec<_> = tables.collect();
        let routes = match (&tables[..], last) {
            ([only], _) => only.content.routes.clone(),
            (_, Some(last)) if tables.iter().map(Arc::as_ptr).eq(last.tables.iter().map(Arc::as_ptr)) => {
                last.routes.clone()
            }
            _ => {
                named(tables.iter().flat_map(|one| one.content.routes.values().cloned()), last.map(|last| &last.routes))
            }
        };
        let has_same_references = |last: &&ProxyScope| {
            let before = referrers(&last.own, &last.tables).map(ReadSet::fingerprint);
            last.tables[0].part == tables[0].part && before.eq(referrers(&own, &tables).map(ReadSet::fingerprint))
        };
        let selection = match last.filter(has_same_references) {
            Some(last) => last.view.selection.clone(),
            // As in Istio. So the cluster of a new route is warm already.
            None if proxy.node_type == NodeType::Gateway && !is_on_demand => Arc::new(HostSelection::All),
            None => Arc::new(HostSelection::referenced_by(referrers(&own, &tables))),
        };
        let view = self.view(proxy, &selection, last.map(|last| &last.view));
        ProxyScope { tables, routes, view, own }
    }
}
