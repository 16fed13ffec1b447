//! The compiled routes that attach to one part of a Gateway, by resource and by host.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{CompiledRoute, CompiledRoutes, RouteTable};
use resources::{
    Id, StoredResource,
    kinds::gateway_api::{ListenerSpec, Route},
    more_specific,
};

use super::{ExportScope, domains::Domains};
use crate::{
    mesh::{Attached, ByAge, Collection, Difference, Mesh, OrderedMap, recording_apart},
    translate::gateway_api::Precedence,
};

/// The position of a route among the routes of its host. The lowest comes first. With equal ranks, the older resource
/// comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    VirtualService { is_catch_all: bool, scope: ExportScope },
    GatewayApi(Reverse<Precedence>),
}

/// The part of a Gateway or `ListenerSet` that routes are compiled for. It has all the settings that the routes depend
/// on.
#[derive(Debug, PartialEq)]
pub(super) enum Section {
    /// Servers of Istio's Gateway on one port.
    Servers { port: u16, hosts: Vec<String> },
    /// A listener of the Gateway API.
    Listener(Box<ListenerSpec>),
}

impl Section {
    /// How the section's hostname narrows a wildcard of the route `stored`, if it does.
    pub(super) fn narrowing(&self, stored: &StoredResource) -> Option<Box<Narrowing>> {
        let Self::Listener(listener) = self else { return None };
        let host = listener.hostname();
        let wildcard = Route::of(stored)?.hostname_for(host).filter(|own| *own != host)?;
        Some(Box::new(Narrowing { host: host.to_owned(), wildcard: wildcard.to_owned() }))
    }
}

/// A route's wildcard that its listener narrows to the listener's own hostname. The Gateway API still ranks the route
/// by the wildcard.
#[derive(Debug)]
pub(super) struct Narrowing {
    host: String,
    wildcard: String,
}

/// What one resource adds to a section. Each of the hosts gets all of the routes.
#[derive(Debug, Default)]
pub(super) struct ResourceRoutes {
    /// The hosts, without duplicates.
    pub(super) hosts: model::Hosts,
    pub(super) routes: Box<[(Rank, Arc<CompiledRoute>)]>,
    pub(super) narrowing: Option<Box<Narrowing>>,
}

impl ResourceRoutes {
    /// The resource's own hostname for one of its `hosts`.
    fn hostname_for<'a>(&'a self, host: &'a str) -> &'a str {
        self.narrowing.as_ref().filter(|one| one.host == host).map_or(host, |one| &one.wildcard)
    }
}

/// The routes of all resources for one host.
#[derive(Debug)]
struct HostRoutes {
    /// The routes of each resource, the oldest resource first.
    resources: Vec<(ByAge, Arc<ResourceRoutes>)>,
    merged: CompiledRoutes,
}

/// The routes of one section. A clone shares most of its memory.
#[derive(Clone, Debug, Default)]
pub(super) struct SectionRoutes {
    /// The resources that were attached at the last update.
    attached: Attached,
    resources: Collection<ByAge, Arc<ResourceRoutes>>,
    hosts: OrderedMap<Arc<str>, Arc<HostRoutes>>,
}

impl SectionRoutes {
    /// Advances to `mesh`, and returns the hosts whose routes may have changed. `compile` is called for a resource that
    /// attaches to `parent` only if that resource, or anything that `compile` has read for it, has changed. It returns
    /// `None` if the resource does not apply to the section, whatever the rest of the configuration says.
    pub(super) fn update(
        &mut self,
        mesh: &Mesh,
        parent: &Id,
        compile: impl Fn(&StoredResource) -> Option<ResourceRoutes>,
    ) -> BTreeSet<Arc<str>> {
        let (attached, of_keys) = recording_apart(|| mesh.snapshot.attached_index(parent));
        let earlier = std::mem::replace(&mut self.attached, attached.clone());
        let differences = self.resources.update(
            &mesh.changes,
            |changed| {
                of_keys.record_read();
                let known = changed.map_or_default(|_| earlier);
                attached.differences(&known, Arc::ptr_eq).into_iter().map(|difference| difference.key).collect()
            },
            |key| compile(attached.get(key)?).map(Arc::new),
        );
        let mut changed_hosts = BTreeMap::<&str, Vec<_>>::new();
        for Difference { key, before, after } in &differences {
            for (routes, is_added) in before.iter().map(|old| (old, false)).chain(after.iter().map(|new| (new, true))) {
                for host in routes.hosts.iter().map(String::as_str) {
                    let known = || self.hosts.get(host).map_or_default(|known| known.resources.clone());
                    let resources = changed_hosts.entry(host).or_insert_with(known);
                    let at = resources.partition_point(|(other, _)| other < key);
                    if is_added {
                        resources.insert(at, (key.clone(), routes.clone()));
                    } else {
                        resources.remove(at);
                    }
                }
            }
        }
        let replace = |(host, resources): (&str, Vec<_>)| {
            let host = Arc::<str>::from(host);
            if resources.is_empty() {
                self.hosts.remove(&host);
            } else {
                self.hosts.insert(host.clone(), Arc::new(HostRoutes { merged: merged(&host, &resources), resources }));
            }
            host
        };
        changed_hosts.into_iter().map(replace).collect()
    }
}

/// The hosts of some sections. A host that several of them have gets the routes of all.
pub(super) fn merged_hosts(sections: &[SectionRoutes], domains: &Domains) -> RouteTable {
    let mut hosts = Vec::new();
    for section in sections {
        hosts.extend(domains.select(section.hosts.iter(), |host| section.hosts.get(host)));
    }
    hosts.sort_by_key(|(host, _)| *host);
    let routes_of = |same_host: &[(&str, &Arc<HostRoutes>)]| {
        if let [(_, only)] = same_host {
            return only.merged.clone();
        }
        let mut resources: Vec<_> = same_host.iter().flat_map(|(_, routes)| &routes.resources).cloned().collect();
        resources.sort_by(|(left, _), (right, _)| left.cmp(right));
        merged(same_host[0].0, &resources)
    };
    let mut table = RouteTable::default();
    for same_host in hosts.chunk_by(|(left, _), (right, _)| left == right) {
        table.append(same_host[0].0, routes_of(same_host));
    }
    table
}

/// The routes of several resources for `host`: by the resources' own hostnames, then by rank. Routes that tie keep
/// their order.
fn merged(host: &str, resources: &[(ByAge, Arc<ResourceRoutes>)]) -> CompiledRoutes {
    let mut routes = Vec::new();
    for (_, resource) in resources {
        let hostname = resource.hostname_for(host);
        routes.extend(resource.routes.iter().map(|(rank, route)| (hostname, rank, route)));
    }
    routes.sort_by(|(left, left_rank, _), (right, right_rank, _)| {
        more_specific(left, right).then(left_rank.cmp(right_rank))
    });
    routes.into_iter().map(|(.., route)| route.clone()).collect()
}
