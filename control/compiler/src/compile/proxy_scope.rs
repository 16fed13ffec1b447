//! The configuration scope of one proxy.
//!
//! - Its `Sidecar` and its on-demand subscriptions select its routes.
//! - It gets the clusters and endpoints of the hosts that its routes and listeners refer to. So, as in Istio, the
//!   destination of an imported virtual service need not be imported itself.

use std::{ptr, sync::Arc};

use model::Feature;
use resources::kinds::config_map::namespace_and_host;

use super::{
    CompiledMesh, OwnResources, ProxyConfig,
    findings::Findings,
    selection::HostSelection,
    tables::{RoutePart, RouteTables},
    view::ClusterView,
};
use crate::{
    encode::resource::{ResourceMap, named},
    mesh::{ReadSet, Snapshot},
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
    /// The listeners of the proxy, which may refer to clusters too.
    pub(super) own: Arc<OwnResources>,
    /// What the properties of the proxy were compiled from.
    properties: ReadSet,
    /// The hosts whose clusters the proxy keeps although nothing refers to them. See [`retained_hosts`].
    retained: Vec<String>,
}

impl ProxyScope {
    /// What the proxy's resources were compiled from.
    pub(super) fn reads(&self) -> impl Iterator<Item = &ReadSet> {
        let of_tables = self.tables.iter().map(|tables| &tables.dependencies.reads);
        of_tables.chain([
            &self.own.dependencies.reads,
            &self.properties,
            &self.view.selected.reads,
            &self.view.common.reads,
        ])
    }

    /// The findings of the proxy's route tables and listeners.
    pub(super) fn findings(&self) -> impl Iterator<Item = &Findings> {
        findings(&self.own, &self.tables)
    }
}

impl ProxyConfig {
    /// The hosts that the listeners or routes of this configuration refer to, and that `next` no longer refers to. A
    /// host that a `Sidecar` has stopped importing is not among them.
    pub fn unreferenced_in(&self, next: &Self) -> Vec<String> {
        let lost = |before: &Findings, after: &Findings| {
            let differing = before.hosts.symmetric_difference(&after.hosts);
            differing.filter(|host| before.hosts.contains_key(host)).collect::<Vec<_>>()
        };
        let [before, after] = [self, next].map(|config| &config.proxy_scope.tables[0].content);
        let mut hosts = lost(&before.findings, &after.findings);
        hosts.retain(|name| !before.outbound.as_ref().is_some_and(|table| table.has_host(name)));
        hosts.extend(lost(&self.proxy_scope.own.findings, &next.proxy_scope.own.findings));
        hosts
    }
}

fn findings<'a>(own: &'a OwnResources, tables: &'a [Arc<RouteTables>]) -> impl Iterator<Item = &'a Findings> {
    tables.iter().map(|tables| &tables.content.findings).chain([&own.findings])
}

/// The hosts whose clusters a proxy may still use after its configuration has stopped referring to them.
pub(super) fn retained_hosts(snapshot: &Snapshot, proxy: &Proxy) -> Vec<String> {
    // When a `CUSTOM` policy is deleted, Envoy's draining connections keep calling its provider, for a time that we do
    // not know.
    let providers =
        snapshot.mesh_config.extension_providers.iter().filter(|_| !proxy.client.has(Feature::ConnectionRechecks));
    let authorizers =
        providers.filter_map(|provider| Some(namespace_and_host(provider.authorizer()?.service().name).1));
    authorizers.map(str::to_owned).chain(proxy.retained_hosts.iter().cloned()).collect()
}

impl CompiledMesh {
    /// Compiles the routes, clusters and endpoints of `proxy`. What did not change is taken from `last`. The other
    /// arguments become the fields with their names.
    pub(super) fn proxy_scope(
        &self,
        proxy: &Proxy,
        is_on_demand: bool,
        (own, properties): (Arc<OwnResources>, ReadSet),
        retained: Vec<String>,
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
        let found = || findings(&own, &tables);
        let has_same_references = |last: &&ProxyScope| {
            last.retained == retained
                && last.tables[0].part == tables[0].part
                && last.findings().map(ptr::from_ref).eq(found().map(ptr::from_ref))
        };
        // As in Istio, a gateway has all clusters. So the cluster of a new route is warm already.
        let needs_all = proxy.node_type == NodeType::Gateway && !is_on_demand || found().any(|one| one.needs_all_hosts);
        let selection = match last.filter(has_same_references) {
            Some(last) => last.view.selection.clone(),
            None if needs_all => Arc::new(HostSelection::All),
            None => {
                // The first route table may refer to thousands of hosts. A clone of its set shares memory with the
                // original, and so is cheap to compare.
                let mut hosts = tables[0].content.findings.hosts.clone();
                hosts.add_all(found().skip(1).flat_map(|one| one.hosts.keys()).chain(&retained).cloned());
                Arc::new(HostSelection::Only(hosts))
            }
        };
        let view = self.view(proxy, &selection, last.map(|last| &last.view));
        ProxyScope { tables, routes, view, own, properties, retained }
    }
}
