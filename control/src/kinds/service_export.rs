//! `ServiceExport`: lets other clusters call the Service of the same name.

use std::sync::Arc;

use super::{ConfigKind, Kind, Names, service_import::ServiceImport};
use crate::{
    federation::{Peer, is_label},
    mesh::{Host, Snapshot, Stored, full_name},
    model::{Id, field::message},
    validate::{Check, MeshIndex, References},
};

message! {
    /// Who shares a Service.
    ServiceExport {
        /// Names of peers. Empty means all, also later ones.
        to: Vec<String>,
        /// This cluster's callers fail over to the services that these peers export under the same name.
        merge: bool,
    }
}

impl ConfigKind for ServiceExport {
    const NAMES: Names =
        Names { kind: "ServiceExport", group: "meshstore.io", versions: &["v1"], plural: "serviceexports", short: &[] };

    fn validate(&self, check: &mut Check) {
        if !is_label(&check.id().name) {
            check.issue("metadata.name", "an export has the name of its Service", "leave namespace and domain out");
        }
        for peer in self.to.iter().filter(|peer| !is_label(peer)) {
            check.issue("spec.to", format!("{peer:?} is not the name of a peer"), "an empty list means all peers");
        }
    }

    fn check_own_references(&self, stored: &Arc<Stored>, mesh: &MeshIndex<'_>, references: &mut References) {
        let service = Id { kind: Kind::Service, ..stored.id().clone() };
        if mesh.snapshot.get(&service).is_none() {
            let message = format!("there is no {service}");
            references.warn(stored.id(), "metadata.name", message, "it is exported as soon as it exists");
        }
        for peer in self.to.iter().filter(|peer| Peer::named(mesh.snapshot, peer).is_none()) {
            let message = format!("there is no peer {peer}");
            references.warn(stored.id(), "spec.to", message, "'meshstore federation list' shows the peers");
        }
    }
}

impl ServiceExport {
    /// The export of a host. Only Services have one.
    pub(crate) fn of_host<'a>(snapshot: &'a Snapshot, host: &Host) -> Option<&'a Self> {
        let id = host.is_service().then(|| Id { kind: Kind::ServiceExport, ..host.stored.id().clone() })?;
        snapshot.get(&id)?.spec()
    }

    /// Whether the service is shared with the peer of this name.
    pub(crate) fn is_for(&self, peer: &str) -> bool {
        self.to.is_empty() || self.to.iter().any(|name| name == peer)
    }
}

/// For an export or an import: the host of the local Service with the same name.
pub(crate) fn merged_host(id: &Id) -> Option<String> {
    let service = if id.kind == Kind::ServiceExport { &id.name } else { ServiceImport::service_and_peer(id)?.0 };
    Some(full_name(service, &id.namespace))
}
