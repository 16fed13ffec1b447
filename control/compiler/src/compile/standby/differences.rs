//! Finds the names whose entries may differ between a group of sidecars and a narrower group within it.
//!
//! A host differs if the two groups find other resources for it, or if one of its resources has a condition on the
//! caller. An entry differs if it was compiled from such a host.

use std::{collections::BTreeSet, sync::Arc};

use resources::{
    MESH, StoredResource,
    kinds::{editor_grant::EditorGrant, service::Service, virtual_service::VirtualService},
};

use crate::{
    compile::CompiledMesh,
    mesh::{
        ChangeSet, Collection, Read,
        destination_rules::MergedRules,
        sidecars::{SidecarScope, sidecar_of},
    },
    proxy::Proxy,
};

/// The hosts that differ between two groups.
#[derive(Debug, Default)]
pub(super) struct Differences {
    /// The names of the differing hosts, which may be wildcards.
    hosts: BTreeSet<String>,
    /// The generation of the configuration that `hosts` is about.
    generation: u64,
}

impl Differences {
    /// The names that the narrower group has to compile for itself, and whether it inherits the entries of all other
    /// names. `shared` knows what the entries of the first layer were compiled from.
    pub(super) fn update(
        &mut self,
        compiled: &CompiledMesh,
        groups @ [_, narrow]: &[Proxy; 2],
        shared: &Collection<Arc<str>>,
    ) -> (BTreeSet<Arc<str>>, bool) {
        let snapshot = &compiled.snapshot;
        let [outer, own] =
            groups.each_ref().map(|group| sidecar_of(snapshot, &group.namespace, &group.labels).map(|(id, _)| id));
        if outer != own {
            // The narrower group has another `Sidecar` resource, which may change every entry. A `Sidecar` usually
            // imports few hosts, so only those get an entry.
            let names = match SidecarScope::of(snapshot, &narrow.namespace, &narrow.labels).candidates(compiled) {
                Some(imported) => shared.readers_of(&change_set(imported)),
                None => compiled.standby_names(),
            };
            return (names, false);
        }
        self.update_hosts(compiled, groups);
        let shadowed = shadowed_names(compiled, groups);
        (shared.readers_of(&change_set(self.hosts.iter().chain(&shadowed).map(String::as_str))), true)
    }

    fn update_hosts(&mut self, compiled: &CompiledMesh, groups: &[Proxy; 2]) {
        let changed = compiled.changes.since(std::mem::replace(&mut self.generation, compiled.changes.generation()));
        // A changed wildcard can affect any host, so all hosts are compared again.
        let Some(changed) = changed.filter(|changed| changed.patterns.is_empty()) else {
            let hosts = compiled.host_names.named_in(None).filter(|host| differs(compiled, groups, host));
            self.hosts = hosts.map(str::to_owned).collect();
            return;
        };
        for part in changed.parts {
            let Read::Host(host) = part else { continue };
            if differs(compiled, groups, &host) {
                self.hosts.insert(host);
            } else {
                self.hosts.remove(&host);
            }
        }
    }
}

/// Whether the two groups may get other routes or clusters for a host.
fn differs(compiled: &CompiledMesh, [wide, narrow]: &[Proxy; 2], name: &str) -> bool {
    let inputs = |group: &Proxy| {
        let caller = compiled.caller(group);
        let host = compiled.registry.find(name, &group.namespace);
        let rules = host.map(|host| compiled.destination_rules.effective(name, host.namespace(), &caller));
        let rules = rules.unwrap_or_default();
        let services = compiled.virtual_services.for_host(name, MESH, &group.namespace);
        (
            host.map(Arc::as_ptr),
            rules.iter().map(Arc::as_ptr).collect::<Vec<_>>(),
            host.map(|host| MergedRules(&rules).relevant(host, &caller, &compiled.snapshot.mesh_config)),
            services.iter().map(|service| std::ptr::from_ref(service.stored)).collect::<Vec<_>>(),
        )
    };
    // The resources of a caller's own namespace have more rights, and its Services have short names.
    let is_own =
        |stored: &StoredResource| wide.namespace != narrow.namespace && stored.id().namespace == narrow.namespace;
    let services = compiled.virtual_services.of_host(name);
    inputs(wide) != inputs(narrow)
        || services.iter().any(|stored| is_own(stored) || stored.spec().is_some_and(VirtualService::depends_on_caller))
        || compiled
            .registry
            .named(name)
            .iter()
            .any(|host| is_own(&host.stored) || compiled.snapshot.attached_to_host(host).into_iter().any(is_own))
}

/// The names that mean something else to the narrower group, because its own namespace has a Service with that name.
fn shadowed_names(compiled: &CompiledMesh, [wide, narrow]: &[Proxy; 2]) -> Vec<String> {
    let snapshot = &compiled.snapshot;
    let mut names = Vec::new();
    for service in snapshot.all_in::<Service>(&narrow.namespace).filter(|_| wide.namespace != narrow.namespace) {
        let name = &service.id().name;
        // A ServiceEntry of another namespace may have this short name as its host.
        names.push(name.clone());
        // In a namespace with the Service `NAME`, `X.NAME` means an instance of that Service, and not the Service `X`
        // of a tenant's namespace `NAME`.
        if snapshot.all_in::<EditorGrant>(name).next().is_some() {
            names.push(format!("*.{name}.svc.{}", snapshot.domain));
        }
    }
    names
}

fn change_set<'a>(hosts: impl Iterator<Item = &'a str>) -> ChangeSet {
    let (patterns, hosts): (Vec<_>, Vec<_>) = hosts.map(str::to_owned).partition(|host| host.starts_with('*'));
    ChangeSet { parts: hosts.into_iter().map(Read::Host).collect(), patterns }
}
