//! What the resources of the Gateway API do to the requests of a service.

use resources::{Id, StoredResource, kinds::gateway_api::ListenerSpec};

use crate::{
    compile::CompiledMesh,
    mesh::{
        Host,
        gateway_api::{Resolver, backend_tls},
    },
};

/// Describes the listeners with a route that `calls` the service. `None` if no listener has such a route.
pub(super) fn listeners(
    compiled: &CompiledMesh,
    owner: &StoredResource,
    listeners: &[ListenerSpec],
    calls: impl Fn(&Id) -> bool,
) -> Option<String> {
    let resolver = Resolver::of(compiled);
    let used = listeners
        .iter()
        .filter(|listener| resolver.routes_of_listener(owner.id(), listener).into_iter().any(|route| calls(route.id)));
    let ports: Vec<_> =
        used.map(|one| format!("port {} for {}", one.port, one.hostname.as_deref().unwrap_or("all hosts"))).collect();
    (!ports.is_empty()).then(|| format!("Accepts ingress traffic on {}.", ports.join("; ")))
}

/// Describes the effect of a `BackendTLSPolicy`. `None` unless the policy applies to a port of `host`.
pub(super) fn policy(compiled: &CompiledMesh, stored: &StoredResource, host: &Host) -> Option<String> {
    let mut all = host.ports.iter().filter_map(|port| backend_tls(&compiled.snapshot, host, port));
    all.find(|tls| tls.policy == stored.id()).map(|tls| format!("Clients originate TLS with the SNI {}.", tls.sni))
}
