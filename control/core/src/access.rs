//! Checks a caller's certificate against the table in [`types::access`], for each port with a certificate of the mesh.

use tls::PeerInfo;
use tonic::Status;
use types::{
    SYSTEM_NAMESPACE, SpiffeId,
    UserRole::{Administrator, Viewer},
    access::{
        self,
        Callers::{
            Members, Store, Unauthenticated, Users, UsersAndMembers, Workloads, WorkloadsAndHosts, WorkloadsAndMembers,
        },
    },
};

use crate::peer::{self, require_user};

/// Checks that the peer may call the gRPC method `/SERVICE/METHOD`, or request an HTTP path.
///
/// # Errors
/// `Unimplemented` for an unknown path, `Unauthenticated` without a certificate, otherwise `PermissionDenied`.
pub fn authorize(path: &str, peer: &PeerInfo) -> Result<(), Status> {
    let callers =
        access::callers(path).ok_or_else(|| Status::unimplemented("the server has no such method or path"))?;
    let id = || peer::identity(Some(peer));
    match callers {
        Unauthenticated => Ok(()),
        // Any identity passes here, because the store checks that identity's permissions itself.
        Store(_) => id().map(drop),
        WorkloadsAndHosts if id()?.host().is_some() => Ok(()),
        Members | UsersAndMembers | WorkloadsAndMembers if id()?.has_service_account(SYSTEM_NAMESPACE, "server") => {
            Ok(())
        }
        Workloads | WorkloadsAndHosts | WorkloadsAndMembers => require_workload(&id()?),
        Members => require_user(&id()?, Administrator),
        UsersAndMembers => require_user(&id()?, Viewer),
        Users(min_role) => require_user(&id()?, min_role),
    }
}

fn require_workload(id: &SpiffeId) -> Result<(), Status> {
    if id.is_administrator() || (id.service_account().is_some() && !id.is_reserved()) {
        return Ok(());
    }
    Err(Status::permission_denied(format!("{id} is not a workload, and only their proxies may do this")))
}
