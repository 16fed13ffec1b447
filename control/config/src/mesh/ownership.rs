//! Which namespace owns a host name. A tenant may route a host only if its namespace owns the host, or if the owner shares it.
//!
//! - The oldest claim wins. A wildcard claims all names below it, so it owns the names that have no older claim.
//! - `*` claims nothing.
//! - Ownership never restricts an administrator.

use resources::{
    Id, Kind, StoredResource, covers,
    kinds::gateway::{Gateway, allowed_host},
};

use super::Snapshot;

/// The names that claim a host: the host itself, and each wildcard above it.
pub(crate) fn claiming_names(host: &str) -> impl Iterator<Item = String> {
    let wildcards = host.match_indices('.').map(|(dot, _)| format!("*{}", &host[dot..]));
    (!host.starts_with('*')).then(|| host.to_owned()).into_iter().chain(wildcards)
}

/// The key under which the snapshot indexes the resources of one kind that name a host. It lacks a namespace, so no resource has it.
pub(super) fn host_key(kind: Kind, host: &str) -> Id {
    Id { kind, namespace: String::new(), name: host.to_owned() }
}

/// The resource with the oldest claim to a host, among the Ingresses or Gateways that `competes` accepts.
pub(super) fn oldest_claim<'a>(
    snapshot: &'a Snapshot,
    kind: Kind,
    host: &str,
    competes: impl Fn(&'a StoredResource) -> bool,
) -> Option<&'a StoredResource> {
    let mut oldest = None;
    for name in claiming_names(host) {
        for stored in snapshot.attached(&host_key(kind, &name)) {
            // A timestamp has only whole seconds. Within one second, the order in the store decides.
            let claim = (stored.claim(&name).0, stored.created);
            if oldest.is_none_or(|(known, _)| claim < known) && competes(stored) {
                oldest = Some((claim, stored));
            }
            // The resources are ordered by their age, and no claim is older than its resource.
            if oldest.is_some_and(|((time, _), _)| time < stored.creation()) {
                break;
            }
        }
    }
    oldest.map(|(_, stored)| stored)
}

/// The one of Istio's Gateways that owns a host at some proxy.
#[derive(Clone, Copy)]
pub(crate) struct GatewayOwner<'a> {
    pub(crate) id: &'a Id,
    spec: &'a Gateway,
}

impl<'a> GatewayOwner<'a> {
    /// `competes` says whether the proxy has a Gateway.
    pub(crate) fn of(
        snapshot: &'a Snapshot,
        host: &str,
        competes: impl Fn(&StoredResource, &Gateway) -> bool,
    ) -> Option<Self> {
        let competes = |stored: &StoredResource| stored.spec().is_some_and(|spec| competes(stored, spec));
        let stored = oldest_claim(snapshot, Kind::Gateway, host, competes)?;
        Some(Self { id: stored.id(), spec: stored.spec()? })
    }

    /// Whether the `hosts` of its servers let `namespace` route the host.
    pub(crate) fn admits(self, host: &str, namespace: &str) -> bool {
        let entries = self.spec.servers.iter().flat_map(|server| &server.hosts);
        let mut shared = entries.filter_map(|entry| allowed_host(entry, &self.id.namespace, namespace));
        self.id.namespace == namespace || shared.any(|pattern| covers(pattern, host))
    }
}
