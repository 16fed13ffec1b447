//! Maintains the `InstanceName`s, by which the name of an instance resolves even while the instance is not registered.
//!
//! - A workload gets an `InstanceName` in each Service that selects it, with its last address.
//! - Only the names that workloads have created are ever deleted. They are deleted with their Service, and the oldest
//!   are evicted when a Service has too many stopped instances.

use std::{collections::BTreeSet, net::Ipv4Addr};

use resources::{
    Id, Kind, Resource, Spec, StoredResource, Typed,
    kinds::{instance_name::InstanceName, workload_entry::WorkloadEntry},
};
use types::names::UNVERIFIED_ADDRESS_LABEL;

use super::{Host, Mesh, Snapshot, named_instances, registered_name};

/// What a workload's `InstanceName` says. It has the address only if that is verified, and if the Service maps no port
/// to another number.
fn spec_for(host: &Host, workload: &WorkloadEntry) -> InstanceName {
    let served = host.ports.iter().filter_map(|port| Some((port.number, port.at(workload)?)));
    let is_direct = served.clone().all(|(number, target)| workload.app_port(target).unwrap_or(target) == number);
    let ports: Vec<_> = served.map(|(number, _)| number.into()).collect();
    let is_verified = !workload.labels.contains_key(UNVERIFIED_ADDRESS_LABEL);
    if is_direct && is_verified && !ports.is_empty() && workload.address.parse::<Ipv4Addr>().is_ok() {
        InstanceName { address: workload.address.clone(), ports }
    } else {
        InstanceName::default()
    }
}

/// How the `InstanceName`s have to change for one workload.
#[derive(Debug, Default)]
pub struct InstanceNameChanges<'a> {
    /// The `InstanceName`s that the workload lacks.
    pub created: Vec<Resource>,
    /// The `InstanceName`s whose address has changed, each with its stored version.
    pub updated: Vec<(Resource, &'a StoredResource)>,
    /// The `InstanceName`s of stopped instances that exceed the limit.
    pub evicted: Vec<&'a StoredResource>,
}

impl Mesh {
    /// The changes that give the workload of a `WorkloadEntry` its names. A Service that gets a new name keeps the
    /// names of at most `stopped_max` stopped instances.
    pub fn instance_name_changes(&self, entry: &Resource, stopped_max: usize) -> InstanceNameChanges<'_> {
        let mut changes = InstanceNameChanges::default();
        let Some(workload) = WorkloadEntry::of(&entry.spec) else { return changes };
        let instance = registered_name(&entry.id, workload);
        for host in self.registry.serving(&entry.id.namespace, &workload.labels) {
            if !host.is_service() {
                continue;
            }
            let id = InstanceName::id(instance, host.stored.id());
            let name = Resource::new(id, Spec::InstanceName(spec_for(host, workload)));
            if let Some(stored) = self.snapshot.get(&name.id) {
                // Workloads of two service accounts may have one name, and would overwrite each other's address
                // forever.
                let is_namesake = |(id, other): &(Option<&Id>, &WorkloadEntry)| {
                    id.is_some_and(|id| *id != entry.id && registered_name(id, other) == instance)
                };
                let has_changed = stored.is_by_workload && stored.resource.spec != name.spec;
                if has_changed && !host.endpoints().iter().any(is_namesake) {
                    changes.updated.push((name, stored));
                }
                continue;
            }
            // A workload whose name is too long for a DNS label gets no `InstanceName`.
            let [errors, _] = name.validate();
            if errors.is_empty() {
                changes.created.push(name);
                changes.evicted.extend(self.stopped_instances(host).into_iter().rev().skip(stopped_max));
            }
        }
        changes
    }

    /// The names that workloads have created in a Service, and that none of its endpoints has. The oldest comes first.
    fn stopped_instances(&self, host: &Host) -> Vec<&StoredResource> {
        let endpoints = host.endpoints().into_iter();
        let running: BTreeSet<_> =
            endpoints.filter_map(|(id, workload)| Some(registered_name(id?, workload))).collect();
        let named = named_instances(&self.snapshot, host).into_iter();
        let stopped = named.filter(|(instance, stored)| stored.is_by_workload && !running.contains(instance));
        stopped.map(|(_, stored)| stored).collect()
    }
}

impl Snapshot {
    /// The `InstanceName`s that workloads have created in Services that no longer exist. `checked` is a snapshot
    /// without such orphans. If neither kind has changed since then, this function reads nothing.
    pub fn orphaned_instance_names(&self, checked: Option<&Self>) -> Vec<&StoredResource> {
        if checked.is_some_and(|checked| self.shares(checked, [Kind::Service, Kind::InstanceName])) {
            return Vec::new();
        }
        let is_deleted = |service: &Id| self.get(service).is_none() && self.why_unreadable(service).is_none();
        let lacks_service =
            |id| InstanceName::instance_and_service(id).is_some_and(|(_, service)| is_deleted(&service));
        let names = self.all::<InstanceName>().map(|(stored, _)| &**stored);
        names.filter(|stored| stored.is_by_workload && lacks_service(stored.id())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{istio, mesh, read, revision, warnings};

    const SERVICES: &str = "
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 1}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: peers}, spec: {selector: {app: db}, ports: [{port: 2}]}}
---
";

    fn entry(name: &str) -> String {
        istio("WorkloadEntry", &format!("{name}.db"), "address: 10.0.0.1, serviceAccount: db, labels: {app: db}")
    }

    /// Adds names in this order. An administrator has applied those that begin with `applied`.
    fn with_names(mut snapshot: Snapshot, names: &[&str]) -> Snapshot {
        for (name, at) in names.iter().zip(10..) {
            let name = Resource::new(
                Id::new(Kind::InstanceName, "default", name),
                Spec::InstanceName(InstanceName::default()),
            );
            let is_by_workload = !name.id.name.starts_with("applied");
            snapshot
                .replace(StoredResource { is_by_workload, ..StoredResource::new(name, revision(at), revision(at)) });
        }
        snapshot
    }

    #[test]
    fn a_new_name_evicts_only_the_oldest_names_of_stopped_workloads() {
        let names = ["running.db", "applied.db", "older.db", "newer.db", "other.peers"];
        let mesh = Mesh::new(with_names(mesh(&format!("{SERVICES}{}", entry("running"))), &names), None);
        let changes = |name: &str| {
            let InstanceNameChanges { created, evicted, .. } =
                mesh.instance_name_changes(&read(&entry(name))[0].resource, 1);
            let created = created.into_iter().map(|name| format!("+{}", name.id.name));
            created.chain(evicted.iter().map(|stored| format!("-{}", stored.id().name))).collect::<Vec<_>>()
        };
        assert_eq!(changes("new"), ["+new.db", "+new.peers", "-older.db"]);
        assert_eq!(changes("older"), ["+older.peers"]);
        assert_eq!(changes(&"a".repeat(64)), [""; 0]);
    }

    #[test]
    fn a_name_has_the_last_address_at_which_its_ports_reach_the_instance() {
        let mapped = "{apiVersion: v1, kind: Service, metadata: {name: mapped},
            spec: {selector: {app: db}, ports: [{port: 80, targetPort: 1}]}}";
        let namesake =
            istio("WorkloadEntry", "twin.other", "address: 10.0.0.2, serviceAccount: other, labels: {app: db}");
        let snapshot = mesh(&format!("{SERVICES}{mapped}\n---\n{namesake}"));
        let mesh = Mesh::new(with_names(snapshot, &["one.db", "applied.db", "twin.db"]), None);
        let addresses = |entry: &str| {
            let InstanceNameChanges { created, updated, .. } = mesh.instance_name_changes(&read(entry)[0].resource, 9);
            let names = updated.into_iter().map(|(name, _)| name).chain(created);
            let address = |name: Resource| {
                let InstanceName { address, ports } = InstanceName::of(&name.spec).expect("a name");
                (!address.is_empty()).then(|| format!("{} {address} {ports:?}", name.id.name))
            };
            names.filter_map(address).collect::<Vec<_>>()
        };
        assert_eq!(addresses(&entry("one")), ["one.db 10.0.0.1 [1]", "one.peers 10.0.0.1 [2]"]);
        assert_eq!(addresses(&entry("applied")), ["applied.peers 10.0.0.1 [2]"]);
        assert_eq!(addresses(&entry("twin")), ["twin.peers 10.0.0.1 [2]"]);
        let unverified = entry("one").replace("app: db", &format!("app: db, {UNVERIFIED_ADDRESS_LABEL}: 'true'"));
        assert_eq!(addresses(&unverified), [""; 0]);
    }

    #[test]
    fn only_a_name_that_a_workload_has_created_is_deleted_with_its_service() {
        let snapshot = with_names(mesh(SERVICES), &["one.db", "one.deleted", "applied.deleted"]);
        let orphaned = snapshot.orphaned_instance_names(Some(&mesh(SERVICES)));
        assert_eq!(orphaned.iter().map(|stored| &*stored.id().name).collect::<Vec<_>>(), ["one.deleted"]);
    }

    #[test]
    fn an_applied_name_needs_its_service() {
        let name = |name| format!("{{apiVersion: meshstore.io/v1, kind: InstanceName, metadata: {{name: {name}}}}}");
        assert_eq!(warnings(&mesh(SERVICES), &name("db-0.db")), []);
        let found = warnings(&mesh(SERVICES), &name("db.db-0"));
        assert!(found[0].message.contains("Service default/db-0"), "{found:?}");
    }
}
