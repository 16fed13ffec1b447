//! Reports the conditions of Gateway API resources that are not met.

use resources::{Code, StoredResource, kinds::gateway_api::ConditionError};

use super::References;
use crate::{
    mesh::{
        Mesh,
        gateway_api::{NO_BACKEND, Resolver},
    },
    validate::gateway_api_status::StatusBuilder,
};

/// Records the errors of a resource. The Gateway API still accepts it, and reports them in its status.
pub(super) fn check(stored: &StoredResource, mesh: &Mesh, references: &mut References) {
    let mut builder = StatusBuilder { resolver: Resolver::of(mesh), stored, generation: 0, errors: Vec::new() };
    builder.status();
    for (field, ConditionError { reason, message }) in builder.errors {
        let code = (reason == NO_BACKEND).then_some(Code::NotFound);
        references.unresolved(code, stored.id(), field, format!("{reason}: {message}"), "");
    }
}
