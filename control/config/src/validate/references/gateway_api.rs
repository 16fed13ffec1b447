//! Reports the conditions of Gateway API resources that are not met.

use resources::{Stored, kinds::gateway_api::Fault};

use super::{MeshIndex, References};
use crate::mesh::gateway_api::{NO_BACKEND, Report, Resolver};

/// Warns of the faults of a resource.
pub(super) fn check(stored: &Stored, mesh: &MeshIndex<'_>, references: &mut References) {
    let resolver = Resolver { snapshot: mesh.snapshot, catalog: mesh.catalog };
    let mut report = Report { resolver, stored, faults: Vec::new() };
    report.status();
    for (field, Fault { reason, message }) in report.faults {
        let message = format!("{reason}: {message}");
        if reason == NO_BACKEND {
            references.warn_of_missing(stored.id(), field, message);
        } else {
            references.warn(stored.id(), field, message, "");
        }
    }
}
