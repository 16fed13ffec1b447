//! Compiles clusters and endpoints once for each group of equivalent proxies, and updates them incrementally.
//!
//! - A host is compiled once for all callers that have the same destination rules for it, unless those distinguish
//!   them.
//! - It is compiled again only if its resource, its rules, its workloads or something else that it was compiled from changed.
//! - The cost of the next view is proportional to the change. Without an earlier one, all hosts are compiled.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use resources::{Kind, Protocol, Stored, kinds::gateway_api::GATEWAY_LABEL};

use super::{
    Compiled, EncodedResource, Provenance, ResourceMap,
    cluster::{self, Destination},
    endpoint, named,
    resource::replaced,
    rollouts::RolloutVersion,
};
use crate::mesh::{
    Changes, Host, Mesh, OrderedMap, Read, ReadSet,
    destination_rules::{Caller, MergedRules},
    recording,
    rollouts::state_of_host,
};

/// All clusters and endpoints for equal callers.
#[derive(Debug)]
pub(super) struct View {
    pub(super) clusters: Arc<ResourceMap>,
    pub(super) endpoints: Arc<ResourceMap>,
    hosts: OrderedMap<String, Arc<CompiledHost>>,
    /// What hosts were compiled from, besides themselves. If it changes, all are checked.
    common: Arc<BTreeSet<Read>>,
    /// The generation that the view belongs to.
    changes: Arc<Changes>,
    /// Shared with the views of the same callers at other revisions.
    lineage: Arc<()>,
}

/// A compiled host, with the resources that it was compiled from.
#[derive(Debug)]
pub(super) struct CompiledHost {
    declared: Arc<Stored>,
    /// Other service entries may add to `declared`.
    merged: Vec<Arc<Host>>,
    /// The destination rules, and the `PeerAuthentication` policies.
    rules: [Vec<Arc<Stored>>; 3],
    workloads: Vec<Arc<Stored>>,
    /// The properties of a client that the rules depend on.
    caller: Caller,
    /// Everything else.
    provenance: Provenance,
    pub(super) clusters: Vec<Arc<EncodedResource>>,
    pub(super) endpoints: Vec<Arc<EncodedResource>>,
}

impl CompiledHost {
    /// Whether it was compiled from exactly these resources.
    fn is_of(&self, host: &Host, rules: &[Vec<Arc<Stored>>; 3]) -> bool {
        let same = |left: &[Arc<Stored>], right: &[Arc<Stored>]| {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| Arc::ptr_eq(left, right))
        };
        Arc::ptr_eq(&self.declared, &host.stored)
            && self.merged.iter().map(Arc::as_ptr).eq(host.merged.iter().map(Arc::as_ptr))
            && self.rules.iter().zip(rules).all(|(own, rules)| same(own, rules))
            && same(&self.workloads, &host.workloads)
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
    fn get(&self, host: &Host, rules: [Vec<Arc<Stored>>; 3], caller: Caller, inputs: &Compiled) -> Arc<CompiledHost> {
        let fits = |compiled: &Arc<CompiledHost>| {
            compiled.is_of(host, &rules) && compiled.caller == caller && compiled.provenance.is_current(&inputs.changes)
        };
        let known = self.0.lock().hosts.get(&host.name).and_then(|all| all.iter().filter_map(Weak::upgrade).find(fits));
        if let Some(compiled) = known {
            // A cache hit reads nothing, but the enclosing computation still depends on everything that the cached
            // result read.
            compiled.provenance.reads.record_read();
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

/// The host `name` as `caller` sees it, with what it was compiled from.
pub(super) fn host(caller: &Caller, name: &str, inputs: &Compiled) -> (Option<Arc<CompiledHost>>, ReadSet) {
    recording(|| {
        let Mesh { snapshot, registry, destination_rules, .. } = &inputs.mesh;
        let host = registry.find(name, &caller.namespace)?;
        let rules = destination_rules.effective(&host.name, host.namespace(), caller);
        // Reducing the client to what these rules depend on lets most hosts be compiled once for all proxies.
        let mut relevant = MergedRules(&rules).relevant(caller, &snapshot.mesh_config);
        let has_undeclared_port = || host.ports.iter().any(|port| port.protocol == Protocol::Unknown);
        relevant.is_gateway = caller.is_gateway && (caller.is_envoy || has_undeclared_port());
        relevant.is_envoy =
            caller.is_envoy && (caller.is_gateway || !super::remote::imports(snapshot, host).is_empty());
        // A Gateway may present a certificate of its own to a backend with TLS.
        let has_policy =
            || snapshot.attached_to_host(host).iter().any(|stored| stored.id().kind == Kind::BackendTlsPolicy);
        if let Some(gateway) = caller.labels.get(GATEWAY_LABEL).filter(|_| has_policy()) {
            relevant.namespace.clone_from(&caller.namespace);
            relevant.labels.insert(GATEWAY_LABEL.to_owned(), gateway.clone());
        }
        let [now, before] = inputs.peer_authentications.of(host.namespace());
        Some(inputs.host_cache.get(host, [rules, now, before], relevant, inputs))
    })
}

impl View {
    /// Compiles the view of `caller`. What did not change is taken from `earlier`.
    pub(super) fn new(caller: &Caller, inputs: &Compiled, earlier: Option<&Arc<Self>>) -> Self {
        let changed = earlier.and_then(|earlier| Some((earlier, earlier.changed_hosts(&inputs.changes)?)));
        if let Some((earlier, changed)) = changed {
            return earlier.next(caller, &changed, inputs);
        }
        let mut hosts = OrderedMap::default();
        let mut common = BTreeSet::new();
        for seen in inputs.registry.visible_to(&caller.namespace) {
            let (compiled, reads) = host(caller, &seen.name, inputs);
            add_common(&mut common, &seen.name, &reads);
            hosts.extend(compiled.map(|compiled| (seen.name.clone(), compiled)));
        }
        let clusters = hosts.values().flat_map(|host| host.clusters.iter().cloned());
        let endpoints = hosts.values().flat_map(|host| host.endpoints.iter().cloned());
        Self {
            clusters: named(clusters, earlier.map(|earlier| &earlier.clusters)),
            endpoints: named(endpoints, earlier.map(|earlier| &earlier.endpoints)),
            hosts,
            common: Arc::new(common),
            lineage: earlier.map(|earlier| earlier.lineage.clone()).unwrap_or_default(),
            changes: inputs.changes.clone(),
        }
    }

    /// Whether a proxy has this view, or one of its predecessors.
    pub(super) fn is_used(self: &Arc<Self>) -> bool {
        // The map of views holds one reference. A slow proxy may hold only a predecessor, which `lineage` reveals.
        Arc::strong_count(self) > 1 || Arc::strong_count(&self.lineage) > 1
    }

    /// The names of the hosts that may differ now. `None` if all may.
    fn changed_hosts(&self, history: &Changes) -> Option<BTreeSet<String>> {
        let changed = history.since(&self.changes)?;
        // A wildcard rule or a shared input can affect any host. Then all are visited, and the cache skips those whose
        // inputs are the same.
        let is_common = !changed.patterns.is_empty() || changed.parts.iter().any(|part| self.common.contains(part));
        let name = |part| if let Read::Host(name) | Read::Workloads(name) = part { Some(name) } else { None };
        (!is_common).then(|| changed.parts.into_iter().filter_map(name).collect())
    }

    /// The view after some hosts have changed.
    fn next(&self, caller: &Caller, changed: &BTreeSet<String>, inputs: &Compiled) -> Self {
        let mut hosts = self.hosts.clone();
        let mut common = self.common.clone();
        let mut clusters = Vec::new();
        let mut endpoints = Vec::new();
        for name in changed {
            let (now, reads) = host(caller, name, inputs);
            add_common(Arc::make_mut(&mut common), name, &reads);
            let before = hosts.get(name).cloned();
            let replace = |all: fn(&CompiledHost) -> &[Arc<EncodedResource>]| {
                let [before, now] = [&before, &now].map(|host| host.as_deref().map(all).unwrap_or_default());
                let removed = before.iter().filter(|old| now.iter().all(|new| new.name != old.name));
                let removed = removed.map(|old| (old.name.clone(), None));
                removed.chain(now.iter().map(|new| (new.name.clone(), Some(new.clone())))).collect::<Vec<_>>()
            };
            clusters.extend(replace(|host| &host.clusters));
            endpoints.extend(replace(|host| &host.endpoints));
            match now {
                Some(now) => hosts.insert(name.clone(), now),
                None => hosts.remove(name),
            }
        }
        Self {
            clusters: replaced(&self.clusters, clusters),
            endpoints: replaced(&self.endpoints, endpoints),
            hosts,
            common,
            lineage: self.lineage.clone(),
            changes: inputs.changes.clone(),
        }
    }
}

/// Adds what a host was compiled from, besides itself.
fn add_common(common: &mut BTreeSet<Read>, host: &str, reads: &ReadSet) {
    let is_own = |read: &&Read| matches!(read, Read::Host(name) | Read::Workloads(name) if name == host);
    for read in reads.iter().filter(|read| !is_own(read)) {
        if !common.contains(read) {
            common.insert(read.clone());
        }
    }
}

fn compile_host(host: &Host, rules: [Vec<Arc<Stored>>; 3], caller: Caller, inputs: &Compiled) -> CompiledHost {
    let ((clusters, endpoints), reads) = recording(|| compile(host, &rules, &caller, inputs));
    let declared = host.stored.clone();
    let workloads = host.workloads.clone();
    let provenance = Provenance::new(reads, &inputs.changes);
    CompiledHost { declared, merged: host.merged.clone(), rules, workloads, caller, provenance, clusters, endpoints }
}

/// The clusters and endpoints of a host.
fn compile(
    host: &Host,
    rules: &[Vec<Arc<Stored>>; 3],
    caller: &Caller,
    inputs: &Compiled,
) -> (Vec<Arc<EncodedResource>>, Vec<Arc<EncodedResource>>) {
    let Compiled { mesh: Mesh { snapshot, .. }, trust_domain, .. } = inputs;
    let [destination_rules, now, before] = rules;
    let peer_authentications = &[now.clone(), before.clone()];
    let merged = MergedRules(destination_rules);
    let rollout = state_of_host(snapshot, host);
    let mut parts = vec![(None, None)];
    parts.extend(merged.subsets().into_iter().map(|subset| (Some(subset), None)));
    parts.extend(rollout.iter().flat_map(RolloutVersion::both).map(|version| (None, Some(version))));
    let mut clusters = Vec::new();
    let mut endpoints = Vec::new();
    for port in &host.ports {
        for (subset, version) in parts.iter().copied() {
            let policy = merged.policy(port, subset);
            let destination = Destination {
                host,
                port,
                subset,
                version,
                policy,
                caller,
                peer_authentications,
                snapshot,
                trust_domain,
            };
            let cluster = cluster::outbound(&destination);
            clusters.push(EncodedResource::new(&cluster.name, &cluster, snapshot.revision));
            if cluster.eds_cluster_config.is_some() {
                endpoints.push(EncodedResource::new(
                    &cluster.name,
                    &endpoint::assignment(&destination),
                    snapshot.revision,
                ));
            }
        }
    }
    (clusters, endpoints)
}
