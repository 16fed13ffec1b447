//! Reports the conditions of Gateway API resources that are not met.

use resources::{Code, Stored, kinds::gateway_api::ConditionError};

use super::{MeshIndex, References};
use crate::mesh::gateway_api::{NO_BACKEND, Resolver, StatusBuilder};

/// Records the errors of a resource. The Gateway API still accepts it, and reports them in its status.
pub(super) fn check(stored: &Stored, mesh: &MeshIndex<'_>, references: &mut References) {
    let resolver = Resolver { snapshot: mesh.snapshot, catalog: mesh.catalog };
    let mut builder = StatusBuilder { resolver, stored, generation: 0, errors: Vec::new() };
    builder.status();
    for (field, ConditionError { reason, message }) in builder.errors {
        let code = (reason == NO_BACKEND).then_some(Code::NotFound);
        references.unresolved(code, stored.id(), field, format!("{reason}: {message}"), "");
    }
}
