//! Users, roles, and authentication.

use crate::{
    Client, ClientError, Header, Password, PermissionKind,
    transport::{Retry, rpc},
};
use proto::{
    authpb,
    etcdserverpb::{self as pb, auth_client::AuthClient},
};
use types::{KeyRange, Revision};

/// Whether authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthStatusResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision.
    pub revision: Revision,
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// Increases with each change of users and roles.
    pub auth_revision: u64,
}

/// Names of users or roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamesResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision.
    pub revision: Revision,
    /// The names, in the server's order.
    pub names: Vec<String>,
}

/// A permission for a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// Whether the permission is for reading, for writing, or for both.
    pub kind: PermissionKind,
    /// The keys.
    pub range: KeyRange,
}

impl Permission {
    fn from_wire(permission: authpb::Permission) -> Result<Self, ClientError> {
        let unknown = |_| ClientError::Protocol("unknown permission type");
        let kind = PermissionKind::try_from(permission.perm_type).map_err(unknown)?;
        Ok(Self { kind, range: KeyRange::from_wire(permission.key, permission.range_end) })
    }

    fn into_wire(self) -> authpb::Permission {
        let (key, range_end) = crate::kv::range_to_wire(&self.range);
        authpb::Permission { perm_type: self.kind.into(), key, range_end }
    }
}

/// The permissions of a role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleGetResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision.
    pub revision: Revision,
    /// The permissions, in the server's order.
    pub permissions: Vec<Permission>,
}

type HeaderResult = Result<(Header, Revision), ClientError>;

/// etcd's `Auth` service. Changes return the responding member and the store's revision. They fail with
/// [`ClientError::Rejected`] if a name exists already or is unknown, and with [`ClientError::Denied`] without the role
/// `root`.
impl Client {
    /// Enables authentication. The user `root` must have the role `root`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if `root` lacks that role.
    pub async fn auth_enable(&self) -> HeaderResult {
        let response = rpc!(self, Retry::IfUnsent, AuthClient::auth_enable(pb::AuthEnableRequest {}))?;
        Header::with_revision(response.header, None)
    }

    /// Disables authentication.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn auth_disable(&self) -> HeaderResult {
        let response = rpc!(self, Retry::IfUnsent, AuthClient::auth_disable(pb::AuthDisableRequest {}))?;
        Header::with_revision(response.header, None)
    }

    /// Whether authentication is enabled.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn auth_status(&self) -> Result<AuthStatusResponse, ClientError> {
        let response = rpc!(self, Retry::Always, AuthClient::auth_status(pb::AuthStatusRequest {}))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        let pb::AuthStatusResponse { enabled, auth_revision, .. } = response;
        Ok(AuthStatusResponse { header, revision, enabled, auth_revision })
    }

    /// Adds a user. Without a password, the user can only log in by certificate.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn user_add(&self, name: &str, password: Option<&Password>) -> HeaderResult {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.map_or_default(Password::expose_secret),
            options: Some(authpb::UserAddOptions { no_password: password.is_none() }),
            hashed_password: String::new(),
        };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::user_add(request))?.header, None)
    }

    /// The roles of a user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn user_get(&self, name: &str) -> Result<NamesResponse, ClientError> {
        let request = pb::AuthUserGetRequest { name: name.to_owned() };
        let response = rpc!(self, Retry::Always, AuthClient::user_get(request))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        Ok(NamesResponse { header, revision, names: response.roles })
    }

    /// All users.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn user_list(&self) -> Result<NamesResponse, ClientError> {
        let response = rpc!(self, Retry::Always, AuthClient::user_list(pb::AuthUserListRequest {}))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        Ok(NamesResponse { header, revision, names: response.users })
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn user_delete(&self, name: &str) -> HeaderResult {
        let request = pb::AuthUserDeleteRequest { name: name.to_owned() };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::user_delete(request))?.header, None)
    }

    /// Changes a user's password.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn user_change_password(&self, name: &str, password: &Password) -> HeaderResult {
        let request = pb::AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password: password.expose_secret(),
            hashed_password: String::new(),
        };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::user_change_password(request))?.header, None)
    }

    /// Grants a role to a user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn user_grant_role(&self, user: &str, role: &str) -> HeaderResult {
        let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::user_grant_role(request))?.header, None)
    }

    /// Revokes a role from a user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn user_revoke_role(&self, user: &str, role: &str) -> HeaderResult {
        let request = pb::AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::user_revoke_role(request))?.header, None)
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn role_add(&self, name: &str) -> HeaderResult {
        let request = pb::AuthRoleAddRequest { name: name.to_owned() };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::role_add(request))?.header, None)
    }

    /// The permissions of a role.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn role_get(&self, name: &str) -> Result<RoleGetResponse, ClientError> {
        let request = pb::AuthRoleGetRequest { role: name.to_owned() };
        let response = rpc!(self, Retry::Always, AuthClient::role_get(request))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        let permissions = response.perm.into_iter().map(Permission::from_wire).collect::<Result<_, _>>()?;
        Ok(RoleGetResponse { header, revision, permissions })
    }

    /// All roles.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn role_list(&self) -> Result<NamesResponse, ClientError> {
        let response = rpc!(self, Retry::Always, AuthClient::role_list(pb::AuthRoleListRequest {}))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        Ok(NamesResponse { header, revision, names: response.roles })
    }

    /// Deletes a role, and revokes it from all users.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn role_delete(&self, name: &str) -> HeaderResult {
        let request = pb::AuthRoleDeleteRequest { role: name.to_owned() };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::role_delete(request))?.header, None)
    }

    /// Grants a permission to a role. It replaces a permission for exactly the same keys.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn role_grant_permission(&self, role: &str, permission: Permission) -> HeaderResult {
        let request = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(permission.into_wire()) };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::role_grant_permission(request))?.header, None)
    }

    /// Revokes the permission for exactly these keys.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn role_revoke_permission(&self, role: &str, range: &KeyRange) -> HeaderResult {
        let (key, range_end) = crate::kv::range_to_wire(range);
        let request = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        Header::with_revision(rpc!(self, Retry::IfUnsent, AuthClient::role_revoke_permission(request))?.header, None)
    }
}
