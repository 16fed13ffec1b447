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

use model::{Feature, HttpRoute, StringMatch};
use prost::{Message, encoding};
use proto::envoy::config::route::v3::{RouteConfiguration, Vhds, VirtualHost};
use resources::Subnet;
use types::{
    Revision,
    names::{HTTP_PROXY_ROUTES, OTHER_PORTS_HOST},
};

use super::{
    HTTP_PORT, or_not_found,
    routes::{block, only_for},
};
use crate::{
    compile::{CompiledMesh, Dependencies, pipeline::Pipeline},
    encode::{
        resource::EncodedResource,
        routes::{VIRTUAL_HOSTS_FIELD, compact, route_table},
        wire,
    },
    mesh::Changes,
    proxy::Proxy,
};

/// A part of a route table, before it is encoded.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PartialRouteTable {
    /// The name, the domains and the routes of each.
    virtual_hosts: Vec<(String, Vec<String>, Vec<HttpRoute>)>,
    /// Routes for what no domain can name: a CIDR range, and a wildcard with any port. Each entry has the length of its
    /// prefix or suffix.
    pub(super) by_pattern: Vec<(usize, Vec<HttpRoute>)>,
    /// The domains of Services with any port.
    pub(super) other_ports: Vec<String>,
}

impl PartialRouteTable {
    /// The part that follows the virtual hosts of `hosts`.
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
    fn encode(&mut self, compiled: &CompiledMesh, proxy: &Proxy) -> Vec<EncodedVirtualHost> {
        let include_request_attempt_count = compiled.snapshot.mesh_config.includes_attempt_count();
        let encode = |(name, domains, routes)| {
            let routes = Pipeline { mesh: compiled, proxy }.encode(routes);
            let host = VirtualHost { name, domains, routes, include_request_attempt_count, ..Default::default() };
            EncodedVirtualHost::new(host, proxy, compiled.revision())
        };
        let mut encoded = Vec::with_capacity(self.virtual_hosts.len());
        encoded.extend(std::mem::take(&mut self.virtual_hosts).into_iter().filter_map(encode));
        encoded
    }
}

#[derive(Debug)]
struct EncodedVirtualHost {
    domains: Vec<String>,
    resource: Arc<EncodedResource>,
}

impl EncodedVirtualHost {
    /// `None` if it has no domain.
    fn new(mut host: VirtualHost, proxy: &Proxy, revision: Revision) -> Option<Self> {
        let domain = host.domains.first()?;
        if proxy.uses_vhds {
            // VHDS needs unique names, which start with that of the table.
            host.name = format!("{HTTP_PROXY_ROUTES}/{domain}");
        } else if !proxy.client.has(Feature::RouteMetadata) {
            // Each change of a route sends the whole table again.
            host.routes.iter_mut().for_each(compact);
        }
        Some(Self { resource: EncodedResource::new(&host.name, &host, revision), domains: host.domains })
    }

    /// The resource with those of its domains that are not `taken` yet.
    fn claim<'a>(
        &'a self,
        taken: &mut HashSet<&'a str>,
        proxy: &Proxy,
        revision: Revision,
    ) -> Option<Arc<EncodedResource>> {
        let free: Vec<_> = self.domains.iter().filter(|domain| taken.insert(domain)).collect();
        if free.len() == self.domains.len() {
            return Some(self.resource.clone());
        }
        let host = VirtualHost::decode(&*self.resource.body.value).ok()?;
        let host = VirtualHost { domains: free.into_iter().cloned().collect(), ..host };
        Some(Self::new(host, proxy, revision)?.resource)
    }
}

/// What one host contributes to a route table.
#[derive(Debug)]
pub(in crate::compile) struct HostRoutes {
    name: String,
    virtual_hosts: Vec<EncodedVirtualHost>,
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
        let ((virtual_hosts, rest), dependencies) = compiled.compile(|| {
            let mut table = table();
            (table.encode(compiled, proxy), table)
        });
        let new = Self { name: name.to_owned(), virtual_hosts, rest, dependencies };
        let mut hasher = DefaultHasher::new();
        new.bodies().for_each(|body| body.hash(&mut hasher));
        let key = (new.dependencies.reads.fingerprint(), hasher.finish());
        let known = compiled.caches.host_routes.get(&key).filter(|known| {
            (&known.name, &known.rest) == (&new.name, &new.rest)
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
    pub(in crate::compile) virtual_hosts: Vec<Arc<EncodedResource>>,
    /// Ordered by name.
    hosts: Vec<Arc<HostRoutes>>,
    /// The dependencies of the `Sidecar`. They are no part of each host's, which would then differ between namespaces.
    scope: Dependencies,
}

impl OutboundTable {
    pub(super) fn new(
        compiled: &CompiledMesh,
        proxy: &Proxy,
        scope: Dependencies,
        hosts: Vec<Arc<HostRoutes>>,
        mut rest: PartialRouteTable,
    ) -> Self {
        let rest = rest.encode(compiled, proxy);
        let all = hosts.iter().flat_map(|host| &host.virtual_hosts).chain(&rest);
        let mut taken = HashSet::with_capacity(all.clone().map(|host| host.domains.len()).sum());
        let virtual_hosts = all.filter_map(|host| host.claim(&mut taken, proxy, compiled.revision())).collect();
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

    /// The settings of a table with this name.
    pub(in crate::compile) fn settings(name: String) -> RouteConfiguration {
        // The port of a request selects the port of the service.
        RouteConfiguration { ignore_port_in_host_matching: false, ..route_table(name, Vec::new()) }
    }

    /// The RDS resource: `settings` with the virtual hosts, or with a reference to VHDS.
    pub(in crate::compile) fn encode(
        &self,
        mut settings: RouteConfiguration,
        proxy: &Proxy,
        revision: Revision,
    ) -> Arc<EncodedResource> {
        if proxy.uses_vhds {
            settings.vhds.get_or_insert_with(Vhds::default).config_source = Some(wire::from_ads());
            return EncodedResource::new(&settings.name, &settings, revision);
        }
        // Protobuf allows the elements of a repeated field anywhere in a message, so encoded ones can be appended.
        let mut body = wire::any(&settings);
        let hosts = self.virtual_hosts.iter().map(|host| &host.body.value);
        body.value
            .reserve_exact(hosts.clone().map(|host| encoding::bytes::encoded_len(VIRTUAL_HOSTS_FIELD, host)).sum());
        hosts.for_each(|host| encoding::bytes::encode(VIRTUAL_HOSTS_FIELD, host, &mut body.value));
        EncodedResource::of_body(&settings.name, body, revision)
    }

    /// The virtual hosts, decoded. Only for small tables.
    pub(in crate::compile) fn decoded(&self) -> impl Iterator<Item = VirtualHost> {
        self.virtual_hosts.iter().filter_map(|host| VirtualHost::decode(&*host.body.value).ok())
    }
}
