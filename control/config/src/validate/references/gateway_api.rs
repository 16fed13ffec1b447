//! Reports the conditions of Gateway API resources that are not met.

use resources::{Code, Stored, kinds::gateway_api::ConditionError};

use super::{MeshIndex, References};
use crate::mesh::gateway_api::{NO_BACKEND, Report, Resolver};

/// Records the faults of a resource. The Gateway API accepts it all the same, and reports them in its status.
pub(super) fn check(stored: &Stored, mesh: &MeshIndex<'_>, references: &mut References) {
    let resolver = Resolver { snapshot: mesh.snapshot, catalog: mesh.catalog };
    let mut report = Report { resolver, stored, generation: 0, faults: Vec::new() };
    report.status();
    for (field, ConditionError { reason, message }) in report.faults {
        let code = (reason == NO_BACKEND).then_some(Code::NotFound);
        references.unresolved(code, stored.id(), field, format!("{reason}: {message}"), "");
    }
}
