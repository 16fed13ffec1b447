//! Updates the route tables of a gateway, which may have thousands of hosts each.
//!
//! Owns: the compiled routes, and the encoded virtual hosts of each table.
//! In:   for each table, a function that assembles it for some [`Domains`].
//! Out:  the next version of the tables, which shares all that has not changed with the last one.
//!
//! - A change compiles only the resources that it affects, and assembles only the virtual hosts of their domains.
//! - All virtual hosts of a table are assembled again after a change of a wildcard, or of anything that was read
//!   outside a collection, such as the Gateway. So code that knows nothing of this is slower, but not wrong.
//! - The same holds for each change while a tenant has a wildcard in the table. Its confinement spans all hosts.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use model::{CompiledRoutes, Feature, HttpRoute, RouteTable, VirtualHost};
use resources::{Id, StoredResource, intersection, kinds::api::ApiProduct, more_specific};

use super::{
    Gateways,
    class_routes::IngressRoutes,
    domains::Domains,
    filter_chains::misdirected,
    sections::{Rank, ResourceRoutes, Section, SectionRoutes},
};
use crate::{
    compile::{Dependencies, findings::Findings},
    confine::{Confined, Confinement, HostOwners},
    encode::{
        resource::{EncodedResource, ResourceMap, replaced},
        route_tables,
    },
    mesh::{Collection, recording},
};

/// The key under which a table has all its virtual hosts, if they cannot be confined one by one.
const WHOLE_TABLE: &str = "*";

/// One version of the route tables of a gateway.
#[derive(Debug, Default)]
pub(in crate::compile) struct GatewayTables {
    /// The compiled routes of each listener or group of servers, by Gateway or `ListenerSet`.
    sections: HashMap<Id, Vec<(Section, Updated<SectionRoutes>)>>,
    /// The compiled routes of Ingresses, by the number of their port and by whether the port has TLS.
    ingresses: HashMap<(u16, bool), Updated<IngressRoutes>>,
    tables: BTreeMap<String, Table>,
    /// The VHDS resources of all tables. There are none if the proxy does not use VHDS.
    pub(in crate::compile) virtual_hosts: Arc<ResourceMap>,
    pub(in crate::compile) findings: Findings,
    /// The dependencies of all virtual hosts together, such as the Gateway. If one of them changes, every virtual host
    /// is assembled again.
    common: Option<Dependencies>,
}

/// Compiled routes, with the domains that have changed in their last update.
type Updated<T> = (T, BTreeSet<Arc<str>>);

#[derive(Clone, Debug, Default)]
struct Table {
    /// The encoded virtual hosts by domain, or all of them under the key [`WHOLE_TABLE`].
    hosts: Collection<Arc<str>, Arc<EncodedHosts>>,
    is_whole: bool,
    /// The only virtual host of a table that would otherwise have none.
    placeholder: Option<Arc<EncodedHosts>>,
    /// The RDS resource.
    resource: Option<Arc<EncodedResource>>,
}

/// What the confinement has left of one virtual host, or of a whole table.
#[derive(Debug)]
struct EncodedHosts {
    resources: Vec<Arc<EncodedResource>>,
    /// The same virtual hosts in the model. There are none unless the proxy keeps its model.
    models: Vec<Confined<VirtualHost>>,
    findings: Findings,
}

/// Builds one version of the route tables of a gateway.
pub(super) struct TableBuilder<'a> {
    gateways: Gateways<'a>,
    owners: HostOwners<'a>,
    earlier: &'a GatewayTables,
    /// Whether the dependencies that all virtual hosts have in common are unchanged, so that single hosts can be
    /// updated.
    is_incremental: bool,
    built: RefCell<GatewayTables>,
    /// The changed VHDS resources. `None` removes one.
    changed_hosts: RefCell<BTreeMap<Arc<str>, Option<Arc<EncodedResource>>>>,
}

/// What a table is assembled from.
pub(super) struct TableParts<'a> {
    builder: &'a TableBuilder<'a>,
    pub(super) domains: Domains,
    /// The domains whose routes have changed, collected while the table is assembled.
    changed: RefCell<BTreeSet<Arc<str>>>,
}

impl GatewayTables {
    /// The next version of `earlier`. `add_tables` adds all of its tables.
    pub(super) fn new(
        gateways: Gateways<'_>,
        earlier: Option<&Self>,
        add_tables: impl FnOnce(&TableBuilder<'_>),
    ) -> Self {
        let changes = &gateways.compiled.changes;
        let none = Self::default();
        let earlier = earlier.unwrap_or(&none);
        let common = earlier.common.as_ref().filter(|common| common.is_current(changes));
        let (built, reads) = recording(|| {
            // The virtual hosts that are reused still have the earlier common dependencies, so those are recorded
            // again.
            common.inspect(|common| common.reads.record_read());
            let builder = TableBuilder {
                gateways,
                owners: HostOwners::of(gateways.compiled, gateways.proxy),
                earlier,
                is_incremental: common.is_some(),
                built: RefCell::new(Self { findings: earlier.findings.clone(), ..Self::default() }),
                changed_hosts: RefCell::default(),
            };
            add_tables(&builder);
            builder.finish()
        });
        Self { common: Some(Dependencies::new(reads.without_indexed(), changes)), ..built }
    }

    /// The virtual hosts of the table with this name, if the proxy keeps its model.
    pub(in crate::compile) fn models(&self, table: &str) -> impl Iterator<Item = &VirtualHost> + use<'_> {
        let hosts = self.tables.get(table).into_iter().flat_map(|table| table.hosts.iter());
        hosts.flat_map(|(_, hosts)| &hosts.models).map(|host| &**host)
    }

    /// The RDS resources.
    pub(in crate::compile) fn tables(&self) -> impl Iterator<Item = Arc<EncodedResource>> {
        self.tables.values().filter_map(|table| table.resource.clone())
    }
}

impl TableParts<'_> {
    /// The routes of a section of `parent`. `translate` returns the routes of an attached resource, which all have the
    /// same hosts. It returns `None` if the resource does not apply to the section.
    pub(super) fn routes_of(
        &self,
        parent: &Id,
        section: Section,
        translate: impl Fn(&StoredResource) -> Option<Vec<(Rank, HttpRoute)>>,
    ) -> SectionRoutes {
        let TableBuilder { gateways, earlier, built, .. } = self.builder;
        let compile = |stored: &StoredResource| {
            let (translated, reads) = recording(|| translate(stored));
            // Most routes of a Gateway with many listeners belong to another listener, and need no entry.
            if translated.is_none() && reads.listed().next().is_none() {
                return None;
            }
            let (ranks, routes): (Vec<_>, Vec<_>) = translated.into_iter().flatten().unzip();
            let hosts = routes.first().map_or_default(|route| route.hosts.clone());
            Some(ResourceRoutes {
                hosts,
                routes: ranks.into_iter().zip(self.compile(routes).iter().cloned()).collect(),
                narrowing: section.narrowing(stored),
            })
        };
        let mut built = built.borrow_mut();
        let sections = built.sections.entry(parent.clone()).or_default();
        if let Some((_, updated)) = sections.iter().find(|(known, _)| *known == section) {
            return self.using(updated);
        }
        let last = earlier.sections.get(parent).and_then(|all| all.iter().find(|(known, _)| *known == section));
        let mut routes = last.map_or_default(|(_, (routes, _))| routes.clone());
        let changed = routes.update(gateways.compiled, parent, compile);
        let (_, updated) = sections.push_mut((section, (routes, changed)));
        self.using(updated)
    }

    /// The routes of the Ingresses at a port. `update` advances them, and returns the domains that have changed.
    pub(super) fn ingress_routes(
        &self,
        port: (u16, bool),
        update: impl FnOnce(&mut IngressRoutes) -> BTreeSet<Arc<str>>,
    ) -> IngressRoutes {
        let TableBuilder { earlier, built, .. } = self.builder;
        self.using(built.borrow_mut().ingresses.entry(port).or_insert_with(|| {
            let mut routes = earlier.ingresses.get(&port).map_or_default(|(routes, _)| routes.clone());
            let changed = update(&mut routes);
            (routes, changed)
        }))
    }

    fn using<T: Clone>(&self, (routes, changed): &Updated<T>) -> T {
        self.changed.borrow_mut().extend(changed.iter().cloned());
        routes.clone()
    }

    pub(super) fn compile(&self, routes: impl IntoIterator<Item = HttpRoute>) -> CompiledRoutes {
        self.builder.gateways.pipeline().compile(routes)
    }
}

impl TableBuilder<'_> {
    /// The inputs for assembling the virtual hosts of these domains.
    pub(super) fn parts(&self, domains: Domains) -> TableParts<'_> {
        TableParts { builder: self, domains, changed: RefCell::default() }
    }

    /// Adds a table of the listener at `port`. `assemble` returns at least the virtual hosts that its argument selects.
    /// `is_misdirected` says whether another filter chain of the port serves a host for which the table has no virtual
    /// host.
    pub(super) fn add_table(
        &self,
        name: String,
        port: u16,
        assemble: impl Fn(&TableParts<'_>) -> RouteTable,
        is_misdirected: impl Fn(&str) -> bool,
    ) {
        let Gateways { compiled, proxy } = self.gateways;
        let mut table = self.earlier.tables.get(&name).cloned().unwrap_or_default();
        let (mut assembled, marked) = self.changed_part(&table, &assemble).unwrap_or_else(|| {
            let all = assemble(&self.parts(Domains::All));
            table.is_whole = self.owners.spans_hosts(&all);
            let mut marked: BTreeSet<_> = table.hosts.iter().map(|(domain, _)| domain.clone()).collect();
            marked.extend(all.domains().filter(|_| !table.is_whole).chain([WHOLE_TABLE]).map(Arc::from));
            (all, marked)
        });
        let of_domain = |domain: &Arc<str>| {
            let single = match (table.is_whole, &**domain) {
                (false, domain) => assembled.take(domain)?,
                (true, WHOLE_TABLE) => std::mem::take(&mut assembled),
                (true, _) => return None,
            };
            let mut findings = Findings::default();
            let hosts = self.confine(single, port, &is_misdirected, &mut findings);
            Some(self.encode(&name, hosts, findings))
        };
        let differences = table.hosts.update(&compiled.changes, |_| marked, of_domain);
        let is_empty = table.hosts.iter().all(|(_, hosts)| hosts.resources.is_empty());
        let black_hole = || vec![VirtualHost::new(format!("blackhole:{port}"), vec!["*".to_owned()], [].into())];
        let placeholder = is_empty.then(|| self.encode(&name, black_hole(), Findings::default()));
        let removed = std::mem::replace(&mut table.placeholder, placeholder);
        self.count(differences.iter().filter_map(|one| one.before.as_ref()).chain(&removed), -1);
        self.count(differences.iter().filter_map(|one| one.after.as_ref()).chain(&table.placeholder), 1);
        if table.resource.is_none() || !proxy.uses_vhds && !differences.is_empty() {
            let mut inline: Vec<_> = table.hosts.iter().take_while(|_| !proxy.uses_vhds).collect();
            inline.sort_by(|(left, _), (right, _)| more_specific(left, right));
            let hosts = inline.iter().map(|(_, hosts)| *hosts).chain(&table.placeholder).flat_map(|one| &one.resources);
            let settings = route_tables::settings(name.clone());
            table.resource = Some(route_tables::table(settings, hosts, proxy.uses_vhds, compiled.revision()));
        }
        self.built.borrow_mut().tables.insert(name, table);
    }

    /// Returns a partial route table with at least the virtual hosts that have changed, and the domains of those.
    /// `None` if all virtual hosts have to be assembled.
    fn changed_part(
        &self,
        table: &Table,
        assemble: &impl Fn(&TableParts<'_>) -> RouteTable,
    ) -> Option<(RouteTable, BTreeSet<Arc<str>>)> {
        if !self.is_incremental || table.resource.is_none() {
            return None;
        }
        // Assembling the table for no domain is cheap, and collects the changed domains of all routes that the table
        // uses.
        let parts = self.parts(Domains::Only(BTreeSet::new()));
        assemble(&parts);
        let mut changed = parts.changed.into_inner();
        changed.append(&mut table.hosts.stale(&self.gateways.compiled.changes));
        if changed.is_empty() {
            return Some(Default::default());
        }
        if table.is_whole || changed.iter().any(|domain| domain.starts_with('*')) {
            return None;
        }
        let part = assemble(&self.parts(Domains::Only(changed.clone())));
        (!self.owners.spans_hosts(&part)).then_some((part, changed))
    }

    /// The virtual hosts that the owners of their domains admit, with their names, the most specific first.
    fn confine(
        &self,
        mut table: RouteTable,
        port: u16,
        is_misdirected: &impl Fn(&str) -> bool,
        findings: &mut Findings,
    ) -> Vec<VirtualHost> {
        for host in self.owners.confine_table(&mut table).iter().filter(|host| is_misdirected(host)) {
            table.append(host, self.gateways.pipeline().compile([misdirected()]));
        }
        self.report_products(&table, findings);
        let mut hosts = table.into_hosts();
        hosts.sort_by(|left, right| more_specific(&left.domains[0], &right.domains[0]));
        for host in &mut hosts {
            host.name = format!("{}:{port}", host.domains[0]);
        }
        hosts
    }

    fn encode(&self, table: &str, hosts: Vec<VirtualHost>, mut findings: Findings) -> Arc<EncodedHosts> {
        let Gateways { compiled, proxy } = self.gateways;
        let models = proxy.keeps_model.then(|| Confinement::of(compiled, proxy).virtual_hosts(hosts.clone()));
        let vhds_table = proxy.uses_vhds.then_some(table);
        let hosts = self.gateways.pipeline().virtual_hosts(hosts, vhds_table, &mut findings);
        let resources = hosts.iter().map(|host| self.earlier.virtual_hosts.unless_changed(host.resource.clone()));
        Arc::new(EncodedHosts { resources: resources.collect(), models: models.unwrap_or_default(), findings })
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
                reported.add_all([stored.id().to_string()]);
            }
        }
    }

    /// Updates the VHDS resources and the findings of the gateway. A `delta` of 1 adds the hosts, and -1 removes them.
    fn count<'h>(&self, all: impl Iterator<Item = &'h Arc<EncodedHosts>>, delta: isize) {
        for hosts in all {
            self.built.borrow_mut().findings.count(&hosts.findings, delta);
            let resources = hosts.resources.iter().filter(|_| self.gateways.proxy.uses_vhds);
            let changes = resources.map(|resource| (resource.name.clone(), (delta > 0).then(|| resource.clone())));
            self.changed_hosts.borrow_mut().extend(changes);
        }
    }

    fn finish(&self) -> GatewayTables {
        let is_removed = |name: &String| !self.built.borrow().tables.contains_key(name);
        for (_, table) in self.earlier.tables.iter().filter(|(name, _)| is_removed(name)) {
            self.count(table.hosts.iter().map(|(_, hosts)| hosts).chain(&table.placeholder), -1);
        }
        let virtual_hosts = replaced(&self.earlier.virtual_hosts, self.changed_hosts.take());
        GatewayTables { virtual_hosts, ..self.built.take() }
    }
}

#[cfg(test)]
mod tests;
