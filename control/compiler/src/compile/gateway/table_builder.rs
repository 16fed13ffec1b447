//! Keeps the compiled routes of a gateway, and collects its route tables.
//!
//! A gateway may have thousands of routes in one table. A change compiles only the resources that it affects, and
//! merges only their hosts again.

use std::{
    cell::RefCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use model::{CompiledRoute, CompiledRoutes, Feature, HttpRoute, RouteTable, VirtualHost};
use resources::{
    Id, StoredResource, intersection,
    kinds::{api::ApiProduct, gateway_api::ListenerSpec},
    more_specific,
};

use super::{ExportScope, Gateways, filter_chains::misdirected};
use crate::{
    compile::{Dependencies, findings::Findings},
    confine::HostOwners,
    encode::{resource::EncodedResource, route_tables},
    mesh::{Attached, ByAge, Changes, OrderedMap, Read, ReadSet, record_read, recording},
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

/// What one resource adds to a section. Each of the hosts gets all of the routes.
#[derive(Debug)]
struct ResourceRoutes {
    resource: ByAge,
    hosts: model::Hosts,
    routes: Box<[(Rank, Arc<CompiledRoute>)]>,
    /// What the routes were compiled from, besides the resource itself.
    reads: ReadSet,
}

/// The routes of all resources for one host.
#[derive(Clone, Debug)]
struct HostRoutes {
    /// The oldest first.
    resources: Vec<Arc<ResourceRoutes>>,
    merged: CompiledRoutes,
}

/// The routes of one section. A clone shares most of its memory.
#[derive(Clone, Debug, Default)]
pub(super) struct SectionRoutes {
    /// The generation of the configuration that they were compiled from, and the resources that were attached then.
    generation: u64,
    attached: Attached,
    resources: OrderedMap<ByAge, Arc<ResourceRoutes>>,
    hosts: OrderedMap<String, HostRoutes>,
    /// The reads of all resources, with reference counts.
    reads: OrderedMap<Read, usize>,
}

/// The number of a port, whether it has TLS, and a host of Ingresses.
type IngressKey = (u16, bool, String);

/// The routes from which the tables of a gateway were assembled.
#[derive(Debug, Default)]
pub(in crate::compile) struct GatewayRoutes {
    /// By Gateway or `ListenerSet`.
    sections: HashMap<Id, Vec<(Section, SectionRoutes)>>,
    ingress_hosts: HashMap<IngressKey, (CompiledRoutes, Dependencies)>,
}

/// One version of the route tables of a gateway.
#[derive(Default)]
pub(in crate::compile) struct GatewayTables {
    /// The RDS resources.
    pub(in crate::compile) tables: Vec<Arc<EncodedResource>>,
    /// The VHDS resources of all tables. There are none if the proxy does not use VHDS.
    pub(in crate::compile) virtual_hosts: Vec<Arc<EncodedResource>>,
    pub(in crate::compile) findings: Findings,
    /// What the next version can reuse.
    pub(in crate::compile) routes: GatewayRoutes,
}

/// Builds one version of the route tables of a gateway.
pub(super) struct TableBuilder<'a> {
    gateways: Gateways<'a>,
    owners: HostOwners<'a>,
    earlier: Option<&'a GatewayRoutes>,
    built: RefCell<GatewayTables>,
}

impl<'a> TableBuilder<'a> {
    /// `earlier` has the routes of the last version of the same proxy's tables.
    pub(super) fn new(gateways: Gateways<'a>, earlier: Option<&'a GatewayRoutes>) -> Self {
        Self { gateways, owners: HostOwners::of(gateways.compiled, gateways.proxy), earlier, built: RefCell::default() }
    }

    pub(super) fn finish(self) -> GatewayTables {
        self.built.into_inner()
    }

    /// The routes of a section of `parent`. `translate` is called for an attached resource only if that resource, or
    /// anything that `translate` has read for it, has changed. It returns `None` if the resource does not apply to the
    /// section. Otherwise all its routes have the same hosts, without duplicates.
    pub(super) fn routes_of(
        &self,
        parent: &Id,
        section: Section,
        translate: impl Fn(&StoredResource) -> Option<Vec<(Rank, HttpRoute)>>,
    ) -> SectionRoutes {
        let compiled = self.gateways.compiled;
        let compile_resource = |resource: ByAge| {
            let ((hosts, routes), reads) = recording(|| {
                let (ranks, routes): (Vec<_>, Vec<_>) = translate(&resource.0).into_iter().flatten().unzip();
                let hosts = routes.first().map(|route| route.hosts.clone()).unwrap_or_default();
                (hosts, ranks.into_iter().zip(self.compile(routes).iter().cloned()).collect())
            });
            ResourceRoutes { resource, hosts, routes, reads }
        };
        let earlier =
            self.earlier.and_then(|all| all.sections.get(parent)?.iter().find(|(known, _)| *known == section));
        let mut routes = earlier.map(|(_, routes)| routes.clone()).unwrap_or_default();
        routes.update(compiled.snapshot.attached_index(parent), &compiled.changes, compile_resource);
        routes.reads.keys().for_each(|read| record_read(|| read.clone()));
        self.built.borrow_mut().routes.sections.entry(parent.clone()).or_default().push((section, routes.clone()));
        routes
    }

    /// The routes of all Ingresses with one host. They depend on each other, so `translate` makes them together. It is
    /// called only if something that it has read has changed.
    pub(super) fn routes_of_host(&self, key: IngressKey, translate: impl FnOnce() -> Vec<HttpRoute>) -> CompiledRoutes {
        let compiled = self.gateways.compiled;
        let earlier = self.earlier.and_then(|all| all.ingress_hosts.get(&key));
        let current = earlier.filter(|(_, dependencies)| dependencies.is_current(&compiled.changes)).cloned();
        let (routes, dependencies) = current.unwrap_or_else(|| compiled.compile(|| self.compile(translate())));
        dependencies.reads.record_read();
        self.built.borrow_mut().routes.ingress_hosts.insert(key, (routes.clone(), dependencies));
        routes
    }

    pub(super) fn compile(&self, routes: impl IntoIterator<Item = HttpRoute>) -> CompiledRoutes {
        self.gateways.pipeline().compile(routes)
    }

    /// Adds a table of the listener at `port`. `is_misdirected` says whether another filter chain of the port serves a
    /// host for which the table has no virtual host.
    pub(super) fn add_table(
        &self,
        name: String,
        port: u16,
        mut table: RouteTable,
        is_misdirected: impl Fn(&str) -> bool,
    ) {
        let Gateways { compiled, proxy } = self.gateways;
        for host in self.owners.confine_table(&mut table).iter().filter(|host| is_misdirected(host)) {
            table.append(host, self.compile([misdirected()]));
        }
        let built = &mut *self.built.borrow_mut();
        self.report_products(&table, &mut built.findings);
        let mut hosts = table.into_hosts();
        hosts.sort_by(|left, right| more_specific(&left.domains[0], &right.domains[0]));
        for host in &mut hosts {
            host.name = format!("{}:{port}", host.domains[0]);
        }
        if hosts.is_empty() {
            hosts.push(VirtualHost::new(format!("blackhole:{port}"), vec!["*".to_owned()], [].into()));
        }
        let vhds_table = proxy.uses_vhds.then_some(&*name);
        let hosts = self.gateways.pipeline().virtual_hosts(hosts, vhds_table, &mut built.findings);
        built.virtual_hosts.extend(hosts.iter().filter(|_| proxy.uses_vhds).map(|host| host.resource.clone()));
        let settings = route_tables::settings(name);
        built.tables.push(route_tables::table(settings, &hosts, proxy.uses_vhds, compiled.revision()));
    }

    /// Reports the products that a gateway without our filters closes or ignores at the hosts of a table. Its filters
    /// have all products of the mesh, but only these change a response.
    fn report_products(&self, table: &RouteTable, findings: &mut Findings) {
        if self.gateways.proxy.client.has(Feature::LimitFilters) {
            return;
        }
        for (stored, product) in self.gateways.compiled.snapshot.all::<ApiProduct>() {
            if product.hosts.iter().any(|own| table.domains().any(|host| intersection(own, host).is_some())) {
                let reported = if product.dry_run { &mut findings.ignored } else { &mut findings.unenforced };
                reported.insert(stored.id().to_string());
            }
        }
    }
}

impl SectionRoutes {
    /// Advances to the generation of `changes`, in which the resources of `attached` attach to the parent.
    fn update(&mut self, attached: Attached, changes: &Changes, compile: impl Fn(ByAge) -> ResourceRoutes) {
        if !changes.are_tracked_since(self.generation) {
            *self = Self::default();
        }
        let mut changed_hosts = BTreeMap::new();
        for key in self.outdated(&attached, changes) {
            let old = self.resources.get(&key).cloned();
            self.resources.remove(&key);
            let new = attached.get(&key).map(|stored| Arc::new(compile(ByAge(stored.clone()))));
            for (routes, is_added) in old.iter().map(|old| (old, false)).chain(new.iter().map(|new| (new, true))) {
                for read in routes.reads.iter() {
                    self.reads.count(read.clone(), if is_added { 1 } else { -1 });
                }
                for host in &*routes.hosts {
                    let known = || self.hosts.get(host).map(|known| known.resources.clone()).unwrap_or_default();
                    let resources: &mut Vec<_> = changed_hosts.entry(host.clone()).or_insert_with(known);
                    let at = resources.partition_point(|other| other.resource < key);
                    if is_added { resources.insert(at, routes.clone()) } else { drop(resources.remove(at)) }
                }
            }
            // Most routes of a Gateway with many listeners belong to another listener, and need no entry.
            if let Some(new) = new.filter(|new| !new.hosts.is_empty() || new.reads.iter().next().is_some()) {
                self.resources.insert(new.resource.clone(), new);
            }
        }
        for (host, resources) in changed_hosts {
            if resources.is_empty() {
                self.hosts.remove(&host);
            } else {
                self.hosts.insert(host, HostRoutes { merged: merged(&resources), resources });
            }
        }
        self.attached = attached;
        self.generation = changes.generation();
    }

    /// The resources that were added, changed or removed, and the resources that have read something which has changed.
    fn outdated(&self, attached: &Attached, changes: &Changes) -> BTreeSet<ByAge> {
        let differences = attached.differences(&self.attached, Arc::ptr_eq);
        let mut outdated: BTreeSet<_> = differences.into_iter().map(|difference| difference.key).collect();
        let changed_reads: BTreeSet<_> =
            self.reads.keys().filter(|read| changes.last(read) > self.generation).collect();
        if !changed_reads.is_empty() {
            let readers =
                self.resources.values().filter(|one| one.reads.iter().any(|read| changed_reads.contains(read)));
            outdated.extend(readers.map(|one| one.resource.clone()));
        }
        outdated
    }
}

/// The hosts of some sections. A host that several of them have gets the routes of all.
pub(super) fn merged_hosts(sections: &[SectionRoutes]) -> RouteTable {
    let mut hosts: Vec<_> = sections.iter().flat_map(|section| section.hosts.iter()).collect();
    hosts.sort_by_key(|(host, _)| *host);
    let routes_of = |same_host: &[(&String, &HostRoutes)]| {
        if let [(_, only)] = same_host {
            return only.merged.clone();
        }
        let mut resources: Vec<_> = same_host.iter().flat_map(|(_, routes)| &routes.resources).cloned().collect();
        resources.sort_by(|left, right| left.resource.cmp(&right.resource));
        merged(&resources)
    };
    let mut table = RouteTable::default();
    for same_host in hosts.chunk_by(|(left, _), (right, _)| left == right) {
        table.append(same_host[0].0, routes_of(same_host));
    }
    table
}

/// The routes of several resources by their rank. Routes of equal rank keep their order.
fn merged(resources: &[Arc<ResourceRoutes>]) -> CompiledRoutes {
    let mut routes: Vec<_> = resources.iter().flat_map(|resource| &resource.routes).collect();
    routes.sort_by_key(|(rank, _)| *rank);
    routes.into_iter().map(|(_, route)| route.clone()).collect()
}

#[cfg(test)]
mod tests;
