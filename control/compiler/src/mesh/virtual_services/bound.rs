//! Finds the virtual services that apply to a proxy.

use resources::{
    MESH, StoredResource,
    kinds::{gateway::gateway_id, virtual_service::VirtualService},
    visible,
};

use crate::mesh::Snapshot;

/// A virtual service that is bound to a gateway, or to the sidecars.
pub(crate) struct BoundVirtualService<'a> {
    pub(crate) stored: &'a StoredResource,
    pub(crate) spec: &'a VirtualService,
    /// Its hosts as FQDNs.
    pub(crate) hosts: Vec<String>,
}

/// The virtual services that are bound to `gateway` (`NAMESPACE/NAME` or `mesh`) and visible in the namespace
/// `client_namespace`. The oldest first.
pub(crate) fn bound_to<'a>(
    snapshot: &'a Snapshot,
    gateway: &str,
    client_namespace: &str,
) -> Vec<BoundVirtualService<'a>> {
    let candidates: Vec<&StoredResource> = if gateway == MESH {
        snapshot.all::<VirtualService>().map(|(stored, _)| &**stored).collect()
    } else {
        snapshot.attached(&gateway_id(gateway, client_namespace))
    };
    let mut bound: Vec<_> = candidates
        .into_iter()
        .filter_map(|stored| bind_if_exported(snapshot, stored, gateway, client_namespace))
        .collect();
    bound.sort_by(|left, right| left.stored.age().cmp(&right.stored.age()));
    bound
}

/// As [`bind`], and the default `exportTo` of the `MeshConfig` applies, too.
pub(crate) fn bind_if_exported<'a>(
    snapshot: &Snapshot,
    stored: &'a StoredResource,
    gateway: &str,
    client_namespace: &str,
) -> Option<BoundVirtualService<'a>> {
    let bound = bind(stored, gateway, client_namespace)?;
    let export_to = snapshot.export_to_of_mesh_config(stored, &bound.spec.export_to);
    export_to.is_none_or(|to| visible(&to, &stored.id().namespace, client_namespace)).then_some(bound)
}

/// The virtual service, if it is bound to `gateway` and visible in the namespace `client_namespace`.
pub(super) fn bind<'a>(
    stored: &'a StoredResource,
    gateway: &str,
    client_namespace: &str,
) -> Option<BoundVirtualService<'a>> {
    let owner = &stored.id().namespace;
    let spec = if owner == client_namespace { stored.own() } else { stored }.spec::<VirtualService>()?;
    let is_bound = if spec.gateways.is_empty() {
        gateway == MESH
    } else {
        spec.gateways.iter().any(|name| gateway_name(name, owner) == gateway)
    };
    let hosts = || spec.hosts.iter().map(|host| stored.fqdn(host)).collect();
    (is_bound && visible(&spec.export_to, owner, client_namespace)).then(|| BoundVirtualService {
        stored,
        spec,
        hosts: hosts(),
    })
}

/// A gateway as `NAMESPACE/NAME`, or `mesh`.
pub(crate) fn gateway_name(name: &str, owner: &str) -> String {
    if name == MESH {
        return name.to_owned();
    }
    let id = gateway_id(name, owner);
    format!("{}/{}", id.namespace, id.name)
}
