//! The accepted resources, and the configuration that they make up.
//!
//! - A snapshot is immutable. A request uses one snapshot from start to end.
//! - Make before break: a new route table waits for the endpoints of the clusters that it references, and the old table
//!   stays active meanwhile, with its clusters even if they were removed. So does a listener for its route tables and
//!   secrets.
//! - A tenant chooses how slow its DNS names are. So all such clusters share one short deadline, which further changes
//!   do not extend.
//! - As xDS demands, the control plane sends clusters before the routes that reference them, and removes them after
//!   these. So a cluster that has not arrived does not exist, and its requests get 503.
//! - That order holds only once a new stream has responded for all types. Until then, tables wait for all of their
//!   clusters, and none that they reference is removed.

mod joint_update;
mod on_demand;
mod resource_type;
mod revocation;
mod server_names;
mod service_index;
mod virtual_hosts;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use dns::DnsClusters;
use filters::{
    ApiClients,
    protobuf::{XdsError, unpack},
};
use proto::{envoy::config::endpoint::v3::ClusterLoadAssignment, google::protobuf::Any};
use tokio::sync::Notify;
use types::names::{ClusterName, ROOTS_SECRET};
use xds::{ClusterConfig, Discovery, EndpointConfig, ListenerConfig, RouteTable, Secret, SecretContent, endpoints};

use self::{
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
    virtual_hosts::WILDCARD,
};

/// How long the routes of all namespaces wait for the first lookup of tenants' names.
const TENANT_LOOKUP_TIME: Duration = Duration::from_secs(2);

/// What connections and requests use.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) clusters: foldhash::HashMap<Arc<str>, Arc<Cluster>>,
    pub(crate) routes: foldhash::HashMap<Arc<str>, Arc<RouteTable>>,
    pub(crate) secrets: HashMap<Arc<str>, SecretContent>,
    /// Those of the secrets that hold API clients.
    pub(crate) api_clients: ApiClients,
    /// Grows when a route table changes or a cluster is removed, but not for endpoints. Open connections are checked
    /// again then.
    pub(crate) routing_version: u64,
    /// The route tables whose newest version is not active yet.
    warming_tables: Vec<Arc<str>>,
    retired_tables: Option<Arc<RetiredTables>>,
    /// `None` without on-demand xDS: the proxy has all hosts that it can call.
    loaded: Option<LoadedHosts>,
    services: OnceLock<ServiceIndex>,
}

impl Snapshot {
    /// Its hosts and instances. The first call builds the index.
    pub(crate) fn services(&self) -> &ServiceIndex {
        self.services.get_or_init(|| ServiceIndex::new(self.clusters.values()))
    }
}

/// Accepted resources of one type by name, and until when each may be warming.
type Accepted<T> = BTreeMap<Arc<str>, (Arc<T>, Instant)>;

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
    endpoints: BTreeMap<Arc<str>, Arc<Vec<EndpointConfig>>>,
    routes: Accepted<RouteTable>,
    virtual_hosts: VirtualHosts,
    listeners: Accepted<ListenerConfig>,
    listener_parts: ListenerParts,
    secrets: HashMap<Arc<str>, SecretContent>,
    pub(crate) hosts: SubscribedHosts,
    /// The type URLs for which a new stream has yet to respond, or has announced a response.
    pub(crate) awaited_types: HashSet<&'static str>,
    /// The deadline of the tenants' clusters that wait for DNS.
    tenant_deadline: Option<Instant>,
    /// Until when the listeners and the route tables may wait for each other.
    joint_update: Option<Instant>,
    /// The last snapshot and its listeners.
    current: Arc<Snapshot>,
    current_listeners: BTreeMap<Arc<str>, Arc<ListenerConfig>>,
}

/// A snapshot and the listeners that belong to it.
pub(crate) struct BuiltSnapshot {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) listeners: Vec<Arc<ListenerConfig>>,
    /// When the next warming timeout expires. Build again then.
    pub(crate) rebuild_at: Option<Instant>,
    /// Whether routes or listeners are warming while a new cluster waits for its first DNS lookup.
    pub(crate) awaits_dns: bool,
}

impl SnapshotBuilder {
    pub(crate) fn new(cluster_builder: ClusterBuilder, dns_clusters: DnsClusters, warming: Duration) -> Self {
        Self {
            cluster_builder,
            dns_clusters,
            warming,
            clusters: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            routes: BTreeMap::new(),
            virtual_hosts: VirtualHosts::default(),
            listeners: BTreeMap::new(),
            listener_parts: ListenerParts::default(),
            secrets: HashMap::new(),
            hosts: SubscribedHosts::default(),
            awaited_types: HashSet::new(),
            tenant_deadline: None,
            joint_update: None,
            current: Arc::default(),
            current_listeners: BTreeMap::new(),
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

    fn accept_cluster(&mut self, name: &str, any: &Any, now: Instant) -> Result<(), ResourceError> {
        let config = ClusterConfig::compile(unpack(any)?)?;
        same_name(name, &config.name)?;
        let deadline = if config.address_limits.is_some() {
            *self.tenant_deadline.get_or_insert(now + self.warming.min(TENANT_LOOKUP_TIME))
        } else {
            now + self.warming
        };
        self.clusters.insert(config.name.clone(), (Arc::new(config), deadline));
        Ok(())
    }

    /// The inbound ports of the workload that no Service uses.
    pub(crate) fn unselected_ports(&self) -> impl Iterator<Item = u16> {
        self.clusters.values().filter_map(|(config, _)| config.unselected_port())
    }

    fn accept_endpoints(&mut self, name: &str, any: &Any, _now: Instant) -> Result<(), ResourceError> {
        let wire: ClusterLoadAssignment = unpack(any)?;
        same_name(name, &wire.cluster_name)?;
        self.endpoints.insert(name.into(), Arc::new(endpoints(wire)?));
        Ok(())
    }

    fn accept_routes(&mut self, name: &str, any: &Any, now: Instant) -> Result<(), ResourceError> {
        if RouteTable::uses_vhds(any) {
            same_name(name, &RouteTable::of_parts(&any.value, &[], None)?.name)?;
            self.virtual_hosts.insert_table(name, any.value.clone());
            return Ok(());
        }
        let earlier = self.routes.get(name).map(|(table, _)| &**table);
        let mut table = RouteTable::decode(any, earlier)?;
        same_name(name, &table.name)?;
        self.virtual_hosts.remove_table(name);
        let rejected = std::mem::take(&mut table.rejected);
        // By this, the hosts of an earlier run are subscribed to again.
        if let Some(host) = host_of_table(name) {
            self.hosts.add(host);
        }
        self.routes.insert(table.name.clone(), (Arc::new(table), now + self.warming));
        if rejected.is_empty() { Ok(()) } else { Err(ResourceError::Partial(rejected)) }
    }

    fn accept_secret(&mut self, name: &str, any: &Any, _now: Instant) -> Result<(), ResourceError> {
        let secret = Secret::compile(unpack(any)?)?;
        same_name(name, &secret.name)?;
        self.secrets.insert(secret.name, secret.content);
        Ok(())
    }

    /// The load assignments that accepted clusters refer to.
    fn endpoint_names(&self) -> HashSet<Arc<str>> {
        let name = |config: &ClusterConfig| match &config.discovery {
            Discovery::Eds(name) => Some(name.clone()),
            Discovery::Static(_) | Discovery::Dns(_) | Discovery::DynamicForwardProxy(_) => None,
        };
        self.clusters.values().filter_map(|(config, _)| name(config)).collect()
    }

    /// The route tables that accepted listeners refer to, and those of the hosts that the workload calls.
    fn route_names(&self) -> HashSet<Arc<str>> {
        self.listeners.values().flat_map(|(config, _)| config.route_names()).chain(self.hosts.tables()).collect()
    }

    /// Unsubscribes from hosts whose routes have not arrived.
    pub(crate) fn unsubscribe_unresolved_hosts(&mut self) {
        self.hosts.retain(|table| self.routes.contains_key(table));
    }

    /// The mesh's trust bundle, its external CAs, and the secrets that accepted listeners and clusters refer to.
    fn secret_names(&self) -> HashSet<Arc<str>> {
        let referred = self.listeners.values().flat_map(|(config, _)| config.secret_names());
        let of_clusters = self.clusters.values().flat_map(|(config, _)| config.secret_names().cloned());
        referred.chain(of_clusters).chain([ROOTS_SECRET.into(), xds::EXTERNAL_CAS_SECRET.into()]).collect()
    }

    /// Notified when DNS has resolved other endpoints. Build again then.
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
        for (name, (config, _)) in &self.clusters {
            if let Discovery::Dns(dns) = &config.discovery {
                self.dns_clusters.resolve(name, dns);
            }
        }
        self.cluster_builder.certificates.replace(&self.secrets);
        let inbound = self.clusters.values().map(|(config, _)| config).filter(|config| config.is_inbound());
        let sources = ClusterSources {
            own_hosts: inbound.flat_map(|config| &config.hosts).map(String::as_str).collect(),
            builder: &self.cluster_builder,
            endpoints: &self.endpoints,
            dns_clusters: &self.dns_clusters,
        };
        let mut clusters = build_clusters(&sources, &self.clusters, &self.current, &mut may_wait);
        self.tenant_deadline.take_if(|deadline| *deadline <= now || clusters.len() == self.clusters.len());
        let is_resuming = !self.awaited_types.is_empty();
        let is_awaited = |name: &Arc<str>| {
            let exists = clusters.contains_key(name) || self.current.clusters.contains_key(name);
            !exists && (is_resuming || self.clusters.contains_key(name))
        };
        let is_warm = |table: &RouteTable| !table.clusters.iter().any(is_awaited);
        let mut routes: foldhash::HashMap<_, _> =
            choose(&self.routes, is_warm, |name| self.current.routes.get(name), &mut may_wait);
        let uses_dns = |config: &ClusterConfig| matches!(config.discovery, Discovery::Dns(_));
        let resolving =
            self.clusters.iter().filter(|(name, (config, _))| uses_dns(config) && !clusters.contains_key(*name));
        let resolving: Vec<_> = resolving.map(|(name, _)| name.clone()).collect();
        let needs_dns = |listener: &ListenerConfig| {
            !resolving.is_empty() && listener.clusters().any(|name| resolving.contains(&name))
        };
        let complete = |listener: &ListenerConfig| {
            listener.route_names().iter().all(|name| routes.contains_key(name))
                && listener.secret_names().iter().all(|name| self.secrets.contains_key(name))
                && !needs_dns(listener)
        };
        let mut listeners: BTreeMap<_, _> =
            choose(&self.listeners, complete, |name| self.current_listeners.get(name), &mut may_wait);
        let mut retired_tables = self.current.retired_tables.clone().filter(|retired| now < retired.until);
        if let Some(deadline) = self.joint_update {
            let is_ready = !is_resuming
                && are_all_accepted(&self.routes, &routes)
                && are_all_accepted(&self.listeners, &listeners);
            if !is_ready && may_wait(deadline) {
                (routes, listeners) = (self.current.routes.clone(), self.current_listeners.clone());
            } else {
                let replaced =
                    self.current_listeners.values().filter(|old| !listeners.values().any(|new| Arc::ptr_eq(old, new)));
                retired_tables = Some(Arc::new(RetiredTables::new(replaced, &self.current, now)));
                self.joint_update = None;
            }
        }
        // A removed cluster stays for an old route table or listener, which stays active until its replacement has
        // warmed.
        let old_routes = routes.iter().filter(|(name, table)| is_resuming || !is_accepted(&self.routes, name, table));
        let old_listeners =
            listeners.iter().filter(|(name, listener)| is_resuming || !is_accepted(&self.listeners, name, listener));
        let named = old_routes.flat_map(|(_, table)| table.clusters.iter().cloned());
        for name in named.chain(old_listeners.flat_map(|(_, listener)| listener.clusters())) {
            if let (false, Some(old)) = (clusters.contains_key(&name), self.current.clusters.get(&name)) {
                clusters.insert(name, sources.cluster(&old.config, Some(old)).unwrap_or_else(|| old.clone()));
            }
        }
        self.dns_clusters.retain(|name| {
            let accepted = self.clusters.get(name).is_some_and(|(config, _)| uses_dns(config));
            accepted || clusters.get(name).is_some_and(|cluster| uses_dns(&cluster.config))
        });
        let loaded = self.hosts.loaded(&routes);
        let is_active = |name: &str| routes.get(name).is_some_and(|table| is_accepted(&self.routes, name, table));
        let warming_tables = self.routes.keys().filter(|name| !is_active(name)).cloned().collect();
        let api_clients =
            |(name, secret): (&Arc<str>, &SecretContent)| Some((name.clone(), secret.api_clients()?.clone()));
        self.current = Arc::new(Snapshot {
            routing_version: self.current.next_routing_version(&routes, &clusters),
            warming_tables,
            retired_tables,
            clusters,
            routes,
            loaded,
            secrets: self.secrets.clone(),
            api_clients: self.secrets.iter().filter_map(api_clients).collect(),
            services: OnceLock::new(),
        });
        let awaits_dns = (!resolving.is_empty() && !self.current.warming_tables.is_empty())
            || self.listeners.values().any(|(listener, _)| needs_dns(listener));
        self.current_listeners = listeners;
        let listeners = self.current_listeners.values().cloned().collect();
        BuiltSnapshot { snapshot: self.current.clone(), listeners, rebuild_at, awaits_dns }
    }
}

/// Whether `resource` is the newest one with this name.
fn is_accepted<T>(accepted: &Accepted<T>, name: &str, resource: &Arc<T>) -> bool {
    accepted.get(name).is_some_and(|(newest, _)| Arc::ptr_eq(newest, resource))
}

/// Whether no accepted resource is still warming.
fn are_all_accepted<'a, T: 'a>(
    accepted: &Accepted<T>,
    chosen: impl IntoIterator<Item = (&'a Arc<str>, &'a Arc<T>)>,
) -> bool {
    chosen.into_iter().filter(|(name, resource)| is_accepted(accepted, name, resource)).count() == accepted.len()
}

/// Rejects a resource whose content has another name than its envelope.
fn same_name(envelope: &str, content: &str) -> Result<(), XdsError> {
    if envelope == content {
        Ok(())
    } else {
        Err(XdsError::invalid("name", format!("is {content:?}, not {envelope:?}")))
    }
}

/// What clusters are built from.
struct ClusterSources<'a> {
    builder: &'a ClusterBuilder,
    endpoints: &'a BTreeMap<Arc<str>, Arc<Vec<EndpointConfig>>>,
    dns_clusters: &'a DnsClusters,
    /// The hosts that select the proxy's own workload.
    own_hosts: HashSet<&'a str>,
}

impl ClusterSources<'_> {
    /// The cluster of this configuration; `None` while its endpoints or its secrets are not known.
    fn cluster(&self, config: &Arc<ClusterConfig>, old: Option<&Arc<Cluster>>) -> Option<Arc<Cluster>> {
        if config.secret_names().any(|name| !self.builder.certificates.contains(name)) {
            return None;
        }
        let endpoints = match &config.discovery {
            Discovery::Static(endpoints) => Some(endpoints.clone()),
            Discovery::Eds(service) => self.endpoints.get(service).cloned(),
            Discovery::Dns(dns) => self.dns_clusters.endpoints(&config.name, dns),
            // Each host gets a cluster of its own.
            Discovery::DynamicForwardProxy(_) => Some(Arc::default()),
        };
        let is_own = || {
            ClusterName::parse(&config.name)
                .and_then(ClusterName::host)
                .is_some_and(|host| self.own_hosts.contains(host))
        };
        endpoints.map(|endpoints| self.builder.cluster_of_host(config, &endpoints, old, is_own))
    }
}

fn build_clusters(
    sources: &ClusterSources<'_>,
    accepted: &Accepted<ClusterConfig>,
    current: &Snapshot,
    may_wait: &mut impl FnMut(Instant) -> bool,
) -> foldhash::HashMap<Arc<str>, Arc<Cluster>> {
    let mut clusters = foldhash::HashMap::default();
    for (name, (config, deadline)) in accepted {
        let old = current.clusters.get(name);
        let cluster = match (sources.cluster(config, old), old) {
            (Some(cluster), _) => Some(cluster),
            (None, old) if may_wait(*deadline) => old.cloned(),
            (None, old) => Some(sources.builder.cluster(config, &Arc::default(), old)),
        };
        if let Some(cluster) = cluster {
            clusters.insert(name.clone(), cluster);
        }
    }
    clusters
}

/// For each name the accepted resource, or the `current` one while the accepted one is warming.
fn choose<'a, T: 'a, Chosen: FromIterator<(Arc<str>, Arc<T>)>>(
    accepted: &'a Accepted<T>,
    is_ready: impl Fn(&T) -> bool,
    current: impl Fn(&str) -> Option<&'a Arc<T>>,
    may_wait: &mut impl FnMut(Instant) -> bool,
) -> Chosen {
    let chosen = accepted.iter().filter_map(|(name, (resource, deadline))| {
        let chosen = if is_ready(resource) || !may_wait(*deadline) { resource } else { current(name)? };
        Some((name.clone(), chosen.clone()))
    });
    chosen.collect()
}
