//! The service registry: the hosts of the mesh with their ports and workloads.
//!
//! - A change of the configuration replaces the hosts that it affects. All others are shared with the earlier service
//!   registry.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use resources::{
    Id, Kind, StoredResource,
    kinds::{gateway_api::ReferenceGrant, ingress::Ingress, service::Service, workload_entry::WorkloadEntry},
};

use super::{
    ChangedResource, Changes, ClustersetService, OrderedMap, Read, Snapshot,
    cluster_addresses::ClusterAddresses,
    endpoints,
    endpoints::with_all_labels,
    host::{EndpointSource, Host},
    hosts::{declared_hosts, external_name_ports, merge_entries, service_host_name},
    namespace_trust::is_by_tenant,
    ownership::claiming_names,
    record_read,
};

/// All hosts of a snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceRegistry {
    /// By name. Several namespaces may declare the same host. A Service or an import comes first, then the oldest
    /// service entry.
    hosts: OrderedMap<String, Vec<Arc<Host>>>,
    /// The names of the hosts that select workloads.
    selecting: OrderedMap<SelectorKey, ()>,
    /// The `ReferenceGrant`s. They decide where the alias of a tenant may lead.
    grants: OrderedMap<Id, Arc<StoredResource>>,
}

/// A host that selects workloads, by the first label of its selector.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct SelectorKey {
    namespace: String,
    label: String,
    value: String,
    host: String,
    /// The kind and name of the resource that declares the host. Several service entries may.
    resource: Option<(Kind, String)>,
}

impl SelectorKey {
    /// `None` if the host selects no workloads. An empty selector selects none, as in Kubernetes.
    fn of(host: &Host) -> Option<Self> {
        let EndpointSource::Selector(selector) = &host.source else { return None };
        let (label, value) = selector.first_key_value()?;
        let namespace = host.namespace().to_owned();
        let resource = Some((host.stored.id().kind, host.stored.id().name.clone()));
        let host = host.name.clone();
        Some(Self { namespace, label: label.clone(), value: value.clone(), host, resource })
    }
}

impl ServiceRegistry {
    /// Indexes the hosts of a snapshot.
    #[cfg(test)]
    pub(crate) fn new(snapshot: &Snapshot) -> Self {
        let empty = Snapshot::empty(snapshot.revision);
        let mut registry = Self::default();
        registry.update(snapshot, &snapshot.differences(&empty), &ClusterAddresses::default());
        registry
    }

    /// Applies a change of the configuration to `snapshot`.
    pub(super) fn update(&mut self, snapshot: &Snapshot, changed: &[ChangedResource], addresses: &ClusterAddresses) {
        let mut added = HashSet::new();
        for change in changed {
            let removed = change.before.iter().flat_map(declared_hosts);
            removed.for_each(|host| self.remove(&host));
            for host in change.after.iter().flat_map(declared_hosts) {
                added.extend(SelectorKey::of(&host));
                // A clusterset host has the endpoints of its local Service, and so it has that author.
                let local = host.is_clusterset().then(|| Id { kind: Kind::Service, ..change.key.clone() });
                let declared = local.and_then(|id| snapshot.get(&id)).unwrap_or(&host.stored);
                self.add(Host { is_by_tenant: is_by_tenant(snapshot, declared), ..host });
            }
            if change.key.kind == Kind::ReferenceGrant {
                self.grants.remove(&change.key);
                self.grants.extend(change.after.clone().map(|grant| (change.key.clone(), grant)));
            }
        }
        self.select_workloads(snapshot, &added);
        self.update_workloads(changed, &added);
        self.list_workloads(snapshot, changed, addresses);
        self.add_ingress_ports(snapshot, changed);
    }

    /// Updates the ports of each `ExternalName` that has changed, or whose Ingresses have changed.
    fn add_ingress_ports(&mut self, snapshot: &Snapshot, changed: &[ChangedResource]) {
        let mut affected = HashSet::new();
        for stored in changed.iter().flat_map(|change| change.before.iter().chain(&change.after)) {
            if let Some(ingress) = stored.spec::<Ingress>() {
                let services = ingress.backends().filter_map(|(_, backend)| backend.service.as_ref());
                affected.extend(services.map(|service| stored.domain.fqdn(&service.name, &stored.id().namespace)));
            } else if stored.spec::<Service>().is_some_and(|service| service.external_name().is_some()) {
                affected.insert(service_host_name(stored.id(), &stored.domain));
            }
        }
        for name in affected {
            let alias = self.hosts.get(&name).into_iter().flatten().find(|host| host.external_name().is_some());
            let Some(alias) = alias.cloned() else { continue };
            let ports = external_name_ports(snapshot, &alias);
            if ports != alias.ports {
                self.remove(&alias);
                self.add(Host { ports, ..Host::clone(&alias) });
            }
        }
    }

    /// Gives Services the addresses of their endpoint slices.
    fn list_workloads(&mut self, snapshot: &Snapshot, changed: &[ChangedResource], addresses: &ClusterAddresses) {
        for service in endpoints::affected_services(snapshot, changed) {
            let clusterset = ClustersetService::find(snapshot, &service).map(|found| (found.id, found.local.is_some()));
            for (id, has_local) in [(service.clone(), true)].into_iter().chain(clusterset) {
                let name = service_host_name(&id, &snapshot.domain);
                let mut declared = self.hosts.get(&name).cloned().unwrap_or_default();
                if let Some(host) = declared.iter_mut().find(|host| has_local && *host.stored.id() == id) {
                    Arc::make_mut(host).listed = endpoints::listed_workloads(snapshot, &service, addresses);
                    self.hosts.insert(name, declared);
                }
            }
        }
    }

    fn remove(&mut self, removed: &Host) {
        if let Some(selecting) = SelectorKey::of(removed) {
            self.selecting.remove(&selecting);
        }
        let declared = self.hosts.get(&removed.name).into_iter().flatten();
        let left: Vec<_> = declared.filter(|host| host.stored.id() != removed.stored.id()).cloned().collect();
        if left.is_empty() {
            self.hosts.remove(&removed.name);
        } else {
            self.hosts.insert(removed.name.clone(), merge_entries(left));
        }
    }

    fn add(&mut self, host: Host) {
        if let Some(selecting) = SelectorKey::of(&host) {
            self.selecting.insert(selecting, ());
        }
        let mut declared = self.hosts.get(&host.name).cloned().unwrap_or_default();
        let name = host.name.clone();
        declared.push(Arc::new(host));
        declared.sort_by(|left, right| left.precedence().cmp(&right.precedence()));
        self.hosts.insert(name, merge_entries(declared));
    }

    /// Finds the workloads of new hosts. One pass over the workloads of their namespaces is enough for all of them.
    fn select_workloads(&mut self, snapshot: &Snapshot, added: &HashSet<SelectorKey>) {
        let mut by_label = HashMap::<_, Vec<_>>::new();
        for SelectorKey { namespace, label, value, host, .. } in added {
            by_label.entry((&**namespace, &**label, &**value)).or_default().push(&**host);
        }
        let mut found = HashMap::<&str, Vec<Arc<StoredResource>>>::new();
        for namespace in added.iter().map(|one| &*one.namespace).collect::<HashSet<_>>() {
            for stored in snapshot.all_in::<WorkloadEntry>(namespace).map(with_all_labels) {
                let Some(entry) = stored.spec::<WorkloadEntry>() else { continue };
                let hosts = entry.labels.iter().filter_map(|(label, value)| by_label.get(&(namespace, label, value)));
                hosts.flatten().for_each(|host| found.entry(host).or_default().push(stored.clone()));
            }
        }
        for (host, workloads) in found {
            self.replace_workloads(host, &workloads, |_| false);
        }
    }

    /// Adds changed workloads to the hosts that select them, and removes them from the others.
    fn update_workloads(&mut self, changed: &[ChangedResource], added: &HashSet<SelectorKey>) {
        let mut affected = HashMap::<String, Vec<&ChangedResource>>::new();
        for change in changed.iter().filter(|change| change.key.kind == Kind::WorkloadEntry) {
            let states: Vec<_> = change.before.iter().chain(&change.after).map(with_all_labels).collect();
            let hosts = states.iter().flat_map(|stored| self.selecting(stored)).filter(|one| !added.contains(*one));
            for host in hosts.map(|one| one.host.clone()).collect::<HashSet<_>>() {
                affected.entry(host).or_default().push(change);
            }
        }
        for (host, changes) in affected {
            let now: Vec<_> = changes.iter().filter_map(|change| change.after.as_ref().map(with_all_labels)).collect();
            let ids: HashSet<_> = changes.iter().map(|change| &change.key).collect();
            self.replace_workloads(&host, &now, |stored| ids.contains(stored.id()));
        }
    }

    /// The hosts that may select a workload: they have one of its labels in their selectors.
    fn selecting<'a>(&'a self, workload: &'a StoredResource) -> impl Iterator<Item = &'a SelectorKey> {
        let labels = workload.spec::<WorkloadEntry>().into_iter().flat_map(|entry| &entry.labels);
        labels.flat_map(|(label, value)| self.selecting_by(&workload.id().namespace, label, value))
    }

    fn selecting_by(&self, namespace: &str, label: &str, value: &str) -> impl Iterator<Item = &SelectorKey> + use<'_> {
        let namespace = namespace.to_owned();
        let label = label.to_owned();
        let value = value.to_owned();
        let first = SelectorKey { namespace, label, value, host: String::new(), resource: None };
        let from_first = self.selecting.from(&first).map(|(one, ())| one);
        from_first.take_while(move |one| {
            (&one.namespace, &one.label, &one.value) == (&first.namespace, &first.label, &first.value)
        })
    }

    /// Removes workloads from the hosts of a name, and adds those of `workloads` that they select.
    fn replace_workloads(
        &mut self,
        name: &str,
        workloads: &[Arc<StoredResource>],
        is_removed: impl Fn(&StoredResource) -> bool,
    ) {
        let Some(declared) = self.hosts.get(name) else { return };
        let replaced = declared.iter().map(|host| {
            let selects = |stored: &&Arc<StoredResource>| {
                stored.spec::<WorkloadEntry>().is_some_and(|entry| host.selects(&stored.id().namespace, &entry.labels))
            };
            let kept = host.workloads.iter().filter(|stored| !is_removed(stored));
            let mut now: Vec<_> = kept.chain(workloads.iter().filter(selects)).cloned().collect();
            now.sort_by(|left, right| left.id().cmp(right.id()));
            now.dedup_by(|left, right| left.id() == right.id() && left.modified == right.modified);
            Arc::new(Host { workloads: now, ..Host::clone(host) })
        });
        let replaced = merge_entries(replaced.collect());
        self.hosts.insert(name.to_owned(), replaced);
    }

    /// Records what differs from the service registry `before`.
    pub(super) fn record_changes(&self, before: &Self, changes: &mut Changes) {
        let is_same = |left: &Vec<Arc<Host>>, right: &Vec<Arc<Host>>| {
            left.len() == right.len() && left.iter().zip(right).all(|(left, right)| Arc::ptr_eq(left, right))
        };
        let [old, new] = [before, self].map(|registry| registry.hosts.len());
        (old.min(new)..old.max(new)).for_each(|count| changes.change(Read::MoreHostsThan(count)));
        for host in self.hosts.differences(&before.hosts, is_same) {
            changes.change(Read::Workloads(host.key.clone()));
            let before = host.before.unwrap_or_default();
            let after = host.after.unwrap_or_default();
            let declaration = |host: &Arc<Host>| (Arc::as_ptr(&host.stored), host.ports.clone());
            if before.iter().map(declaration).eq(after.iter().map(declaration)) {
                continue;
            }
            changes.change(Read::Hosts);
            changes.change_hosts(&host.key);
            let only_in = |one: &'_ [Arc<Host>], other: &'_ [Arc<Host>]| {
                let is_in = |host: &Arc<Host>| other.iter().any(|known| Arc::ptr_eq(&known.stored, &host.stored));
                one.iter().filter(|host| !is_in(host)).filter_map(|host| SelectorKey::of(host)).collect::<Vec<_>>()
            };
            for SelectorKey { namespace, label, value, .. } in
                [only_in(&before, &after), only_in(&after, &before)].concat()
            {
                changes.change(Read::Selector { namespace, label, value });
            }
        }
    }

    /// The names of all hosts.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        record_read(|| Read::Hosts);
        self.hosts.keys().map(String::as_str)
    }

    /// The host that the FQDN `name` means in the namespace `client_namespace`: the one that the namespace declares
    /// itself, else the first one that is visible to it.
    pub(crate) fn find(&self, name: &str, client_namespace: &str) -> Option<&Arc<Host>> {
        record_read(|| Read::Host(name.to_owned()));
        self.first_visible(self.hosts.get(name)?, client_namespace)
    }

    /// Like [`Self::find`], but follows aliases.
    pub(crate) fn resolve(&self, name: &str, client_namespace: &str) -> Option<&Arc<Host>> {
        /// The most aliases that are followed, since they may form a cycle.
        const STEPS_MAX: usize = 8;
        std::iter::successors(self.find(name, client_namespace), |host| {
            let name = host.external_name()?;
            let completed = || name.strip_suffix(".svc").map(|short| format!("{short}.svc.{}", host.stored.domain));
            let target = self.find(name, client_namespace).or_else(|| self.find(&completed()?, client_namespace));
            target.filter(|target| self.may_follow(host, target, client_namespace))
        })
        .take(STEPS_MAX)
        .last()
    }

    /// Whether the callers of an alias are sent to its target. Otherwise their proxies resolve the external name by
    /// DNS.
    fn may_follow(&self, alias: &Host, target: &Host, client_namespace: &str) -> bool {
        let is_granted = || {
            record_read(|| Read::KindIn(Kind::ReferenceGrant, target.namespace().to_owned()));
            let from_first = self.grants.from(&Id::new(Kind::ReferenceGrant, target.namespace(), ""));
            let grants = from_first.take_while(|(id, _)| id.namespace == target.namespace());
            grants
                .filter_map(|(_, stored)| stored.spec::<ReferenceGrant>())
                .any(|grant| grant.allows(alias.stored.id(), target.stored.id()))
        };
        // A tenant's entry for the external name must not take the traffic of another namespace's Service.
        let is_hijacked = target.is_entry() && target.is_confined_in(client_namespace);
        alias.namespace() == target.namespace()
            || !is_hijacked && (!alias.is_confined_in(client_namespace) || is_granted())
    }

    fn first_visible<'a>(&self, declared: &'a [Arc<Host>], client_namespace: &str) -> Option<&'a Arc<Host>> {
        let visible = || declared.iter().filter(|host| host.is_visible(client_namespace));
        let may_declare = |host: &Host| {
            !(host.is_entry() && host.is_by_tenant)
                || self.owner(&host.name, client_namespace).is_none_or(|owner| owner == host.namespace())
        };
        visible().find(|host| host.namespace() == client_namespace).or_else(|| visible().find(|host| may_declare(host)))
    }

    /// The namespace that owns a name for the callers in `client_namespace`. A Service belongs to its namespace. An
    /// external host belongs to the callers' own `ServiceEntry`, or else to the oldest that they see.
    pub(crate) fn owner(&self, name: &str, client_namespace: &str) -> Option<&str> {
        record_read(|| Read::Host(name.to_owned()));
        let claims = claiming_names(name).filter_map(|name| self.hosts.get(&name)).flatten();
        let visible = claims.filter(|host| host.is_visible(client_namespace));
        let first =
            visible.min_by_key(|&host| (host.is_entry(), host.namespace() != client_namespace, Host::precedence(host)));
        first.map(|host| host.namespace())
    }

    /// All hosts that are visible to the namespace `client_namespace`, ordered by name.
    pub(crate) fn visible_to<'a>(&'a self, client_namespace: &'a str) -> impl Iterator<Item = &'a Arc<Host>> {
        record_read(|| Read::Hosts);
        self.hosts.values().filter_map(move |declared| self.first_visible(declared, client_namespace))
    }

    /// The host with this FQDN. If several have that name, returns the host for the namespaces that declare none
    /// themselves.
    pub(crate) fn first(&self, name: &str) -> Option<&Arc<Host>> {
        self.named(name).first()
    }

    /// All hosts with this FQDN.
    pub(crate) fn named(&self, name: &str) -> &[Arc<Host>] {
        record_read(|| Read::Host(name.to_owned()));
        self.hosts.get(name).map_or_default(Vec::as_slice)
    }

    /// Whether the service registry has more than `count` names.
    pub(crate) fn has_more_than(&self, count: usize) -> bool {
        record_read(|| Read::MoreHostsThan(count));
        self.hosts.len() > count
    }

    /// All hosts, also several with the same name.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Host>> {
        record_read(|| Read::Hosts);
        self.hosts.values().flatten()
    }

    /// The hosts that select workloads of `namespace` with these labels, ordered by name. A clusterset host would only
    /// repeat its Service, and is left out.
    pub(crate) fn serving(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<&Arc<Host>> {
        let names = labels.iter().flat_map(|(label, value)| {
            record_read(|| Read::Selector {
                namespace: namespace.to_owned(),
                label: label.clone(),
                value: value.clone(),
            });
            self.selecting_by(namespace, label, value).map(|one| &*one.host)
        });
        let names: std::collections::BTreeSet<_> = names.collect();
        let declared = names.into_iter().filter_map(|name| self.hosts.get(name)).flatten();
        declared.filter(|host| host.selects(namespace, labels) && !host.is_clusterset()).collect()
    }
}
