//! Which hosts a sidecar's route table is compiled from, and whose clusters a proxy gets.
//!
//! - Code for sidecars lists hosts and virtual services only through a [`HostSelection`]. Any other list of them would
//!   make a change's cost proportional to the mesh. Lookups by name are not restricted.

use std::{collections::BTreeSet, sync::Arc};

use resources::MESH;

use crate::mesh::{
    Host, Mesh, Read, ReadSet, record_read,
    virtual_services::{BoundVirtualService, bound_to},
};

/// Some or all hosts of the mesh.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) enum HostSelection {
    All,
    /// The hosts with these FQDNs.
    Only(BTreeSet<String>),
}

impl HostSelection {
    pub(super) fn contains(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(name),
        }
    }

    /// The reads of the hosts and of their workloads.
    pub(super) fn reads(&self) -> ReadSet {
        let Self::Only(names) = self else { return BTreeSet::from([Read::AnyHost, Read::AnyWorkloads]).into() };
        names
            .iter()
            .flat_map(|name| [Read::Host(name.clone()), Read::Workloads(name.clone())])
            .collect::<BTreeSet<_>>()
            .into()
    }

    /// The selected hosts that are visible to the namespace `client_namespace`, ordered by name.
    pub(super) fn hosts<'a>(&self, mesh: &'a Mesh, client_namespace: &'a str) -> Vec<&'a Arc<Host>> {
        match self {
            Self::All => {
                record_read(|| Read::AnyHost);
                mesh.registry.visible_to(client_namespace).collect()
            }
            Self::Only(names) => names.iter().filter_map(|name| mesh.registry.find(name, client_namespace)).collect(),
        }
    }

    /// The virtual services that apply to sidecars of the namespace `client_namespace`, each with its selected hosts.
    /// The oldest first.
    pub(super) fn virtual_services<'a>(&self, mesh: &'a Mesh, client_namespace: &str) -> Vec<BoundVirtualService<'a>> {
        let Self::Only(names) = self else { return bound_to(&mesh.snapshot, MESH, client_namespace) };
        let mut services: Vec<_> =
            names.iter().flat_map(|name| mesh.virtual_services.for_host(name, MESH, client_namespace)).collect();
        services.sort_by(|left, right| left.stored.age().cmp(&right.stored.age()));
        services.dedup_by(|left, right| left.stored.id() == right.stored.id());
        for service in &mut services {
            service.hosts.retain(|host| names.contains(host));
        }
        services
    }
}
