//! Who is calling. Both ports and the dashboard find that out by [`Caller::authenticate`].

use std::{collections::BTreeSet, sync::Arc};

use compiler::Snapshot;
use resources::{Id, Kind};
use tls::PeerInfo;
use tonic::{Request, Status};
use types::{SpiffeId, UserRole};

use crate::{
    certificates::CertificateLog,
    login::{Login, LoginSource, Namespaces},
};

/// The holder of a certificate of this mesh: a user, a workload, a host or a member.
#[derive(Clone, Debug, derive_more::Deref, derive_more::Display)]
#[display("{id}")]
pub struct Caller {
    /// The identity in its certificate.
    #[deref]
    pub id: SpiffeId,
    login: Option<Arc<Login>>,
}

impl From<SpiffeId> for Caller {
    /// Makes a caller for code in this process. It has no login record, so the identity of a login gets no namespace
    /// this way.
    fn from(id: SpiffeId) -> Self {
        Self { id, login: None }
    }
}

impl Caller {
    /// Checks a certificate against the CA log. TLS has verified it: just now, or at the start of a dashboard session.
    ///
    /// # Errors
    /// `PermissionDenied` if it gives no access any more. `Unavailable` if this member does not know the login yet.
    pub fn authenticate(id: SpiffeId, serial: &[u8; 16], ca_log: &dyn CertificateLog) -> Result<Self, Status> {
        if id.user().is_none() {
            return Ok(id.into());
        }
        if ca_log.is_revoked(serial) {
            return Err(Status::permission_denied("this credential was revoked"));
        }
        // A user's certificate is valid for up to a year. One that cannot be revoked must not keep its access.
        if ca_log.is_lost_by_restore(serial) {
            let remedy = if id.is_login() { "log in again" } else { "an administrator has to create a new one" };
            return Err(Status::permission_denied(format!(
                "this credential is newer than the backup from which the cluster was restored: {remedy}"
            )));
        }
        let unknown = || Status::unavailable("this member does not know the login yet: try again");
        let login = id.is_login().then(|| ca_log.login(serial).map(Arc::new).ok_or_else(unknown)).transpose()?;
        Ok(Self { id, login })
    }

    /// Its name in the history.
    pub fn name(&self) -> String {
        let of_certificate = || self.id.service_account().map_or_default(|(_, name)| name.to_string());
        self.login.as_ref().map_or_else(of_certificate, |login| login.name.clone())
    }

    /// The namespaces whose configuration and metrics it sees, if it is a user.
    pub fn namespaces(&self) -> &Namespaces {
        static NONE: Namespaces = Namespaces::Only(BTreeSet::new());
        match &self.login {
            Some(login) => &login.namespaces,
            None if self.id.is_login() => &NONE,
            None => &Namespaces::All,
        }
    }

    /// Whether it may see single requests to a namespace, with their paths. The empty name stands for the whole mesh.
    pub fn sees_requests(&self, namespace: &str, snapshot: &Snapshot) -> bool {
        match self.id.user() {
            Some((UserRole::Editor, name)) if !self.id.is_login() => {
                snapshot.get(&Id::new(Kind::EditorGrant, namespace, name)).is_some()
            }
            _ => self.namespaces().contains(namespace),
        }
    }

    /// Whether this `EditorGrant` is for this editor.
    pub(crate) fn has_grant(&self, grant: &Id) -> bool {
        match self.login.as_ref().map(|login| &login.source) {
            Some(LoginSource::Oidc { grants, .. }) => grants.contains(&(grant.namespace.clone(), grant.name.clone())),
            _ => !self.id.is_login() && self.id.user() == Some((UserRole::Editor, &grant.name)),
        }
    }

    /// The namespaces that Kubernetes' RBAC lets it edit. `None` unless it has logged in by Kubernetes.
    pub(crate) fn edited_in_kubernetes(&self) -> Option<&BTreeSet<String>> {
        match &self.login.as_ref()?.source {
            LoginSource::Kubernetes { edited, .. } => Some(edited),
            LoginSource::Oidc { .. } => None,
        }
    }

    /// The caller of a request. For a login, the listener has added the `Caller` to the request. Any other caller is
    /// made from its certificate alone.
    pub fn of_request(extensions: &tonic::Extensions) -> Result<Self, Status> {
        extensions.get().cloned().map_or_else(|| identity(extensions.get()).map(Self::from), Ok)
    }
}

/// The caller of a request.
///
/// # Errors
/// `Unauthenticated` for a caller without a certificate of the mesh.
pub fn caller<T>(request: &Request<T>) -> Result<Caller, Status> {
    Caller::of_request(request.extensions())
}

pub(crate) fn identity(peer: Option<&PeerInfo>) -> Result<SpiffeId, Status> {
    let id = peer.and_then(|peer| peer.spiffe_id.clone());
    id.ok_or_else(|| Status::unauthenticated("this service requires a client certificate of the mesh"))
}

/// Requires the certificate of a user with at least this role, and returns its identity.
///
/// # Errors
/// `PermissionDenied` for other callers.
pub fn require_role<T>(request: &Request<T>, min_role: UserRole) -> Result<Caller, Status> {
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
