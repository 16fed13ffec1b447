//! Compiles clusters and endpoints once for each group of equivalent proxies, and updates them incrementally.
//!
//! - A host is compiled once for all callers that have the same destination rules for it, unless those distinguish
//!   them.
//! - It is compiled again only if its resource, its rules, its workloads or something else that it was compiled from
//!   changed.
//! - The cost of the next view is proportional to the change. Without an earlier one, all selected hosts are visited.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::{Arc, Weak},
};

use model::Feature;
use parking_lot::Mutex;
use resources::{
    Kind, Protocol, StoredResource,
    kinds::{gateway_api::GATEWAY_LABEL, ingress::CLASS_LABEL},
};

use super::{
    CompiledMesh, Dependencies,
    selection::{HostSelection, host_of},
};
use crate::{
    confine::confine_host,
    encode::{
        clusters,
        endpoints::{self, ClusterTarget, remote::imports, versions::RolloutVersion},
        resource::{EncodedResource, ResourceMap, replaced},
    },
    mesh::{
        Changes, Host, Mesh, OrderedMap, Read, ReadSet, TenantAddresses,
        destination_rules::{Caller, MergedRules},
        ingress::apply_backend_settings,
        named_instances, recording,
        rollouts::state_of_host,
        store_service,
    },
    proxy::Proxy,
};

/// The clusters and endpoints of the selected hosts, for equal callers.
#[derive(Debug)]
pub(super) struct ClusterView {
    pub(super) selection: Arc<HostSelection>,
    pub(super) clusters: Arc<ResourceMap>,
    pub(super) endpoints: Arc<ResourceMap>,
    hosts: OrderedMap<Arc<str>, Arc<CompiledHost>>,
    /// The selected hosts, and their workloads.
    pub(super) selected: Dependencies,
    /// The dependencies of the hosts besides their own resources and workloads. If these change, all hosts are checked.
    pub(super) common: Dependencies,
}

/// A compiled host, with the resources that it was compiled from.
#[derive(Debug)]
pub(super) struct CompiledHost {
    name: Arc<str>,
    declared: Arc<StoredResource>,
    /// The numbers of the host's ports. They can change without its resource, because Ingresses add ports to an
    /// `ExternalName`.
    ports: Vec<u16>,
    /// The declarations of all service entries that are merged into the host.
    merged: Vec<Arc<Host>>,
    /// The destination rules, and the `PeerAuthentication` policies.
    rules: [Vec<Arc<StoredResource>>; 3],
    workloads: Vec<Arc<StoredResource>>,
    /// The properties of a client that the rules depend on.
    caller: Caller,
    /// Everything else that the host was compiled from.
    dependencies: Dependencies,
    pub(super) clusters: Vec<Arc<EncodedResource>>,
    pub(super) endpoints: Vec<Arc<EncodedResource>>,
}

impl CompiledHost {
    /// Whether it was compiled from exactly these resources.
    fn is_of(&self, host: &Host, rules: &[Vec<Arc<StoredResource>>; 3]) -> bool {
        let same = |left: &[Arc<StoredResource>], right: &[Arc<StoredResource>]| {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| Arc::ptr_eq(left, right))
        };
        Arc::ptr_eq(&self.declared, &host.stored)
            && self.ports.iter().eq(host.ports.iter().map(|port| &port.number))
            && self.merged.iter().map(Arc::as_ptr).eq(host.merged.iter().map(Arc::as_ptr))
            && self.rules.iter().zip(rules).all(|(own, rules)| same(own, rules))
            && self.workloads.iter().map(Arc::as_ptr).eq(host.workloads.iter().chain(&host.listed).map(Arc::as_ptr))
    }
}

/// The compiled hosts that are in use, by name. A host has several entries if namespaces have different rules for it.
#[derive(Debug, Default)]
pub(super) struct HostCache(Mutex<CachedHosts>);

#[derive(Debug, Default)]
struct CachedHosts {
    hosts: HashMap<String, Vec<Weak<CompiledHost>>>,
    /// With more names than this, unused ones are evicted.
    names_max: usize,
}

impl HostCache {
    fn get(
        &self,
        host: &Host,
        rules: [Vec<Arc<StoredResource>>; 3],
        caller: Caller,
        inputs: &CompiledMesh,
    ) -> Arc<CompiledHost> {
        let is_valid = |compiled: &Arc<CompiledHost>| {
            compiled.is_of(host, &rules)
                && compiled.caller == caller
                && compiled.dependencies.is_current(&inputs.changes)
        };
        let known =
            self.0.lock().hosts.get(&host.name).and_then(|all| all.iter().filter_map(Weak::upgrade).find(is_valid));
        if let Some(compiled) = known {
            // A cache hit reads nothing, but the enclosing computation still depends on everything that the cached
            // result read.
            compiled.dependencies.reads.record_read();
            return compiled;
        }
        let compiled = Arc::new(compile_host(host, rules, caller, inputs));
        let mut known = self.0.lock();
        let same_name = known.hosts.entry(host.name.clone()).or_default();
        same_name.retain(|compiled| compiled.strong_count() > 0);
        same_name.push(Arc::downgrade(&compiled));
        known.evict_unused();
        compiled
    }
}

impl CachedHosts {
    fn evict_unused(&mut self) {
        if self.hosts.len() > self.names_max {
            self.hosts.retain(|_, compiled| compiled.iter().any(|compiled| compiled.strong_count() > 0));
            // Doubling the threshold keeps the cost of sweeping constant for each insertion.
            self.names_max = 2 * self.hosts.len() + 100;
        }
    }
}

/// The host `name` as `caller` sees it.
pub(super) fn host(caller: &Caller, name: &str, inputs: &CompiledMesh) -> Option<Arc<CompiledHost>> {
    let Mesh { snapshot, registry, destination_rules, .. } = &inputs.mesh;
    let host = registry.find(name, &caller.namespace)?;
    let mut rules = destination_rules.effective(&host.name, host.namespace(), caller);
    let is_permitted = confine_host(inputs, host, &mut rules, &caller.namespace);
    // Reducing the client to what these rules depend on lets most hosts be compiled once for all proxies.
    let mut relevant = MergedRules(&rules).relevant(host, caller, &snapshot.mesh_config);
    if let Some(group) = &caller.replica_group
        && MergedRules(&rules).is_zone_aware(&snapshot.mesh_config)
    {
        relevant.replica_zones = inputs.replicas.zones(group);
    }
    let has_undeclared_port = || host.ports.iter().any(|port| port.protocol == Protocol::Unknown);
    let needs_own_pools = caller.is_gateway && !caller.client.has(Feature::StreamIsolation);
    relevant.is_gateway = needs_own_pools || (caller.is_gateway && has_undeclared_port());
    let has_instances = || !imports(snapshot, host).is_empty() || !named_instances(snapshot, host).is_empty();
    relevant.has_address_limits = host.has_address_limits(&caller.namespace, caller.is_gateway);
    if needs_own_pools || relevant.has_address_limits || !caller.client.has(Feature::Instances) && has_instances() {
        relevant.client = caller.client;
    }
    relevant.is_refused = !is_permitted;
    // A Gateway may present a certificate of its own to a backend with TLS.
    let has_policy = || snapshot.attached_to_host(host).iter().any(|stored| stored.id().kind == Kind::BackendTlsPolicy);
    if let Some(gateway) = caller.labels.get(GATEWAY_LABEL).filter(|_| has_policy()) {
        relevant.namespace.clone_from(&caller.namespace);
        relevant.labels.insert(GATEWAY_LABEL.to_owned(), gateway.clone());
    }
    // The annotations of an Ingress configure the connections to its backends.
    let is_backend = || snapshot.ingresses_to(host).next().is_some();
    if let Some(class) = caller.labels.get(CLASS_LABEL).filter(|_| caller.is_gateway && is_backend()) {
        relevant.labels.insert(CLASS_LABEL.to_owned(), class.clone());
    }
    let [now, before] = inputs.peer_authentications.of(host.namespace());
    Some(inputs.caches.hosts.get(host, [rules, now, before], relevant, inputs))
}

impl CompiledMesh {
    /// The clusters and endpoints of the selected hosts for `proxy`. `last` is the view of the proxy's last
    /// configuration.
    pub(super) fn view(
        &self,
        proxy: &Proxy,
        selection: &Arc<HostSelection>,
        last: Option<&Arc<ClusterView>>,
    ) -> Arc<ClusterView> {
        let is_current = |view: &ClusterView| {
            view.selection == *selection
                && view.selected.is_current(&self.changes)
                && view.common.is_current(&self.changes)
        };
        let key = || (self.caller(proxy), BuildHasherDefault::<DefaultHasher>::new().hash_one(selection));
        let view = self
            .caches
            .views
            .update(last, key, is_current, |(caller, _), last| ClusterView::new(caller, selection, self, last));
        if **selection == HostSelection::All {
            *self.caches.view_of_all_hosts.lock() = Arc::downgrade(&view);
        }
        view
    }
}

impl ClusterView {
    /// Compiles the view of `caller`. What did not change is taken from `earlier`.
    fn new(caller: &Caller, selection: &Arc<HostSelection>, inputs: &CompiledMesh, earlier: Option<&Self>) -> Self {
        let changes = &inputs.changes;
        // The views of all hosts hardly differ between namespaces. So a new one starts from the maps of another, checks
        // each host, and shares the memory of those that are equal.
        let other = (**selection == HostSelection::All).then(|| inputs.caches.view_of_all_hosts.lock().upgrade());
        let base = earlier.or(other.as_ref().and_then(Option::as_deref));
        let mut hosts = base.map_or_default(|base| base.hosts.clone());
        let incremental = earlier
            .and_then(|earlier| Some((earlier.changed_hosts(selection, changes)?, earlier.common.reads.clone())));
        let (names, mut common) = incremental.unwrap_or_else(|| {
            // All hosts are visited, but the cache still skips compiling those whose inputs are unchanged.
            let selected = selection.hosts(inputs, &caller.namespace).into_iter().map(|host| host.name.clone());
            (selected.chain(hosts.keys().map(ToString::to_string)).collect(), ReadSet::default())
        });
        let mut clusters = BTreeMap::new();
        let mut endpoints = BTreeMap::new();
        let mut new_reads = BTreeSet::new();
        for name in &names {
            let (now, reads) = recording(|| selection.contains(name).then(|| host(caller, name, inputs)).flatten());
            let is_own = |read: &Read| host_of(read) == Some(name);
            new_reads.extend(reads.listed().filter(|read| !is_own(read) && !common.contains(read)).cloned());
            let versions = [hosts.get(name.as_str()), now.as_ref()];
            if versions[0].map(Arc::as_ptr) == versions[1].map(Arc::as_ptr) {
                continue;
            }
            note_changes(&mut clusters, versions.map(|host| host.map_or(&[][..], |host| &host.clusters)));
            note_changes(&mut endpoints, versions.map(|host| host.map_or(&[][..], |host| &host.endpoints)));
            if let Some(now) = now {
                hosts.insert(now.name.clone(), now);
            } else {
                hosts.remove(name.as_str());
            }
        }
        if !new_reads.is_empty() {
            new_reads.extend(common.listed().cloned());
            common = new_reads.into();
        }
        let same_selection = earlier.filter(|earlier| earlier.selection == *selection);
        let selected = same_selection.map_or_else(|| selection.reads(), |earlier| earlier.selected.reads.clone());
        Self {
            selection: selection.clone(),
            clusters: replaced(&base.map_or_default(|base| base.clusters.clone()), clusters),
            endpoints: replaced(&base.map_or_default(|base| base.endpoints.clone()), endpoints),
            hosts,
            selected: Dependencies::new(selected, changes),
            common: Dependencies::new(common, changes),
        }
    }

    /// The names of the hosts that may differ in the next view. `None` if all may.
    fn changed_hosts(&self, selection: &HostSelection, changes: &Changes) -> Option<BTreeSet<String>> {
        if !self.common.is_current(changes) {
            return None;
        }
        let mut names = BTreeSet::from_iter(self.selection.differences(selection)?);
        let Dependencies { reads, at, .. } = &self.selected;
        if *selection == HostSelection::All || reads.has_indexed() {
            // A changed wildcard can affect any host, so all hosts count as changed.
            let since = changes.since(*at).filter(|since| since.patterns.is_empty())?;
            names.extend(since.parts.iter().filter_map(host_of).filter(|name| selection.contains(name)).cloned());
        } else {
            names.extend(reads.listed().filter(|read| changes.last(read) > *at).filter_map(host_of).cloned());
        }
        Some(names)
    }
}

/// Adds to `changes` that the resources of a host are replaced, unless their content is the same. A change of a
/// workload leaves the clusters of its host as they are.
fn note_changes(
    changes: &mut BTreeMap<Arc<str>, Option<Arc<EncodedResource>>>,
    [before, now]: [&[Arc<EncodedResource>]; 2],
) {
    // The bytes are compared, because `before` may belong to another namespace. The content hash is not keyed, so a
    // tenant could make two hashes collide.
    let is_same =
        |(old, new): (&Arc<EncodedResource>, &Arc<EncodedResource>)| Arc::ptr_eq(old, new) || old.body == new.body;
    if before.len() != now.len() || !before.iter().zip(now).all(is_same) {
        changes.extend(before.iter().map(|old| (old.name.clone(), None)));
        changes.extend(now.iter().map(|new| (new.name.clone(), Some(new.clone()))));
    }
}

fn compile_host(
    host: &Host,
    rules: [Vec<Arc<StoredResource>>; 3],
    caller: Caller,
    inputs: &CompiledMesh,
) -> CompiledHost {
    let ((clusters, endpoints), reads) = recording(|| compile(host, &rules, &caller, inputs));
    let declared = host.stored.clone();
    let workloads = [&host.workloads[..], &host.listed].concat();
    let dependencies = Dependencies::new(reads, &inputs.changes);
    CompiledHost {
        name: host.name.as_str().into(),
        declared,
        ports: host.ports.iter().map(|port| port.number).collect(),
        merged: host.merged.clone(),
        rules,
        workloads,
        caller,
        dependencies,
        clusters,
        endpoints,
    }
}

/// The clusters and endpoints of a host.
fn compile(
    host: &Host,
    rules: &[Vec<Arc<StoredResource>>; 3],
    caller: &Caller,
    inputs: &CompiledMesh,
) -> (Vec<Arc<EncodedResource>>, Vec<Arc<EncodedResource>>) {
    let (snapshot, trust_domain) = (&inputs.snapshot, inputs.trust_domain());
    let store = host.is_store().then(|| store_service::with_resolution(host));
    let host = store.as_ref().unwrap_or(host);
    let [destination_rules, now, before] = rules;
    let peer_authentications = &[now.clone(), before.clone()];
    let merged = MergedRules(destination_rules);
    let rollout = state_of_host(snapshot, host);
    let tenant_addresses = caller.has_address_limits.then(|| TenantAddresses::new(&inputs.mesh, host));
    let mut parts = vec![(None, None)];
    parts.extend(merged.subsets().into_iter().map(|subset| (Some(subset), None)));
    parts.extend(rollout.iter().flat_map(RolloutVersion::both).map(|version| (None, Some(version))));
    let mut clusters = Vec::new();
    let mut endpoints = Vec::new();
    for port in &host.ports {
        for (subset, version) in parts.iter().copied() {
            let mut policy = merged.policy(host, port, subset);
            let port = &mut port.clone();
            if host.is_store() {
                policy = store_service::policy(trust_domain);
            } else {
                apply_backend_settings(snapshot, caller, host, port, &mut policy);
            }
            let destination = ClusterTarget {
                host,
                port,
                subset,
                version,
                policy,
                caller,
                tenant_addresses: tenant_addresses.as_ref(),
                peer_authentications,
                snapshot,
                trust_domain,
            };
            let cluster = clusters::outbound(&destination);
            clusters.push(EncodedResource::new(&cluster.name, &cluster, snapshot.revision));
            if cluster.eds_cluster_config.is_some() {
                let mut assignment = endpoints::assignment(&destination);
                endpoints::add_terminating(&mut assignment, &destination);
                endpoints.push(EncodedResource::new(&cluster.name, &assignment, snapshot.revision));
            }
        }
    }
    (clusters, endpoints)
}
