//! What the resources of the Gateway API do to the requests of a service.

use resources::{
    StoredResource,
    kinds::gateway_api::{ListenerSpec, Route},
};

use super::routes::routes_to;
use crate::{
    compile::CompiledMesh,
    mesh::{
        Host,
        gateway_api::{Resolver, backend_tls},
    },
    translate::Translator,
};

/// Describes the listeners that have a route to `host`. `None` if no listener has such a route.
pub(super) fn listeners(
    compiled: &CompiledMesh,
    owner: &StoredResource,
    listeners: &[ListenerSpec],
    host: &Host,
) -> Option<String> {
    let resolver = Resolver::of(compiled);
    let routes_here = |route: Route<'_>| {
        compiled
            .snapshot
            .get(route.id)
            .is_some_and(|stored| routes_to(&Translator::new(compiled).routes_of(stored), &host.name))
    };
    let used = listeners
        .iter()
        .filter(|listener| resolver.routes_of_listener(owner.id(), listener).into_iter().any(routes_here));
    let ports: Vec<_> =
        used.map(|one| format!("port {} for {}", one.port, one.hostname.as_deref().unwrap_or("all hosts"))).collect();
    (!ports.is_empty()).then(|| format!("Accepts ingress traffic on {}.", ports.join("; ")))
}

/// Describes the effect of a `BackendTLSPolicy`. `None` unless the policy applies to a port of `host`.
pub(super) fn policy(compiled: &CompiledMesh, stored: &StoredResource, host: &Host) -> Option<String> {
    let mut all = host.ports.iter().filter_map(|port| backend_tls(&compiled.snapshot, host, port));
    all.find(|tls| tls.policy == stored.id()).map(|tls| format!("Clients originate TLS with the SNI {}.", tls.sni))
}
