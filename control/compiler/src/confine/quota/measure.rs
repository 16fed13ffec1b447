//! Measures the model of a resource's routes. The front end stops at the quota, and so does the compilation of regular
//! expressions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use model::{Action, Hosts, HttpRoute, PathRewrite, Placement, PolicyKind, Redirect, Routes, StringMatch, bytes_of};
use resources::{
    Id, MESH, Spec, StoredResource, covers, intersection,
    kinds::{
        gateway::{Gateway, Server, gateway_id},
        gateway_api::{AttachmentPoint, KubernetesGateway, ListenerSet, ParentRef, Route},
        virtual_service::VirtualService,
    },
};

use super::QUOTA;
use crate::{
    attach::route_settings,
    mesh::{
        Mesh,
        gateway_api::Resolver,
        namespace_trust::is_by_tenant,
        recording,
        route_quota::{Measurement, RouteCost},
    },
    translate::{Translator, istio},
};

/// The largest compiled regular expression, and the cache of its lazy DFA.
const COMPLEX_REGEX_BYTES: usize = 3 << 20;
/// About what a closed route has besides its match and its name.
const CLOSED_ROUTE_BYTES: usize = 256;

/// Measures the routes of a resource. `regexes` has the sizes that are known, and gets the new ones.
///
/// The routes of a delegate count for its root if a tenant has written that root. Otherwise they count for the
/// delegate.
pub(super) fn measure(
    translator: &Translator<'_>,
    id: &Id,
    regexes: &mut HashMap<String, Option<usize>>,
) -> Measurement {
    let mesh = translator.mesh;
    let Some(stored) = mesh.snapshot.peek(id) else { return Measurement::default() };
    let mut meter = Meter {
        mesh,
        regexes,
        built_bytes: 0,
        compiled_bytes: 0,
        result: Measurement { hosts: hosts_of(stored), ..Measurement::default() },
    };
    let (completed, reads) = recording(|| {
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
    });
    Measurement { reads, ..completed.map_or_else(|| unbounded(stored), |()| meter.result) }
}

/// The measurement of a resource that is too large to be built. Any of its routes may have a protection.
pub(super) fn unbounded(stored: &StoredResource) -> Measurement {
    let cost = RouteCost { bytes: usize::MAX, ..RouteCost::default() };
    Measurement { served: cost, closed: cost, hosts: hosts_of(stored), protects: true, ..Measurement::default() }
}

struct Meter<'a> {
    mesh: &'a Mesh,
    regexes: &'a mut HashMap<String, Option<usize>>,
    /// The size of one copy of all policies so far.
    built_bytes: usize,
    /// The size of the distinct regular expressions so far.
    compiled_bytes: usize,
    result: Measurement,
}

/// How many copies of a resource's routes the compiler makes. Each number is an upper bound.
#[derive(Clone, Copy)]
struct Copies {
    /// In all virtual hosts of all proxies.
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
            self.built_bytes += bytes_of(&route.policies);
            if self.built_bytes > QUOTA.bytes {
                return None;
            }
            // In the Gateway API, a backend gets its own copy of the route once its Service is deleted. That must close
            // no other route.
            let shares = if Route::of(stored).is_some() { route.backends().len().max(1) } else { 1 };
            self.add_route(&route, shares, copies);
        }
        Some(())
    }

    /// `shares` is the number of xDS routes that each match needs for the backends.
    fn add_route(&mut self, route: &HttpRoute, shares: usize, copies: Copies) {
        let forwards = matches!(route.action, Action::Forward(_)) && route.closures().next().is_none();
        self.result.protects |= !forwards || route.all_policies().any(|policy| policy.kind.restricts_access());
        let mut settings =
            RouteCost { bytes: bytes_of(&route.policies) + bytes_of(&route.action) / shares, ..RouteCost::default() };
        for policy in route.all_policies() {
            settings.bytes += match &*policy.kind {
                PolicyKind::PathRewrite(PathRewrite::Regex { pattern, .. }) => {
                    settings.rewrites += 1;
                    self.regex_bytes(pattern)
                }
                PolicyKind::PathRewrite(PathRewrite::Full(_)) => self.regex_bytes(PathRewrite::WHOLE_PATH),
                PolicyKind::Cors(cors) => {
                    cors.origins.iter().filter_map(StringMatch::regex).map(|regex| self.regex_bytes(regex)).sum()
                }
                _ => 0,
            };
        }
        if let Action::Redirect(Redirect { path: Some(PathRewrite::Regex { pattern, .. }), .. }) = &route.action {
            settings.rewrites += 1;
            settings.bytes += self.regex_bytes(pattern);
        }
        for matched in &route.matches {
            let regex_bytes: usize = matched.regexes().map(|regex| self.regex_bytes(regex)).sum();
            let bytes = bytes_of(&(matched, &route.name, &route.source)) + regex_bytes;
            let own = RouteCost { bytes, rewrites: 0, matches: 1, regex_matches: matched.regexes().count() };
            let copies = copies.times(matched.path.alternatives());
            self.result.closed.add(RouteCost { bytes: bytes + CLOSED_ROUTE_BYTES, ..own }, copies);
            self.result.served.add(own, copies.times(shares));
            self.result.served.add(settings, copies.times(shares));
        }
    }

    /// Once the compiled expressions alone fill the quota, each further one counts as the largest, and is not compiled.
    fn regex_bytes(&mut self, regex: &str) -> usize {
        if !self.result.regexes.contains_key(regex) && self.compiled_bytes <= QUOTA.bytes {
            let bytes = *self.regexes.entry(regex.to_owned()).or_insert_with(|| types::regex_bytes(regex));
            self.compiled_bytes += bytes.unwrap_or(COMPLEX_REGEX_BYTES);
            self.result.regexes.insert(regex.to_owned(), bytes);
        }
        self.result.regexes.get(regex).copied().flatten().unwrap_or(COMPLEX_REGEX_BYTES)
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

/// The ports of all hosts that a pattern covers. It is at least 1, because a sidecar also routes a host that the
/// registry lacks.
pub(super) fn ports(mesh: &Mesh, pattern: &str, namespace: &str) -> usize {
    let ports = if pattern.starts_with('*') {
        mesh.registry
            .visible_to(namespace)
            .filter(|host| covers(pattern, &host.name))
            .map(|host| host.ports.len())
            .sum()
    } else {
        mesh.registry.find(pattern, namespace).map_or(0, |host| host.ports.len())
    };
    ports.max(1)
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
