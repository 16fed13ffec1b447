//! Assembles a sidecar's route table from the encoded virtual hosts of each host.
//!
//! - The tables of two namespaces differ, if only in short names. But most of their virtual hosts are equal, and are
//!   shared.
//! - A domain belongs to the first virtual host that claims it.

use std::{
    cmp::Reverse,
    collections::HashSet,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use model::{HttpRoute, StringMatch, VirtualHost};
use resources::Subnet;
use types::names::{HTTP_PROXY_ROUTES, OTHER_PORTS_HOST};

use super::{
    HTTP_PORT, or_not_found,
    routes::{block, only_for},
};
use crate::{
    compile::{CompiledMesh, Dependencies, findings::Findings, pipeline::Pipeline},
    encode::route_tables::EncodedVirtualHost,
    mesh::Changes,
    proxy::Proxy,
};

/// A part of a route table, before it is encoded.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PartialRouteTable {
    /// The name, the domains and the routes of each virtual host.
    virtual_hosts: Vec<(String, Vec<String>, Vec<HttpRoute>)>,
    /// Routes for what no domain can name: a CIDR range, and a wildcard with any port. Each entry has the length of its
    /// prefix or suffix.
    pub(super) by_pattern: Vec<(usize, Vec<HttpRoute>)>,
    /// The domains of Services with any port.
    pub(super) other_ports: Vec<String>,
}

impl PartialRouteTable {
    /// The end of a route table, which follows the virtual hosts of `hosts`: their pattern routes, and the block of
    /// their other ports.
    pub(super) fn after(hosts: &[Arc<HostRoutes>]) -> Self {
        let by_pattern = hosts.iter().flat_map(|host| &host.rest.by_pattern).cloned().collect();
        let mut table = Self { by_pattern, ..Self::default() };
        // A Service gets no requests for other ports, and they are not sent outside the mesh either.
        let other_ports = hosts.iter().flat_map(|host| &host.rest.other_ports).cloned().collect();
        table.add(OTHER_PORTS_HOST.to_owned(), other_ports, block());
        table
    }

    pub(super) fn add(&mut self, name: String, domains: Vec<String>, routes: Vec<HttpRoute>) {
        self.virtual_hosts.push((name, domains, routes));
    }

    /// Adds a port of a host by its names. If `is_default`, the names also match without a port.
    pub(super) fn add_port(&mut self, names: &[String], port: u16, is_default: bool, routes: Vec<HttpRoute>) {
        let Some(first) = names.first().filter(|_| !routes.is_empty()) else { return };
        let with_port = names.iter().map(|name| format!("{name}:{port}"));
        self.add(
            format!("{first}:{port}"),
            with_port.chain(names.iter().filter(|_| is_default).cloned()).collect(),
            routes,
        );
    }

    pub(super) fn add_range(&mut self, range: Subnet, port: u16, routes: Vec<HttpRoute>) {
        let optional = if port == HTTP_PORT { "?" } else { "" };
        let authority = StringMatch::Regex(format!("{}(:{port}){optional}", range.regex()));
        self.by_pattern.push((range.prefix_len().into(), only_for(authority, or_not_found(routes))));
    }

    /// Adds the last virtual host, for all other domains.
    pub(super) fn add_unknown_hosts(&mut self, routes: Vec<HttpRoute>) {
        self.by_pattern.sort_by_key(|(length, _)| Reverse(*length));
        let others = self.by_pattern.drain(..).flat_map(|(_, routes)| routes).chain(routes).collect();
        self.add("unknown_hosts".to_owned(), vec!["*".to_owned()], others);
    }

    /// Takes the virtual hosts, and encodes them.
    fn encode(&mut self, pipeline: Pipeline<'_>, findings: &mut Findings) -> Vec<Arc<EncodedVirtualHost>> {
        let hosts = std::mem::take(&mut self.virtual_hosts).into_iter();
        let hosts = hosts.map(|(name, domains, routes)| VirtualHost::new(name, domains, pipeline.compile(routes)));
        pipeline.virtual_hosts(hosts.collect(), vhds_table(pipeline.proxy), findings)
    }
}

fn vhds_table(proxy: &Proxy) -> Option<&'static str> {
    proxy.uses_vhds.then_some(HTTP_PROXY_ROUTES)
}

/// What one host contributes to a route table.
#[derive(Debug)]
pub(in crate::compile) struct HostRoutes {
    name: String,
    virtual_hosts: Vec<Arc<EncodedVirtualHost>>,
    /// The hosts whose clusters its routes need.
    called_hosts: Box<[String]>,
    rest: PartialRouteTable,
    dependencies: Dependencies,
}

impl HostRoutes {
    /// Compiles the routes of the host `name`. If another table has equal routes with equal dependencies, both tables
    /// share them.
    pub(super) fn compile(
        compiled: &CompiledMesh,
        proxy: &Proxy,
        name: &str,
        table: impl FnOnce() -> PartialRouteTable,
    ) -> Arc<Self> {
        let mut findings = Findings::default();
        let ((virtual_hosts, rest), dependencies) = compiled.compile(|| {
            let mut table = table();
            (table.encode(Pipeline { mesh: compiled, proxy }, &mut findings), table)
        });
        let called_hosts = findings.hosts.keys().filter(|host| *host != name).cloned().collect();
        let new = Self { name: name.to_owned(), virtual_hosts, called_hosts, rest, dependencies };
        let mut hasher = DefaultHasher::new();
        new.bodies().for_each(|body| body.hash(&mut hasher));
        let key = (new.dependencies.reads.fingerprint(), hasher.finish());
        let known = compiled.caches.host_routes.get(&key).filter(|known| {
            (&known.name, &known.called_hosts, &known.rest) == (&new.name, &new.called_hosts, &new.rest)
                && known.bodies().eq(new.bodies())
                && known.dependencies.is_current(&compiled.changes)
        });
        known.unwrap_or_else(|| compiled.caches.host_routes.insert(key, new))
    }

    fn bodies(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.virtual_hosts.iter().map(|host| &host.resource.body.value)
    }
}

/// The virtual hosts of a sidecar's route table.
#[derive(Debug)]
pub(in crate::compile) struct OutboundTable {
    pub(in crate::compile) virtual_hosts: Vec<Arc<EncodedVirtualHost>>,
    /// Ordered by name.
    hosts: Vec<Arc<HostRoutes>>,
    /// The dependencies of the `Sidecar` resource. They are kept apart from those of each host, so that namespaces can
    /// share the compiled hosts.
    scope: Dependencies,
}

impl OutboundTable {
    pub(super) fn new(
        compiled: &CompiledMesh,
        proxy: &Proxy,
        scope: Dependencies,
        hosts: Vec<Arc<HostRoutes>>,
        mut rest: PartialRouteTable,
        findings: &mut Findings,
    ) -> Self {
        for host in &hosts {
            // No route refers to the clusters of an alias, but our proxy resolves only names that have clusters.
            findings.refer_to(host.called_hosts.iter().chain([&host.name]));
        }
        let rest = rest.encode(Pipeline { mesh: compiled, proxy }, findings);
        let all = hosts.iter().flat_map(|host| &host.virtual_hosts).chain(&rest);
        let mut taken = HashSet::with_capacity(all.clone().map(|host| host.domains.len()).sum());
        let mut virtual_hosts = Vec::new();
        for host in all {
            let free: Vec<_> = host.domains.iter().filter(|domain| taken.insert(*domain)).collect();
            virtual_hosts.extend(if free.len() == host.domains.len() {
                Some(host.clone())
            } else {
                host.with_domains(free.into_iter().cloned().collect(), vhds_table(proxy), compiled.revision())
            });
        }
        Self { virtual_hosts, hosts, scope }
    }

    fn host(&self, name: &str) -> Option<&Arc<HostRoutes>> {
        self.hosts.get(self.hosts.binary_search_by(|host| host.name.as_str().cmp(name)).ok()?)
    }

    pub(in crate::compile) fn has_host(&self, name: &str) -> bool {
        self.host(name).is_some()
    }

    /// The routes of a host, if they are current. The running computation then depends on what they were compiled from.
    pub(super) fn unchanged(&self, name: &str, changes: &Changes) -> Option<Arc<HostRoutes>> {
        let host = self.host(name)?;
        (self.scope.is_current(changes) && host.dependencies.is_current(changes)).then(|| {
            host.dependencies.reads.record_read();
            host.clone()
        })
    }
}
