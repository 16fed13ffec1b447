//! The accepted resources, and the configuration that they make up.
//!
//! - A snapshot is immutable. A request uses one snapshot from start to end.
//! - A snapshot shares all that has not changed with the one before it. A build visits only the changed and the warming
//!   resources, so a change costs the same in a mesh of any size.
//! - Make before break: a new route table waits for the endpoints of the clusters that it references, and the old table
//!   stays active meanwhile, with its clusters even if they were removed. So does a listener for its route tables and
//!   secrets.
//! - A tenant chooses how slow its DNS names are. So all such clusters share one short deadline, which further changes
//!   do not extend.
//! - As xDS demands, the control plane sends clusters before the routes that reference them, and removes them after
//!   these. So a cluster that has not arrived does not exist, and its requests get 503.
//! - That order holds only once a new stream has responded for all types. Until then, tables wait for all of their
//!   clusters, and none that they reference is removed.

mod accepted;
mod clusters;
mod joint_update;
mod on_demand;
mod resource_type;
mod revocation;
mod server_names;
mod service_index;
mod subscription;
mod virtual_hosts;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    mem,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use dns::DnsClusters;
use filters::{
    ApiClients,
    protobuf::{XdsError, unpack},
};
use proto::google::protobuf::Any;
use tls::TrustBundle;
use tokio::sync::Notify;
use types::names::ROOTS_SECRET;
use xds::{ClusterConfig, EndpointConfig, ListenerConfig, PersistentMap, RouteTable, Secret, SecretContent};

use self::{
    accepted::{Accepted, Active, is_same},
    clusters::uses_dns,
    joint_update::RetiredTables,
    on_demand::{LoadedHosts, SubscribedHosts},
    server_names::ListenerParts,
    virtual_hosts::VirtualHosts,
};
use crate::upstream::{Cluster, ClusterBuilder};

pub(crate) use self::{
    on_demand::{AwaitedHosts, UsedHosts, host_of_authority, host_of_table, table_of},
    resource_type::{RESOURCE_TYPES, ResourceType},
    service_index::{HostPort, ServiceIndex},
    subscription::Subscription,
    virtual_hosts::WILDCARD,
};

/// What connections and requests use.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) clusters: PersistentMap<Arc<str>, Arc<Cluster>>,
    pub(crate) routes: PersistentMap<Arc<str>, Arc<RouteTable>>,
    pub(crate) secrets: PersistentMap<Arc<str>, SecretContent>,
    /// The API clients of all secrets that hold any.
    pub(crate) api_clients: Arc<ApiClients>,
    /// Grows when a route table changes or a cluster is removed, but not for endpoints. Open connections are checked
    /// again then.
    pub(crate) routing_version: u64,
    /// The route tables whose newest version is not active yet.
    warming_tables: Vec<Arc<str>>,
    retired_tables: Option<Arc<RetiredTables>>,
    /// The hosts that on-demand xDS has loaded. `None` without on-demand xDS: the proxy has all hosts that it can call.
    loaded: Option<LoadedHosts>,
    services: OnceLock<ServiceIndex>,
}

impl Snapshot {
    /// The index of the snapshot's hosts and instances. The first call builds it.
    pub(crate) fn services(&self) -> &ServiceIndex {
        self.services.get_or_init(|| ServiceIndex::new(self.clusters.values()))
    }
}

/// Why a resource, or a part of it, is rejected.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum ResourceError {
    /// The version accepted before stays.
    #[error(transparent)]
    Whole(#[from] XdsError),
    /// The other parts apply.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Partial(Vec<XdsError>),
}

/// Keeps the accepted resources, and builds snapshots from them.
pub(crate) struct SnapshotBuilder {
    cluster_builder: ClusterBuilder,
    dns_clusters: DnsClusters,
    /// The warming timeout.
    warming: Duration,
    clusters: Accepted<ClusterConfig>,
    /// The name of a load assignment or a secret, paired with each accepted cluster that uses it.
    cluster_inputs: BTreeSet<(Arc<str>, Arc<str>)>,
    endpoints: BTreeMap<Arc<str>, Arc<Vec<EndpointConfig>>>,
    /// The load assignments that accepted clusters refer to.
    endpoint_names: Subscription,
    routes: Accepted<RouteTable>,
    virtual_hosts: VirtualHosts,
    listeners: Accepted<ListenerConfig>,
    listener_parts: ListenerParts,
    secrets: PersistentMap<Arc<str>, SecretContent>,
    /// The mesh's trust bundle, its external CAs, and the secrets that accepted listeners and clusters refer to.
    secret_names: Subscription,
    api_clients: Arc<ApiClients>,
    /// The trust bundles of other trust domains, by the name of their secret.
    pub(crate) federated: BTreeMap<Arc<str>, TrustBundle>,
    changed_access_secrets: Vec<Arc<str>>,
    pub(crate) hosts: SubscribedHosts,
    /// The type URLs for which a new stream has yet to respond, or has announced a response.
    pub(crate) awaited_types: HashSet<&'static str>,
    /// The deadline of the tenants' clusters that wait for DNS.
    tenant_deadline: Option<Instant>,
    /// Until when the listeners and the route tables may wait for each other.
    joint_update: Option<Instant>,
    /// The last snapshot and its listeners.
    current: Arc<Snapshot>,
    current_listeners: Active<ListenerConfig>,
}

/// A snapshot and the listeners that belong to it.
pub(crate) struct BuiltSnapshot {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) listeners: Vec<Arc<ListenerConfig>>,
    /// The secrets that authenticate clients and have changed since the last build: CAs with their CRLs, and API keys.
    pub(crate) changed_access_secrets: Vec<Arc<str>>,
    /// When the next warming timeout expires. Build again then.
    pub(crate) rebuild_at: Option<Instant>,
    /// Whether routes or listeners are warming while a new cluster waits for its first DNS lookup.
    pub(crate) awaits_dns: bool,
}

impl SnapshotBuilder {
    pub(crate) fn new(cluster_builder: ClusterBuilder, dns_clusters: DnsClusters, warming: Duration) -> Self {
        let mut secret_names = Subscription::default();
        for name in [ROOTS_SECRET, xds::EXTERNAL_CAS_SECRET] {
            secret_names.acquire(&name.into());
        }
        Self {
            cluster_builder,
            dns_clusters,
            warming,
            clusters: Accepted::new(),
            cluster_inputs: BTreeSet::new(),
            endpoints: BTreeMap::new(),
            endpoint_names: Subscription::default(),
            routes: Accepted::new(),
            virtual_hosts: VirtualHosts::default(),
            listeners: Accepted::new(),
            listener_parts: ListenerParts::default(),
            secrets: PersistentMap::default(),
            secret_names,
            api_clients: Arc::default(),
            federated: BTreeMap::new(),
            changed_access_secrets: Vec::new(),
            hosts: SubscribedHosts::default(),
            awaited_types: HashSet::new(),
            tenant_deadline: None,
            joint_update: None,
            current: Arc::default(),
            current_listeners: Active::default(),
        }
    }

    /// Accepts a resource. If it is rejected, the version accepted before stays.
    pub(crate) fn accept(
        &mut self,
        resource_type: &ResourceType,
        name: &str,
        any: &Any,
        now: Instant,
    ) -> Result<(), ResourceError> {
        (resource_type.accept)(self, name, any, now)
    }

    pub(crate) fn remove(&mut self, resource_type: &ResourceType, name: &str) {
        (resource_type.remove)(self, name);
    }

    fn accept_routes(&mut self, name: &str, any: &Any, now: Instant) -> Result<(), ResourceError> {
        if RouteTable::uses_vhds(any) {
            same_name(name, &RouteTable::of_parts(&any.value, &[], None)?.name)?;
            self.virtual_hosts.insert_table(name, any.value.clone());
            return Ok(());
        }
        let earlier = self.routes.get(name).map(Arc::as_ref);
        let mut table = RouteTable::decode(any, earlier)?;
        same_name(name, &table.name)?;
        self.virtual_hosts.remove_table(name);
        let rejected = mem::take(&mut table.rejected);
        // A table that is restored from disk adds its host here, so the proxy subscribes to the hosts of its earlier
        // run again.
        if let Some(host) = host_of_table(name) {
            self.hosts.add(host);
        }
        self.routes.set(table.name.clone(), Some((Arc::new(table), now + self.warming)));
        if rejected.is_empty() { Ok(()) } else { Err(ResourceError::Partial(rejected)) }
    }

    fn accept_secret(&mut self, name: &str, any: &Any, _now: Instant) -> Result<(), ResourceError> {
        let secret = Secret::compile(unpack(any)?)?;
        same_name(name, &secret.name)?;
        self.set_secret(secret.name, Some(secret.content));
        Ok(())
    }

    /// Replaces a secret, or removes it if `new` is `None`.
    fn set_secret(&mut self, name: Arc<str>, new: Option<SecretContent>) {
        let old = self.secrets.remove(&name);
        self.federated.remove(&name);
        if old.as_ref().is_some_and(|old| old.api_clients().is_some()) {
            Arc::make_mut(&mut self.api_clients).remove(&name);
        }
        if let Some(SecretContent::Federated(bundle)) = &new {
            self.federated.insert(name.clone(), bundle.clone());
        } else if let Some(SecretContent::ApiClients(shard)) = &new {
            Arc::make_mut(&mut self.api_clients).insert(name.clone(), shard.clone());
        }
        if old
            .iter()
            .chain(&new)
            .any(|one| matches!(one, SecretContent::CaCertificates(_) | SecretContent::ApiClients(_)))
        {
            self.changed_access_secrets.push(name.clone());
        }
        self.mark_clusters_of(&name);
        self.secrets.extend(new.map(|content| (name, content)));
    }

    /// Unsubscribes from hosts whose routes have not arrived.
    pub(crate) fn unsubscribe_unresolved_hosts(&mut self) {
        self.hosts.retain(|table| self.routes.get(table).is_some());
    }

    /// Notified when DNS has resolved other endpoints. Call [`Self::mark_dns_clusters`], and build again then.
    pub(crate) fn endpoints_changed(&self) -> Arc<Notify> {
        self.dns_clusters.changed()
    }

    /// Builds the next active snapshot.
    pub(crate) fn build(&mut self, now: Instant) -> BuiltSnapshot {
        self.assemble_tables(now);
        self.assemble_listeners(now);
        let mut rebuild_at: Option<Instant> = None;
        let mut may_wait = |deadline: Instant| {
            if deadline > now {
                rebuild_at = Some(rebuild_at.map_or(deadline, |other| other.min(deadline)));
            }
            deadline > now
        };
        self.cluster_builder.certificates.replace(&self.secrets);
        let mut clusters = self.build_clusters(&mut may_wait);
        let (accepted, removed): (Vec<_>, Vec<_>) =
            self.clusters.pending.iter().cloned().partition(|name| self.clusters.get(name).is_some());
        // The new clusters that are warming. Any other cluster is either active or does not exist.
        let awaited: HashSet<_> = accepted.into_iter().filter(|name| !clusters.contains_key(name)).collect();
        self.tenant_deadline.take_if(|deadline| *deadline <= now || awaited.is_empty());
        let is_resuming = !self.awaited_types.is_empty();
        let is_warm = |table: &RouteTable| {
            if is_resuming {
                table.clusters.keys().all(|name| clusters.contains_key(name))
            } else if table.clusters.keys().len() < awaited.len() {
                !table.clusters.keys().any(|name| awaited.contains(name))
            } else {
                !awaited.iter().any(|name| table.clusters.contains(name))
            }
        };
        let mut routes = self.routes.activate(&self.current.routes, is_warm, &mut may_wait);
        let resolving: HashSet<_> =
            awaited.iter().filter(|name| self.clusters.get(name).is_some_and(|config| uses_dns(config))).collect();
        let needs_dns = |listener: &ListenerConfig| {
            !resolving.is_empty() && listener.clusters().any(|name| resolving.contains(&name))
        };
        let is_complete = |listener: &ListenerConfig| {
            let new = listener.without_server_names_of(self.current_listeners.get(&listener.name).map(Arc::as_ref));
            new.route_names().all(|name| routes.contains_key(name))
                && new.secret_names().all(|name| self.secrets.contains_key(name))
                && !needs_dns(&new)
        };
        let mut listeners = self.listeners.activate(&self.current_listeners, is_complete, &mut may_wait);
        let mut retired_tables = self.current.retired_tables.clone().filter(|retired| now < retired.until);
        if let Some(deadline) = self.joint_update {
            let is_warming = self.routes.warming(&routes).chain(self.listeners.warming(&listeners)).next().is_some();
            if (is_resuming || is_warming) && may_wait(deadline) {
                (routes, listeners) = (self.current.routes.clone(), self.current_listeners.clone());
            } else {
                let replaced =
                    self.current_listeners.values().filter(|old| !is_same(Some(old), listeners.get(&old.name)));
                retired_tables = Some(Arc::new(RetiredTables::new(replaced, &self.current, now)));
                self.joint_update = None;
            }
        }
        let is_new = |name| routes.contains_key(name) && !is_same(routes.get(name), self.current.routes.get(name));
        let has_new_tables = self.routes.pending.iter().any(is_new);
        self.routes.settle(&routes);
        self.listeners.settle(&listeners);
        let warming_tables: Vec<_> = self.routes.warming(&routes).cloned().collect();
        let awaits_dns = (!resolving.is_empty() && !warming_tables.is_empty())
            || self.listeners.newest.values().any(|(listener, _)| needs_dns(listener));
        if !removed.is_empty() {
            // A removed cluster stays for an old route table or listener, which stays active until its replacement has
            // warmed.
            let old_tables = self.routes.outdated(&routes, is_resuming);
            let old_listeners = self.listeners.outdated(&listeners, is_resuming);
            let of_listeners: HashSet<_> = old_listeners.iter().flat_map(|listener| listener.clusters()).collect();
            let retired = retired_tables
                .as_ref()
                .filter(|retired| removed.iter().any(|name| retired.uses_cluster(name)) && may_wait(retired.until));
            self.drop_clusters(&mut clusters, &removed, |name| {
                of_listeners.contains(name)
                    || retired.is_some_and(|retired| retired.uses_cluster(name))
                    || old_tables.iter().any(|table| table.clusters.contains(name))
            });
        }
        let is_dropped = |name| self.current.clusters.contains_key(name) && !clusters.contains_key(name);
        self.current = Arc::new(Snapshot {
            routing_version: self.current.routing_version + u64::from(has_new_tables || removed.iter().any(is_dropped)),
            warming_tables,
            retired_tables,
            loaded: self.hosts.loaded(&routes),
            clusters,
            routes,
            secrets: self.secrets.clone(),
            api_clients: self.api_clients.clone(),
            services: OnceLock::new(),
        });
        self.current_listeners = listeners;
        let mut listeners: Vec<_> = self.current_listeners.values().cloned().collect();
        // Of two listeners for one port, the same one always gets it.
        listeners.sort_by(|one, other| one.name.cmp(&other.name));
        let changed_access_secrets = mem::take(&mut self.changed_access_secrets);
        BuiltSnapshot { snapshot: self.current.clone(), listeners, changed_access_secrets, rebuild_at, awaits_dns }
    }
}

/// Rejects a resource whose content has another name than its envelope.
fn same_name(envelope: &str, content: &str) -> Result<(), XdsError> {
    if envelope == content {
        Ok(())
    } else {
        Err(XdsError::invalid("name", format!("is {content:?}, not {envelope:?}")))
    }
}
