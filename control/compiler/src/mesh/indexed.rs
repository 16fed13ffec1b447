//! A snapshot with its indexes.

use std::sync::Arc;

use resources::{Id, Kind, kinds::service_export::shared_service};
use types::names::clusterset_host;

use super::{
    ByAge, ChangedResource, Changes, Collection, OrderedMap, Read, ServiceRegistry, Snapshot,
    cluster_addresses::ClusterAddresses,
    clusterset,
    destination_rules::{Caller, DestinationRules},
    gateway_service_accounts::GatewayServiceAccounts,
    host_names::HostNames,
    hosts::declared_hosts,
    instance_names,
    parents::parents,
    quota::Quota,
    replicas::Replicas,
    store_service,
    virtual_services::VirtualServices,
    workload_addresses::WorkloadAddresses,
};
use crate::proxy::Proxy;

/// A Gateway or `ListenerSet`, and the name of one of its listeners.
pub(super) type ListenerName = (Id, String);

/// The configuration at one revision, with its indexes. Clones share everything.
#[derive(Clone, Debug)]
pub struct Mesh {
    /// The resources.
    pub snapshot: Snapshot,
    pub(crate) registry: Arc<ServiceRegistry>,
    pub(crate) destination_rules: Arc<DestinationRules>,
    pub(crate) virtual_services: Arc<VirtualServices>,
    pub(crate) host_names: Arc<HostNames>,
    pub(crate) workload_addresses: Arc<WorkloadAddresses>,
    pub(crate) cluster_addresses: Arc<ClusterAddresses>,
    pub(crate) gateway_service_accounts: Arc<GatewayServiceAccounts>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) quota: Arc<Quota>,
    /// The listeners to which each route of the Gateway API attaches.
    pub(super) route_listeners: Collection<ByAge, Arc<[ListenerName]>>,
    /// The number of those routes for each listener.
    pub(super) route_counts: OrderedMap<ListenerName, usize>,
    /// The generation in which each part last changed.
    pub changes: Arc<Changes>,
}

impl Mesh {
    /// The first half of [`Self::new`]: all indexes but the quota, which needs the front ends.
    pub(crate) fn without_quota(snapshot: Snapshot, earlier: Option<&Self>) -> Self {
        let empty = Self {
            snapshot: Snapshot::empty(snapshot.revision),
            registry: Arc::default(),
            destination_rules: Arc::default(),
            virtual_services: Arc::default(),
            host_names: Arc::default(),
            workload_addresses: Arc::default(),
            cluster_addresses: Arc::default(),
            gateway_service_accounts: Arc::default(),
            replicas: Arc::default(),
            quota: Arc::default(),
            route_listeners: Collection::default(),
            route_counts: OrderedMap::default(),
            changes: earlier.map_or_default(|earlier| earlier.changes.clone()),
        };
        // The indexes hold resources with their effective `exportTo`. If visibility has changed, unchanged resources
        // are stale there too, so indexing starts from scratch.
        let earlier = earlier.filter(|earlier| !snapshot.visibility_changed(&earlier.snapshot));
        let before = earlier.unwrap_or(&empty);
        let mut changed = snapshot.differences(&before.snapshot);
        changed.extend(clusterset::derived_changes(&changed, &before.snapshot, &snapshot));
        snapshot.apply_visibility(&mut changed);
        // The `MeshConfig` does not hide the store's Service, because the grants alone decide which namespaces may use
        // it.
        store_service::add_derived_change(&mut changed, &before.snapshot, &snapshot);
        let mut mesh = Self { snapshot, quota: Arc::default(), ..before.clone() };
        let history = Arc::make_mut(&mut mesh.changes);
        *history = history.next();
        // The `MeshConfig` and the JWKS are read as plain fields, which is not tracked. They change rarely, so a change
        // of them invalidates everything.
        if earlier.is_none() || mesh.snapshot.mesh_config_changed(&before.snapshot) {
            history.change_all();
        }
        if changed.is_empty() {
            return mesh;
        }
        for change in &changed {
            // A computation may have read the resource by name, or listed its namespace or its kind.
            history.change(Read::Kind(change.key.kind));
            history.change(Read::KindIn(change.key.kind, change.key.namespace.clone()));
            history.change(Read::Resource(change.key.clone()));
            if let Some(name) = shared_service(&change.key) {
                history.change(Read::Host(mesh.snapshot.domain.fqdn(name, &change.key.namespace)));
                history.change(Read::Host(clusterset_host(name, &change.key.namespace)));
            }
            instance_names::record_change(&mesh.snapshot, &change.key, history);
        }
        record_attachment_changes(&mesh.snapshot, &changed, history);
        Arc::make_mut(&mut mesh.cluster_addresses).update(&changed, history);
        Arc::make_mut(&mut mesh.registry).update(&mesh.snapshot, &changed, &mesh.cluster_addresses);
        mesh.registry.record_changes(&before.registry, history);
        Arc::make_mut(&mut mesh.host_names).update(&changed, history);
        Arc::make_mut(&mut mesh.workload_addresses).update(&changed, history);
        Arc::make_mut(&mut mesh.gateway_service_accounts).update(&changed, history);
        Arc::make_mut(&mut mesh.replicas).update(&changed, history);
        Arc::make_mut(&mut mesh.destination_rules).update(&changed, history);
        Arc::make_mut(&mut mesh.virtual_services).update(&changed, history);
        mesh
    }

    /// A proxy, reduced to the properties that destination rules depend on.
    pub(crate) fn caller(&self, proxy: &Proxy) -> Caller {
        self.destination_rules.caller(proxy, &self.snapshot.mesh_config)
    }

    /// The same configuration, with a change recorded for parts outside the snapshot.
    pub(crate) fn changed(&self, reads: impl Iterator<Item = Read>) -> Self {
        let mut mesh = self.clone();
        let changes = Arc::make_mut(&mut mesh.changes);
        *changes = changes.next();
        reads.for_each(|read| changes.change(read));
        mesh
    }
}

/// Records which parents, and which of their hosts, have other attachments now.
fn record_attachment_changes(snapshot: &Snapshot, changed: &[ChangedResource], history: &mut Changes) {
    let states = changed.iter().flat_map(|change| change.before.iter().chain(&change.after));
    for (kind, parent) in states.flat_map(|stored| parents(stored).into_iter().map(|parent| (stored.id().kind, parent)))
    {
        if kind == Kind::ListenerSet {
            history.change(Read::ListenerSets(parent.clone()));
        }
        for host in snapshot.get(&parent).into_iter().flat_map(declared_hosts) {
            // Thousands of Ingresses may share a backend. They configure its cluster, but not each other's routes.
            if kind == Kind::Ingress {
                history.change(Read::Workloads(host.name.clone()));
            } else {
                history.change_hosts(&host.name);
            }
        }
        history.change(Read::Attached(parent));
    }
}
