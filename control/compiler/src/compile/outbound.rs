//! The route table of a sidecar's HTTP proxy. Its CONNECT routes also decide where captured connections go.
//!
//! - A request is routed by its host and port. The virtual service with the most specific host wins.
//! - As in Istio, a port keeps its default route if no route of the virtual service is for this port and this sidecar.
//! - Routes of the Gateway API that are attached to the port replace the virtual service.
//! - A request for a host outside the service registry goes to the dynamic forward proxy (`PassthroughCluster`), unless
//!   a `Sidecar` with `REGISTRY_ONLY` forbids it. It then gets status 502. So does a request for a Service that does
//!   not exist.
//! - A host that the `Sidecar` does not import is unknown.

mod connections;
mod frontends;
mod listeners;
mod routes;
mod table;

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use model::{
    Action, Backend, Destination, Endpoints, HttpRoute, Policy, PolicyKind, Retry, Routes, Source, StringMatch,
};
use resources::{
    Kind, MESH, Protocol, Resolution, StoredResource, Subnet, covers,
    kinds::{
        editor_grant::{EditorGrant, is_top_level_domain},
        gateway_api::{AttachmentPoint, Route},
        sidecar::OutboundTrafficMode,
    },
    more_specific,
};
use types::names::{ALLOW_ANY_ROUTE, TCP_ONLY_ROUTE};

use super::{CompiledMesh, findings::Findings, pipeline::Pipeline, selection::HostSelection};
use crate::{
    mesh::{
        Host, Mesh, Port,
        gateway_api::Resolver,
        namespace_trust::{is_from_untrusted_namespace, is_tenant_of_other},
        sidecars::SidecarScope,
        virtual_services::BoundVirtualService,
    },
    proxy::Proxy,
    translate::{
        gateway_api::{Precedence, Translation},
        source_of,
    },
};
use routes::{block, host_regex, only_for, tunnel, tunnels, with_any_port};
use table::PartialRouteTable;

pub(super) use frontends::frontend_routes;
pub(super) use listeners::listeners;
pub(super) use routes::default_routes;
pub(super) use table::{HostRoutes, OutboundTable};

/// The port of HTTP requests whose host has none.
const HTTP_PORT: u16 = 80;

/// The route table of the HTTP proxy, with the selected hosts. The routes of unchanged hosts are taken from `last`.
pub(super) fn http_proxy_routes(
    compiled: &CompiledMesh,
    proxy: &Proxy,
    selection: &HostSelection,
    last: Option<&OutboundTable>,
) -> (OutboundTable, Findings) {
    let mesh: &Mesh = compiled;
    let (router, scope) = compiled.compile(|| Router::new(mesh, proxy));
    let mut hosts = selection.hosts(mesh, &proxy.namespace);
    hosts.retain(|host| router.ports(host).next().is_some());
    let routes_of = |host: &&Arc<Host>| {
        let unchanged = last.and_then(|last| last.unchanged(&host.name, &mesh.changes));
        unchanged.unwrap_or_else(|| HostRoutes::compile(compiled, proxy, &host.name, || router.host_table(host)))
    };
    let host_routes: Vec<_> = hosts.iter().map(routes_of).collect();
    let mut table = PartialRouteTable::after(&host_routes);
    let mut added: BTreeSet<_> = hosts.iter().map(|host| &host.name).collect();
    hosts.retain(|host| host.name.starts_with('*'));
    hosts.sort_by(|left, right| more_specific(&left.name, &right.name));
    let services = selection.virtual_services(mesh, &proxy.namespace);
    for service in &services {
        for name in &service.hosts {
            if !added.contains(name) && router.imports(service, name) && router.may_claim(service.stored, name) {
                added.insert(name);
                router.add_undeclared(&mut table, service, name, &hosts);
            }
        }
    }
    table.add_unknown_hosts(router.unknown_hosts());
    let mut findings = Findings { needs_all_hosts: *selection == HostSelection::All, ..Findings::default() };
    (OutboundTable::new(compiled, proxy, scope, host_routes, table, &mut findings), findings)
}

/// Adds a 404 route, so that requests which `routes` do not match never fall through to later routes.
fn or_not_found(mut routes: Vec<HttpRoute>) -> Vec<HttpRoute> {
    let is_tcp_only = !routes.is_empty() && routes.iter().all(routes::is_for_tunnels);
    routes.push(HttpRoute::new(if is_tcp_only { TCP_ONLY_ROUTE } else { "no_route" }, Action::status(404)));
    routes
}

/// Finds the routes of one sidecar.
struct Router<'a> {
    mesh: &'a Mesh,
    proxy: &'a Proxy,
    scope: SidecarScope<'a>,
}

impl<'a> Router<'a> {
    fn new(mesh: &'a Mesh, proxy: &'a Proxy) -> Self {
        Self { mesh, proxy, scope: SidecarScope::of(&mesh.snapshot, &proxy.namespace, &proxy.labels) }
    }

    /// The host that gets the traffic of `host`: itself, unless it is an alias.
    fn target(&self, host: &'a Host) -> &'a Host {
        self.mesh.registry.resolve(&host.name, &self.proxy.namespace).map_or(host, |target| target)
    }

    /// The ports of a host that the sidecar imports.
    fn ports(&self, host: &'a Host) -> impl Iterator<Item = &'a Port> {
        self.target(host).ports.iter().filter(|port| self.scope.imports(host.namespace(), &host.name, port.number))
    }

    /// Whether the sidecar imports a host that only a virtual service names.
    fn imports(&self, service: &BoundVirtualService<'_>, name: &str) -> bool {
        let mut ports = service.spec.l4_ports().chain([HTTP_PORT]);
        ports.any(|port| self.scope.imports(&service.stored.id().namespace, name, port))
    }

    /// The virtual service that applies to the sidecar for a port of a host.
    fn service(&self, name: &str, port: u16) -> Option<BoundVirtualService<'a>> {
        self.mesh.virtual_services.best_match(name, &self.proxy.namespace, |stored| self.applies(stored, name, port))
    }

    fn applies(&self, service: &StoredResource, name: &str, port: u16) -> bool {
        self.scope.imports(&service.id().namespace, name, port) && self.may_claim(service, name)
    }

    /// The virtual services that apply to the sidecar for a port, and have exactly the host `name`. The oldest first.
    fn exact_services(&self, name: &str, port: u16) -> Vec<BoundVirtualService<'a>> {
        let mut services = self.mesh.virtual_services.for_host(name, MESH, &self.proxy.namespace);
        services.retain(|service| self.applies(service.stored, name, port));
        services
    }

    /// The HTTP routes of the first virtual service that has any for this sidecar and port.
    /// Source: Istio's `BuildSidecarVirtualHostWrapper`.
    fn first_routes(
        &self,
        services: impl Iterator<Item = BoundVirtualService<'a>>,
        name: &str,
        port: u16,
    ) -> Option<Vec<HttpRoute>> {
        let mut all = services.map(|service| self.http_routes(&service, name, port));
        all.find(|routes| !routes.is_empty())
    }

    /// Whether a virtual service or a service entry may decide where the sidecar's calls of `name` go, which is a host
    /// name in any form or an address.
    fn may_claim(&self, stored: &StoredResource, name: &str) -> bool {
        let caller = &self.proxy.namespace;
        if !stored.resource.is_from_kubernetes() || stored.id().namespace == *caller {
            return true;
        }
        let Mesh { snapshot, registry, host_names, cluster_addresses, .. } = self.mesh;
        // Routes compare addresses as text, so a wildcard such as `*.1.5` matches those of pods.
        if name.strip_prefix('*').is_some_and(|rest| rest.bytes().all(|byte| byte == b'.' || byte.is_ascii_digit())) {
            return !self.is_untrusted(stored);
        }
        let candidates = host_names.candidates(name, caller, &snapshot.domain);
        let services = candidates
            .iter()
            .flat_map(|name| registry.named(name))
            .filter(|host| host.is_service() || host.is_imported());
        let of_address = cluster_addresses.owners(name).into_iter().map(|(_, owner)| owner.namespace.as_str());
        // The name may be the address of a `ServiceEntry`, which belongs to the oldest entry with that address.
        let with_address = candidates
            .iter()
            .filter_map(|name| registry.find(name, caller))
            .filter(|host| host.addresses().iter().any(|address| address.host().as_deref() == Some(name)));
        let oldest = || with_address.min_by_key(|&host| host.stored.age()).map(|host| host.namespace());
        let of_entry = registry.owner(name, caller).or_else(oldest);
        let mut owners = services
            .map(|host| host.namespace())
            .chain(of_address)
            .chain(snapshot.domain.namespace_of(name))
            .chain(of_entry);
        !owners.any(|owner| is_from_untrusted_namespace(snapshot, stored, owner))
    }

    /// Whether a resource is of an untrusted namespace other than the sidecar's.
    fn is_untrusted(&self, stored: &StoredResource) -> bool {
        is_from_untrusted_namespace(&self.mesh.snapshot, stored, &self.proxy.namespace)
    }

    fn pipeline(&self) -> Pipeline<'a> {
        Pipeline { mesh: self.mesh, proxy: self.proxy }
    }

    fn http_routes(&self, service: &BoundVirtualService<'a>, name: &str, port: u16) -> Vec<HttpRoute> {
        self.pipeline().http_routes(service, [name.to_owned()].into(), MESH, port)
    }

    /// The routes of the Gateway API that are attached to a port and have this kind, by resource. The oldest comes
    /// first.
    fn attached(&self, host: &Host, port: &Port, has_kind: impl Fn(Route<'a>) -> bool) -> Vec<Routes> {
        let resolver = Resolver::of(self.mesh);
        let translate = |route| {
            let translation = Translation::new(resolver, route, AttachmentPoint::Sidecar, [host.name.clone()].into());
            Translation { port: port.number, ..translation }.routes()
        };
        resolver.routes_of_port(host, port, &self.proxy.namespace, has_kind).into_iter().map(translate).collect()
    }

    /// The attached HTTP and gRPC routes of a port, in the order of their precedence. `None` if no such resource is
    /// attached.
    fn attached_http_routes(&self, host: &Host, port: &Port) -> Option<Vec<HttpRoute>> {
        let resources = Some(self.attached(host, port, Route::is_l7)).filter(|all| !all.is_empty())?;
        let routes = resources.into_iter().flat_map(|routes| self.pipeline().attach(routes.http, MESH, port.number));
        let mut ranked: Vec<_> = routes.flat_map(|route| route.ranked(Precedence::of)).collect();
        ranked.sort_by_key(|(precedence, _)| Reverse(*precedence));
        Some(ranked.into_iter().map(|(_, route)| route).collect())
    }

    /// The backends of the oldest attached route for connections. A `TLSRoute` applies if its hostnames cover the host.
    fn attached_backends(&self, host: &Host, port: &Port) -> Option<Vec<Backend>> {
        let applies = |route: Route<'_>| {
            let has_host = route.hostnames.is_empty() || route.hostnames.iter().any(|name| covers(name, &host.name));
            matches!(route.id.kind, Kind::TcpRoute | Kind::TlsRoute) && has_host
        };
        Some(self.attached(host, port, applies).first()?.backends().cloned().collect())
    }

    /// The names of a host: `reviews.default.svc.cluster.local`, `reviews.default.svc`, `reviews.default` unless that
    /// is ambiguous, and `reviews` for clients of the same namespace.
    fn names_of(&self, host: &Host) -> Vec<String> {
        let mut names = vec![host.name.clone()];
        if host.is_service() {
            let name = &host.stored.id().name;
            let namespace = host.namespace();
            let is_own = namespace == self.proxy.namespace;
            names.push(format!("{name}.{namespace}.svc"));
            names.extend((is_own || !self.is_ambiguous(namespace)).then(|| format!("{name}.{namespace}")));
            names.extend(is_own.then(|| name.clone()));
        }
        names
    }

    /// Whether the workload may mean something else by `NAME.NAMESPACE`, which the editors of that namespace must not
    /// capture: an instance of a Service in its own namespace, which comes first in Kubernetes' search order, or an
    /// external host.
    fn is_ambiguous(&self, namespace: &str) -> bool {
        let Mesh { snapshot, registry, .. } = self.mesh;
        let own = || registry.named(&snapshot.domain.fqdn(namespace, &self.proxy.namespace));
        snapshot.all_in::<EditorGrant>(namespace).next().is_some()
            && (is_top_level_domain(namespace) || own().iter().any(|host| host.is_service()))
    }

    /// The part of the table that one host contributes.
    fn host_table(&self, host: &'a Host) -> PartialRouteTable {
        let mut table = PartialRouteTable::default();
        let target = self.target(host);
        let addresses = host.addresses();
        let mut names = self.names_of(host);
        table.other_ports.extend(names.iter().filter(|_| host.is_service()).map(|name| format!("{name}:*")));
        names.extend(addresses.iter().filter_map(|address| address.host()));
        names.retain(|name| host.is_service() || self.may_claim(&host.stored, name));
        let mut ranges = addresses;
        ranges.retain(|range| {
            range.host().is_none() && !(self.is_untrusted(&host.stored) && self.mesh.cluster_addresses.overlaps(*range))
        });
        for port in self.ports(host) {
            // As in Istio, an alias has the routes of its target, and not those of its own virtual service.
            let mut routes = self.port_routes(&target.name, target, port);
            if is_default(target, port) {
                routes.splice(..0, self.partial_name_routes(host));
            }
            for range in &ranges {
                table.add_range(*range, port.number, routes.clone());
            }
            table.add_port(&names, port.number, is_default(target, port), routes);
        }
        table
    }

    /// The routes of virtual services whose host is `NAME.NAMESPACE` or `NAME.NAMESPACE.svc` of a Service. Istio takes
    /// a host with a dot literally, so they apply only to requests for port 80 with exactly that authority.
    fn partial_name_routes(&self, host: &Host) -> Vec<HttpRoute> {
        let may_route = |service: &BoundVirtualService<'_>| {
            service.stored.id().namespace == self.proxy.namespace
                || !is_tenant_of_other(&self.mesh.snapshot, service.stored, host.namespace())
        };
        let routes_of = |name: String| {
            let routes = self.first_routes(
                self.exact_services(&name, HTTP_PORT).into_iter().filter(may_route),
                &name,
                HTTP_PORT,
            )?;
            Some(only_for(StringMatch::Regex(format!("{}(:{HTTP_PORT})?", host_regex(&name))), or_not_found(routes)))
        };
        let names = self.names_of(host).into_iter().filter(|name| *name != host.name && name.contains('.'));
        names.filter_map(routes_of).flatten().collect()
    }

    /// The routes of `name` on a port. Traffic that no virtual service routes goes to `host`.
    fn port_routes(&self, name: &str, host: &Host, port: &Port) -> Vec<HttpRoute> {
        let [mut all_requests, all_tunnels] =
            default_routes(Destination::new(Source::default(), &host.name, port.number));
        if host.is_store() {
            // Calls to the store get the safe default retry policy. The mesh's configured default could retry a write
            // that the store has applied.
            all_requests.policies.push(Policy::new(Source::default(), PolicyKind::Retry(Retry::default())));
        }
        let of_services = || {
            let services = self.service(name, port.number).into_iter().chain(self.exact_services(name, port.number));
            self.first_routes(services, name, port.number)
        };
        let mut routes = if port.protocol.is_http() {
            self.attached_http_routes(host, port).or_else(of_services).unwrap_or_else(|| vec![all_requests])
        } else {
            Vec::new()
        };
        if let Some(backends) = self.attached_backends(host, port) {
            routes.push(HttpRoute { hosts: [name.to_owned()].into(), ..tunnel(backends) });
            return routes;
        }
        // Every port accepts CONNECT. As in Istio, `tls` and `tcp` routes do not apply to an HTTP port.
        if matches!(port.protocol, Protocol::Tcp | Protocol::Unknown)
            && let Some(service) = self.service(name, port.number)
        {
            routes.extend(self.tunnels(&service, name, &host.addresses(), port.number));
        }
        routes.push(all_tunnels);
        routes
    }

    fn tunnels(
        &self,
        service: &BoundVirtualService<'a>,
        name: &str,
        addresses: &[Subnet],
        port: u16,
    ) -> Vec<HttpRoute> {
        tunnels(name, self.connection_routes(service, name, addresses, port))
    }

    /// Adds a host that only a virtual service names. It has the ports of the `wildcards` that cover it. On other
    /// ports, traffic that the virtual service does not route is that of an unknown host.
    fn add_undeclared(
        &self,
        table: &mut PartialRouteTable,
        service: &BoundVirtualService<'a>,
        name: &String,
        wildcards: &[&'a Arc<Host>],
    ) {
        for host in wildcards.iter().filter(|host| covers(&host.name, name)) {
            for port in self.ports(host) {
                table.add_port(
                    std::slice::from_ref(name),
                    port.number,
                    is_default(host, port),
                    self.port_routes(name, host, port),
                );
            }
        }
        let mut routes = self.http_routes(service, name, HTTP_PORT);
        let has_requests = !routes.is_empty();
        for port in service.spec.l4_ports().collect::<BTreeSet<_>>() {
            routes.extend(only_for(StringMatch::Regex(format!(".*:{port}")), self.tunnels(service, name, &[], port)));
        }
        // No match names port 0, so this selects the TCP and TLS routes that apply to all ports.
        routes.extend(self.tunnels(service, name, &[], 0));
        // Envoy allows only one wildcard in a domain, so a wildcard host with any port needs a regex route.
        let with_port = if name.starts_with('*') {
            let routes = if has_requests { or_not_found(routes.clone()) } else { routes.clone() };
            table.by_pattern.push((name.len(), only_for(with_any_port(&host_regex(name)), routes)));
            format!("{name}:{HTTP_PORT}")
        } else {
            format!("{name}:*")
        };
        routes.extend(self.unknown_hosts().into_iter().filter(|route| !has_requests || routes::is_for_tunnels(route)));
        table.add(name.clone(), vec![name.clone(), with_port], routes);
    }

    /// The routes of hosts outside the service registry.
    fn unknown_hosts(&self) -> Vec<HttpRoute> {
        if self.scope.mode == OutboundTrafficMode::RegistryOnly {
            return block();
        }
        // The names of Services are never looked up outside the mesh.
        let services =
            StringMatch::SmallRegex(format!(r".*\.svc\.{}(:[0-9]+)?", host_regex(self.mesh.snapshot.domain.as_str())));
        let mut routes = only_for(services, block());
        let all = default_routes(self.egress_proxy().unwrap_or_else(Destination::passthrough));
        routes.extend(all.map(|route| HttpRoute { name: ALLOW_ANY_ROUTE.to_owned(), ..route }));
        routes
    }

    /// The `egressProxy`. If its host is missing, traffic fails rather than bypassing it.
    fn egress_proxy(&self) -> Option<Destination> {
        let (sidecar, destination) = self.scope.egress_proxy?;
        let name = self.mesh.snapshot.domain.fqdn(&destination.host, &sidecar.namespace);
        let name = self.mesh.registry.resolve(&name, &self.proxy.namespace).map_or(&name, |host| &host.name);
        Some(Destination {
            source: source_of(sidecar).at("spec.outboundTrafficPolicy.egressProxy"),
            host: name.clone(),
            port: u16::try_from(destination.port.as_ref()?.number).ok()?,
            endpoints: if destination.subset.is_empty() {
                Endpoints::All
            } else {
                Endpoints::Subset(destination.subset.clone())
            },
        })
    }
}

/// Whether requests without a port go to this one: port 80, else the first for HTTP. For a passthrough host,
/// the request decides both the address and the port.
fn is_default(host: &Host, port: &Port) -> bool {
    let http = || host.ports.iter().filter(|port| port.protocol.is_http());
    let first = || http().next().filter(|_| host.resolution != Resolution::Passthrough);
    http().find(|port| port.number == HTTP_PORT).or_else(first).is_some_and(|default| default.number == port.number)
}
