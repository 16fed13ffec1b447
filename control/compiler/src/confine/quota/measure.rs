//! Measures the routes of a resource as a proxy gets them. The front end stops at the quota, and so does the encoding.
//! No regular expression is compiled here.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use model::{Action, Backend, Cause, Hosts, HttpMatch, HttpRoute, PathRewrite, Placement, Reason, Routes, Source};
use resources::{
    Id, MESH, Spec, StoredResource, covers, intersection,
    kinds::{
        gateway::{Gateway, Server, gateway_id},
        gateway_api::{AttachmentPoint, KubernetesGateway, ListenerSet, ParentRef, Route},
        virtual_service::VirtualService,
    },
};
use types::{Regex, RegexUse};

use super::QUOTA;
use crate::{
    attach::route_settings,
    confine::Confined,
    mesh::{
        Mesh,
        gateway_api::Resolver,
        namespace_trust::is_by_tenant,
        quota::{Measurement, RegexCopies, RouteCost},
    },
    translate::{Translator, istio},
};

/// The most ports of other namespaces' hosts that count for a resource. A tenant's resource configures such hosts only
/// for its own proxies.
const FOREIGN_PORTS_MAX: usize = 32;

/// Returns the size of a route in xDS, and each regular expression that a proxy compiles when it loads that route.
pub(crate) type RouteLoader = fn(&Confined<HttpRoute>) -> (usize, Vec<Regex>);

/// Measures the routes of a resource.
///
/// The routes of a delegate count for its root if a tenant has written that root. Otherwise they count for the
/// delegate.
pub(super) fn measure(translator: &Translator<'_>, id: &Id, load: RouteLoader) -> Measurement {
    let mesh = translator.mesh;
    let Some(stored) = mesh.snapshot.peek(id) else { return Measurement::default() };
    let mut meter = Meter {
        mesh,
        load,
        loaded_bytes: 0,
        result: Measurement { hosts: hosts_of(stored), ..Measurement::default() },
    };
    let mut add_all = || {
        if !stored.spec().is_some_and(VirtualService::is_delegate) {
            return meter.add(stored, copies(translator, stored), |routes| translator.add_routes(stored, routes));
        }
        for root in mesh
            .snapshot
            .attached(id)
            .into_iter()
            .filter(|root| root.id().kind == id.kind && !is_by_tenant(&mesh.snapshot, root))
        {
            let entries = root.spec::<VirtualService>().into_iter().flat_map(|service| &service.http);
            let http =
                entries.filter(|entry| entry.delegate.iter().any(|to| to.id(root.id()) == *id)).cloned().collect();
            let service = &VirtualService { http, ..VirtualService::default() };
            let translation = istio::Translation {
                resolver: Resolver::of(mesh),
                id: root.id(),
                service,
                hosts: Hosts::default(),
                port: 0,
            };
            meter.add(root, copies(translator, root), |routes| translation.add_http(routes))?;
        }
        Some(())
    };
    add_all().map_or_else(|| unbounded(stored), |()| meter.result)
}

/// The measurement of a resource that is too large to be built. Any of its routes may have a protection.
pub(super) fn unbounded(stored: &StoredResource) -> Measurement {
    let cost = RouteCost { bytes: usize::MAX, ..RouteCost::default() };
    Measurement { served: cost, closed: cost, hosts: hosts_of(stored), protects: true, ..Measurement::default() }
}

struct Meter<'a> {
    mesh: &'a Mesh,
    load: RouteLoader,
    /// The size of all that was encoded so far.
    loaded_bytes: usize,
    result: Measurement,
}

/// How many copies of a resource's routes the compiler makes. Each number is an upper bound.
#[derive(Clone, Copy)]
struct Copies {
    /// The copies in all virtual hosts of all proxies.
    total: usize,
    /// In one virtual host.
    of_host: usize,
}

impl Meter<'_> {
    /// Adds the routes that `translate` makes for a resource. `None` if they are too large to be built.
    fn add(&mut self, stored: &StoredResource, copies: Copies, translate: impl FnOnce(&mut Routes)) -> Option<()> {
        let mut routes = Routes::with_limit(QUOTA.bytes);
        translate(&mut routes);
        if routes.is_full() {
            return None;
        }
        let bytes = routes.tcp.iter().map(model::TcpRoute::bytes).sum();
        let of_connections = RouteCost {
            bytes,
            matches: routes.tcp.iter().map(|route| route.matches.len()).sum(),
            ..RouteCost::default()
        };
        self.result.served.add(of_connections, copies);
        self.result.closed.add(of_connections, copies);
        let at = Placement { gateway: "", port: 0, namespace: &stored.id().namespace, labels: &BTreeMap::new() };
        for route in route_settings::apply(routes.http, Resolver::of(self.mesh), at) {
            // In the Gateway API, a backend gets its own copy of the route once its Service is deleted. Those copies
            // are charged in advance, so that the deletion cannot push another route beyond the quota.
            let shares = if Route::of(stored).is_some() { route.backends().len().max(1) } else { 1 };
            self.add_route(route, shares, copies)?;
        }
        Some(())
    }

    /// `shares` is the number of xDS routes that each match needs for the backends.
    ///
    /// xDS has a copy of the policies for each match, and may have one for each backend. That product could take
    /// gigabytes. So each backend is encoded with one match, and each match with the closed route.
    fn add_route(&mut self, mut route: HttpRoute, shares: usize, copies: Copies) -> Option<()> {
        let forwards = matches!(route.action, Action::Forward(_)) && route.closures().next().is_none();
        self.result.protects |= !forwards || route.all_policies().any(|policy| policy.kind.restricts_access());
        let source = Arc::new(route.source.clone());
        let matches = mem::replace(&mut route.matches, vec![HttpMatch::default()]);
        let alone = |backend: &Backend| Action::Forward(vec![Backend { weight: 1, ..backend.clone() }]);
        let mut actions: Vec<_> = route.backends().iter().map(alone).collect();
        actions.extend(actions.is_empty().then(|| route.action.clone()));
        let mut closed = Confined(route.clone());
        closed.0.close(Cause::Unenforceable, Reason::default());
        let mut xds_routes = 0;
        for matched in matches {
            let alternatives = matched.path.alternatives();
            xds_routes += alternatives;
            let own = RouteCost { matches: 1, regex_matches: matched.regexes().count(), ..RouteCost::default() };
            closed.0.matches = vec![matched];
            let encoded = self.load(&closed, &source, copies.times(shares).total, copies.total)?;
            self.result.closed.add(encoded, copies);
            self.result.closed.add(own, copies.times(alternatives));
            self.result.served.add(encoded, copies.times(actions.len()));
            self.result.served.add(own, copies.times(alternatives * shares));
        }
        let mut served = Confined(route);
        for action in actions {
            served.0.action = action;
            let encoded = self.load(&served, &source, copies.times(xds_routes).total, 0)?;
            self.result.served.add(encoded, copies.times(xds_routes));
        }
        Some(())
    }

    /// The bytes and the rewrites of one copy of a route. Notes that the `served` and the `closed` copies have its
    /// regular expressions. `None` once the encoded routes alone exceed the quota.
    fn load(
        &mut self,
        route: &Confined<HttpRoute>,
        source: &Arc<Source>,
        served: usize,
        closed: usize,
    ) -> Option<RouteCost> {
        let (bytes, regexes) = (self.load)(route);
        let mut rewrites = 0;
        for regex in regexes {
            rewrites += usize::from(regex.usage() == RegexUse::Rewrite && regex.as_str() != PathRewrite::WHOLE_PATH);
            let entry = self.result.regexes.entry((regex.usage(), regex.as_str().to_owned()));
            let copies = entry.or_insert(RegexCopies { regex, served: 0, closed: 0, routes: Vec::new() });
            copies.served = copies.served.saturating_add(served);
            copies.closed = copies.closed.saturating_add(closed);
            copies.routes.extend((copies.routes.last() != Some(source)).then(|| source.clone()));
        }
        self.loaded_bytes += bytes;
        (self.loaded_bytes <= QUOTA.bytes).then_some(RouteCost { bytes, rewrites, ..RouteCost::default() })
    }
}

impl Copies {
    fn times(self, factor: usize) -> Self {
        Self { total: self.total.saturating_mul(factor), of_host: self.of_host.saturating_mul(factor) }
    }
}

impl RouteCost {
    fn add(&mut self, more: Self, Copies { total, of_host }: Copies) {
        let add = |sum: &mut usize, more: usize, copies| *sum = sum.saturating_add(more.saturating_mul(copies));
        add(&mut self.bytes, more.bytes, total);
        add(&mut self.rewrites, more.rewrites, total);
        add(&mut self.matches, more.matches, of_host);
        add(&mut self.regex_matches, more.regex_matches, of_host);
    }
}

fn hosts_of(stored: &StoredResource) -> Vec<String> {
    let mut hosts = stored.resource.claimed_hosts();
    hosts.extend(
        stored.spec::<VirtualService>().into_iter().flat_map(|service| &service.hosts).map(|host| stored.fqdn(host)),
    );
    if let Some(route) = Route::of(stored) {
        hosts.extend(route.hostnames.iter().cloned());
        hosts.extend(route.parent_refs.iter().filter_map(|parent| {
            let target = parent.target(&route.id.namespace);
            match parent.attachment_point() {
                AttachmentPoint::Sidecar => Some(stored.domain.fqdn(target.name, target.namespace)),
                AttachmentPoint::Gateway => route.hostnames.is_empty().then(|| "*".to_owned()),
            }
        }));
    }
    let has_wildcard = hosts.first().is_none_or(|first| first.starts_with('*'));
    hosts.into_iter().filter(|host| !host.starts_with('*')).chain(has_wildcard.then(|| "*".to_owned())).collect()
}

fn copies<'a>(translator: &Translator<'a>, stored: &'a StoredResource) -> Copies {
    let mesh = translator.mesh;
    let (total, of_host) = match (&stored.resource.spec, Route::of(stored)) {
        (Spec::VirtualService(service), _) => {
            let names = service.gateways.iter().filter(|name| *name != MESH);
            let gateways: BTreeSet<_> = names.map(|name| gateway_id(name, &stored.id().namespace)).collect();
            let specs = gateways.iter().filter_map(|id| mesh.snapshot.get(id)?.spec::<Gateway>());
            let served: Vec<_> = specs.flat_map(|spec| &spec.servers).flat_map(Server::host_names).collect();
            let of_host = |host: String| {
                let at_gateways = served.iter().filter(|served| intersection(&host, served).is_some()).count();
                if service.is_for_sidecars() {
                    at_gateways.max(ports(mesh, &host, &stored.id().namespace))
                } else {
                    at_gateways
                }
            };
            (service.hosts.iter().map(|host| of_host(stored.fqdn(host))).sum(), gateways.len())
        }
        (_, Some(route)) => {
            let wildcards = route.hostnames.iter().filter(|hostname| hostname.starts_with('*')).count();
            let total = route.parent_refs.iter().filter_map(|parent| copies_at(mesh, route, parent)).sum();
            (total, route.hostnames.len().min(wildcards + 1))
        }
        // An Ingress is served on two ports, and under the aliases of its hosts.
        _ => {
            let hosts = translator.ingress_hosts(stored);
            let aliases = hosts.iter().map(|merged| merged.host.shared(&stored.id().namespace).aliases).max();
            (2 * (1 + aliases.unwrap_or_default()), 1)
        }
    };
    Copies { total: total.max(1), of_host: of_host.max(1) }
}

/// The ports of all hosts that a pattern covers at any proxy which gets a resource of `namespace`. It is at least 1,
/// because a sidecar also routes a host that the registry lacks.
///
/// The hosts of other namespaces count with at most [`FOREIGN_PORTS_MAX`] ports. Their owners could otherwise push this
/// namespace beyond its quota.
pub(super) fn ports(mesh: &Mesh, pattern: &str, namespace: &str) -> usize {
    let hosts: Vec<_> = if pattern.starts_with('*') {
        mesh.registry.all().filter(|host| covers(pattern, &host.name)).collect()
    } else {
        mesh.registry.named(pattern).iter().collect()
    };
    let sum = |is_own| {
        let chosen = hosts.iter().filter(|host| (host.namespace() == namespace) == is_own);
        chosen.map(|host| host.ports.len()).sum::<usize>()
    };
    (sum(true) + sum(false).min(FOREIGN_PORTS_MAX)).max(1)
}

/// One copy for each port of a Service, or for each listener, hostname and address of a Gateway.
fn copies_at(mesh: &Mesh, route: Route<'_>, parent: &ParentRef) -> Option<usize> {
    let id = parent.target(&route.id.namespace).id()?;
    if parent.attachment_point() == AttachmentPoint::Sidecar {
        return Some(Resolver::of(mesh).hosts(&id).iter().map(|host| host.ports.len()).sum());
    }
    let set = mesh.snapshot.get(&id)?.spec::<ListenerSet>();
    let gateway = set.map_or(Some(id.clone()), |set| set.parent_ref.target(&id.namespace).id())?;
    let gateway = mesh.snapshot.get(&gateway)?.spec::<KubernetesGateway>()?;
    let listeners =
        set.map_or(&gateway.listeners, |set| &set.listeners).iter().filter(|one| parent.selects(&one.name, one.port));
    Some(listeners.map(|listener| route.intersect_hostnames(listener).len()).sum::<usize>() * gateway.binds().len())
}
