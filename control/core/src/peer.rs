//! The identity of callers, from the certificate of their connection.

use tls::PeerInfo;
use tonic::{Request, Status};
use types::{SpiffeId, UserRole};

/// The caller's SPIFFE ID.
///
/// # Errors
/// `Unauthenticated` for a caller without a certificate of the mesh.
pub fn caller<T>(request: &Request<T>) -> Result<SpiffeId, Status> {
    identity(request.extensions().get())
}

pub(crate) fn identity(peer: Option<&PeerInfo>) -> Result<SpiffeId, Status> {
    let id = peer.and_then(|peer| peer.spiffe_id.clone());
    id.ok_or_else(|| Status::unauthenticated("this service requires a client certificate of the mesh"))
}

/// Requires the certificate of a user with at least this role, and returns its identity.
///
/// # Errors
/// `PermissionDenied` for other callers.
pub fn require_role<T>(request: &Request<T>, min_role: UserRole) -> Result<SpiffeId, Status> {
    let id = caller(request)?;
    require_user(&id, min_role).map(|()| id)
}

pub(crate) fn require_user(id: &SpiffeId, min_role: UserRole) -> Result<(), Status> {
    if id.user().is_some_and(|(role, _)| role >= min_role) {
        return Ok(());
    }
    Err(Status::permission_denied(match min_role {
        UserRole::Viewer => format!("{id} is not a viewer, an editor or an administrator of the cluster"),
        UserRole::Editor => format!("{id} is not an editor or an administrator of the cluster"),
        UserRole::Administrator => format!("{id} is not an administrator of the cluster"),
    }))
}
