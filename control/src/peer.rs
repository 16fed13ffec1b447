//! The identity of callers, from the certificate of their connection.

use tls::PeerInfo;
use tonic::{Request, Status};
use types::{SYSTEM_NAMESPACE, SpiffeId};

const SERVER: &str = "server";

/// The caller's SPIFFE ID.
///
/// # Errors
/// `Unauthenticated` for a caller without a certificate of the mesh.
pub fn caller<T>(request: &Request<T>) -> Result<SpiffeId, Status> {
    let peer = request.extensions().get::<PeerInfo>();
    let id = peer.and_then(|peer| peer.spiffe_id.clone());
    id.ok_or_else(|| Status::unauthenticated("this service requires a client certificate of the mesh"))
}

/// Requires the certificate of an administrator of the cluster.
///
/// # Errors
/// `PermissionDenied` for other callers.
pub fn require_admin<T>(request: &Request<T>) -> Result<(), Status> {
    let id = caller(request)?;
    if id.is_administrator() {
        return Ok(());
    }
    Err(permission_denied(&id))
}

/// Requires the certificate of an administrator of the cluster or of a member.
///
/// # Errors
/// `PermissionDenied` for other callers.
pub fn require_operator<T>(request: &Request<T>) -> Result<(), Status> {
    let id = caller(request)?;
    if id.is_administrator() || id.has_account(SYSTEM_NAMESPACE, SERVER) {
        return Ok(());
    }
    Err(permission_denied(&id))
}

fn permission_denied(id: &SpiffeId) -> Status {
    Status::permission_denied(format!("{id} is not an administrator of the cluster"))
}
