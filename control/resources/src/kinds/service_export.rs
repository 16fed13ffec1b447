//! `ServiceExport`: lets other clusters call the Service of the same name.

use super::{
    ConfigKind, Kind, KindNames,
    check::{ResourceCheck, is_dns_label},
    resource::Id,
    service_import::ServiceImport,
};
use crate::document::field::message;

message! {
    /// Lets federated clusters call the Service with the same name and namespace.
    ServiceExport {
        /// The names of the peers that may call it. Default: all peers, including future ones.
        to: Vec<String>,
        /// Lets this cluster's clients fail over to the services that those peers export under the same name.
        merge: bool,
    }
}

impl ConfigKind for ServiceExport {
    const NAMES: KindNames = KindNames::meshstore("ServiceExport", "serviceexports", &[]);

    fn validate(&self, check: &mut ResourceCheck) {
        if !is_dns_label(&check.id().name) {
            check.error("metadata.name", "an export has the name of its Service", "leave namespace and domain out");
        }
        for peer in self.to.iter().filter(|peer| !is_dns_label(peer)) {
            check.error("spec.to", format!("{peer:?} is not the name of a peer"), "an empty list means all peers");
        }
    }
}

impl ServiceExport {
    /// Whether the service is shared with the peer of this name.
    pub fn is_for(&self, peer: &str) -> bool {
        self.to.is_empty() || self.to.iter().any(|name| name == peer)
    }
}

/// For an export or an import: the host of the local Service with the same name.
pub fn merged_host(id: &Id, domain: &types::ClusterDomain) -> Option<String> {
    let service = if id.kind == Kind::ServiceExport { &id.name } else { ServiceImport::service_and_peer(id)?.0 };
    Some(domain.fqdn(service, &id.namespace))
}
