//! How many copies of a route the compiler makes for gateways. Each number is an upper bound.
//!
//! - A virtual service is copied for each Gateway that it names, and for each host of its servers.
//! - A route of the Gateway API is copied for each listener and hostname. That of a wildcard is also the fallback of each hostname
//!   that the wildcard covers.

use std::collections::{BTreeMap, BTreeSet};

use resources::{
    Id, MESH, Resource, Spec, intersection,
    kinds::{gateway::gateway_id, gateway_api::ParentRef},
};

/// The gateways of a mesh, and the hostnames of their routes.
#[derive(Default)]
pub(super) struct RouteCopies<'a> {
    gateways: BTreeMap<&'a Id, &'a Spec>,
    /// The number of hostnames that routes give each parent.
    of_parent: BTreeMap<Id, usize>,
    /// The number of hostnames of routes that end with each suffix, such as `.example.com`.
    of_suffix: BTreeMap<&'a str, usize>,
}

impl<'a> RouteCopies<'a> {
    pub(super) fn new(mesh: &[&'a Resource]) -> Self {
        let mut copies = Self::default();
        for resource in mesh.iter().copied() {
            if matches!(resource.spec, Spec::Gateway(_) | Spec::KubernetesGateway(_) | Spec::ListenerSet(_)) {
                copies.gateways.insert(&resource.id, &resource.spec);
            }
            let (parents, hostnames) = attachment(resource);
            for parent in parents.iter().filter_map(|parent| parent.target(&resource.id.namespace).id()) {
                *copies.of_parent.entry(parent).or_default() += hostnames.len();
            }
            for hostname in hostnames {
                for (dot, _) in hostname.match_indices('.') {
                    *copies.of_suffix.entry(&hostname[dot..]).or_default() += 1;
                }
            }
        }
        copies
    }

    /// The copies of a route in all virtual hosts of all gateways.
    pub(super) fn total(&self, route: &Resource) -> usize {
        let mut total = 0_usize;
        if let Spec::VirtualService(service) = &route.spec {
            for id in bound_gateways(route) {
                let Some(Spec::Gateway(gateway)) = self.gateways.get(&id).copied() else { continue };
                for server in &gateway.servers {
                    for served in server.host_names() {
                        total += service.hosts.iter().filter(|host| intersection(host, served).is_some()).count();
                    }
                }
            }
        }
        let (parents, hostnames) = attachment(route);
        for parent in parents {
            let Some(id) = parent.target(&route.id.namespace).id() else { continue };
            let (listeners, addresses) = match self.gateways.get(&id).copied() {
                Some(Spec::KubernetesGateway(gateway)) => (&gateway.listeners, gateway.binds().len()),
                Some(Spec::ListenerSet(set)) => {
                    let gateway = set.parent_ref.target(&id.namespace).id();
                    match gateway.and_then(|gateway| self.gateways.get(&gateway).copied()) {
                        Some(Spec::KubernetesGateway(gateway)) => (&set.listeners, gateway.binds().len()),
                        _ => continue,
                    }
                }
                _ => continue,
            };
            for listener in listeners.iter().filter(|listener| parent.selects(&listener.name, listener.port)) {
                let hosts = hostnames.iter().filter_map(|own| intersection(own, listener.hostname()));
                let hosts = hosts.chain(hostnames.is_empty().then(|| listener.hostname()));
                let copies: usize = hosts.map(|host| 1 + self.covered(&id, host)).sum();
                total = total.saturating_add(copies.saturating_mul(addresses));
            }
        }
        total
    }

    /// The number of hostnames at a parent that fall back to the routes of `host`.
    fn covered(&self, parent: &Id, host: &str) -> usize {
        let all = self.of_parent.get(parent).copied().unwrap_or_default();
        match host.strip_prefix('*') {
            None => 0,
            Some("") => all,
            Some(suffix) => self.of_suffix.get(suffix).copied().unwrap_or_default().min(all),
        }
    }
}

/// The copies of a route in one virtual host, all of which a proxy may try on one request.
pub(super) fn per_virtual_host(route: &Resource) -> usize {
    let (_, hostnames) = attachment(route);
    let wildcards = hostnames.iter().filter(|hostname| hostname.starts_with('*')).count();
    hostnames.len().min(wildcards + 1).max(bound_gateways(route).len()).max(1)
}

/// The Gateways of a virtual service.
fn bound_gateways(route: &Resource) -> BTreeSet<Id> {
    let Spec::VirtualService(service) = &route.spec else { return BTreeSet::new() };
    service.gateways.iter().filter(|name| *name != MESH).map(|name| gateway_id(name, &route.id.namespace)).collect()
}

/// The parents and hostnames of an `HTTPRoute` or `GRPCRoute`.
fn attachment(route: &Resource) -> (&[ParentRef], &[String]) {
    match &route.spec {
        Spec::HttpRoute(spec) => (spec.parent_refs.as_slice(), spec.hostnames.as_slice()),
        Spec::GrpcRoute(spec) => (spec.parent_refs.as_slice(), spec.hostnames.as_slice()),
        _ => (&[], &[]),
    }
}
