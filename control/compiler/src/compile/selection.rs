//! Which hosts a sidecar's route table is compiled from, and whose clusters a proxy gets.
//!
//! - Code for sidecars lists hosts and virtual services only through a [`HostSelection`]. Any other list of them would
//!   make a change's cost proportional to the mesh. Lookups by name are not restricted.

use std::{
    collections::BTreeSet,
    hash::{Hash, Hasher},
    sync::Arc,
};

use resources::MESH;

use super::findings::Names;
use crate::mesh::{
    ChangeSet, Host, IndexedReads, Mesh, Read, ReadSet, record_indexed, record_read, recording_apart,
    virtual_services::{BoundVirtualService, bound_to},
};

/// A selection of at most this many hosts records each host as a dependency. That would make each change of a larger
/// selection slow, so each change of the mesh is looked up in such a selection instead.
const LISTED_MAX: usize = 256;

/// Some or all hosts of the mesh.
#[derive(Debug)]
pub(super) enum HostSelection {
    All,
    /// The hosts with these FQDNs.
    Only(Names),
}

impl FromIterator<String> for HostSelection {
    fn from_iter<T: IntoIterator<Item = String>>(names: T) -> Self {
        let mut all = Names::default();
        all.add_all(names);
        Self::Only(all)
    }
}

impl PartialEq for HostSelection {
    fn eq(&self, other: &Self) -> bool {
        self.differences(other).is_some_and(|names| names.is_empty())
    }
}

impl Hash for HostSelection {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if let Self::Only(names) = self {
            names.len().hash(state);
            names.keys().take(LISTED_MAX).for_each(|name| name.hash(state));
        }
    }
}

impl IndexedReads for HostSelection {
    fn is_affected_by(&self, changed: &ChangeSet) -> bool {
        let Self::Only(names) = self else { return true };
        changed.parts.iter().filter_map(host_of).any(|name| names.contains_key(name))
            || changed.covers_any(names.keys().map(String::as_str))
    }
}

/// The host, if `read` is a host or its workloads.
pub(super) fn host_of(read: &Read) -> Option<&String> {
    if let Read::Host(name) | Read::Workloads(name) = read { Some(name) } else { None }
}

impl HostSelection {
    pub(super) fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains_key(name),
        }
    }

    /// The hosts that only one of the two selections has. `None` if only one has all hosts.
    pub(super) fn differences(&self, other: &Self) -> Option<Vec<String>> {
        match (self, other) {
            (Self::All, Self::All) => Some(Vec::new()),
            (Self::Only(own), Self::Only(other)) => Some(own.symmetric_difference(other).collect()),
            _ => None,
        }
    }

    /// The reads of the hosts and of their workloads.
    pub(super) fn reads(self: &Arc<Self>) -> ReadSet {
        match &**self {
            Self::All => BTreeSet::from([Read::AnyHost, Read::AnyWorkloads]).into(),
            Self::Only(names) if names.len() > LISTED_MAX => recording_apart(|| record_indexed(self.clone())).1,
            Self::Only(names) => {
                let reads = names.keys().flat_map(|name| [Read::Host(name.clone()), Read::Workloads(name.clone())]);
                reads.collect::<BTreeSet<_>>().into()
            }
        }
    }

    /// The selected hosts that are visible to the namespace `client_namespace`, ordered by name.
    pub(super) fn hosts<'a>(&self, mesh: &'a Mesh, client_namespace: &'a str) -> Vec<&'a Arc<Host>> {
        match self {
            Self::All => {
                record_read(|| Read::AnyHost);
                mesh.registry.visible_to(client_namespace).collect()
            }
            Self::Only(names) => names.keys().filter_map(|name| mesh.registry.find(name, client_namespace)).collect(),
        }
    }

    /// The virtual services that apply to sidecars of the namespace `client_namespace`, each with its selected hosts.
    /// The oldest first.
    pub(super) fn virtual_services<'a>(&self, mesh: &'a Mesh, client_namespace: &str) -> Vec<BoundVirtualService<'a>> {
        let Self::Only(names) = self else { return bound_to(&mesh.snapshot, MESH, client_namespace) };
        let mut services: Vec<_> =
            names.keys().flat_map(|name| mesh.virtual_services.for_host(name, MESH, client_namespace)).collect();
        services.sort_by(|left, right| left.stored.age().cmp(&right.stored.age()));
        services.dedup_by(|left, right| left.stored.id() == right.stored.id());
        for service in &mut services {
            service.hosts.retain(|host| names.contains_key(host));
        }
        services
    }
}
