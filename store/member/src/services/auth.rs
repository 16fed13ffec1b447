//! etcd's `Auth` service: login, users, roles and permissions.
//!
//! - Passwords are hashed or checked here. They are never passed on.

use std::{ops::RangeInclusive, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use proto::{
    audited,
    etcdserverpb::{self as pb, auth_server::Auth},
};
use store::{AuthCommand, AuthRejection, Command, CommandResponse, PasswordHash, Principal, Rejection};
use tonic::{Request, Response, Status};
use types::KeyRange;
use zeroize::Zeroizing;

use crate::{
    auth::{caller::Caller, passwords::Password},
    core::Core,
    wire::{
        convert,
        status::{auth_rejected, rejected, unexpected_response},
    },
};

/// How often a login is retried if users or roles change while the password is checked.
const LOGIN_ATTEMPTS: usize = 5;
/// Accepted costs of a hash that the client sends. Each step doubles the work.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=16;

/// Implements etcd's `Auth` service.
#[derive(Clone, Debug)]
pub(crate) struct AuthService(pub(crate) Arc<Core>);

type RpcResult<T> = Result<Response<T>, Status>;
type Header = Option<pb::ResponseHeader>;

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(&self, request: Request<pb::AuthEnableRequest>) -> RpcResult<pb::AuthEnableResponse> {
        let (header, event) = self.change(request, |_| AuthCommand::Enable).await?;
        Ok(audited(pb::AuthEnableResponse { header }, event))
    }

    async fn auth_disable(&self, request: Request<pb::AuthDisableRequest>) -> RpcResult<pb::AuthDisableResponse> {
        let (header, event) = self.change(request, |_| AuthCommand::Disable).await?;
        Ok(audited(pb::AuthDisableResponse { header }, event))
    }

    async fn user_delete(&self, request: Request<pb::AuthUserDeleteRequest>) -> RpcResult<pb::AuthUserDeleteResponse> {
        let (header, event) = self.change(request, |request| AuthCommand::UserDelete { name: request.name }).await?;
        Ok(audited(pb::AuthUserDeleteResponse { header }, event))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> RpcResult<pb::AuthUserGrantRoleResponse> {
        let (header, event) = self
            .change(request, |request| AuthCommand::UserGrantRole { user: request.user, role: request.role })
            .await?;
        Ok(audited(pb::AuthUserGrantRoleResponse { header }, event))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> RpcResult<pb::AuthUserRevokeRoleResponse> {
        let (header, event) = self
            .change(request, |request| AuthCommand::UserRevokeRole { user: request.name, role: request.role })
            .await?;
        Ok(audited(pb::AuthUserRevokeRoleResponse { header }, event))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> RpcResult<pb::AuthRoleAddResponse> {
        let (header, event) = self.change(request, |request| AuthCommand::RoleAdd { name: request.name }).await?;
        Ok(audited(pb::AuthRoleAddResponse { header }, event))
    }

    async fn role_delete(&self, request: Request<pb::AuthRoleDeleteRequest>) -> RpcResult<pb::AuthRoleDeleteResponse> {
        let (header, event) = self.change(request, |request| AuthCommand::RoleDelete { name: request.role }).await?;
        Ok(audited(pb::AuthRoleDeleteResponse { header }, event))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<pb::AuthRoleGrantPermissionResponse> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let perm = request.perm.ok_or_else(|| auth_rejected(AuthRejection::PermissionNotGiven))?;
        let command = AuthCommand::RoleGrantPermission { role: request.name, permission: convert::permission(perm)? };
        let (header, event) = self.propose(command, &caller).await?;
        Ok(audited(pb::AuthRoleGrantPermissionResponse { header }, event))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<pb::AuthRoleRevokePermissionResponse> {
        let (header, event) = self
            .change(request, |request| AuthCommand::RoleRevokePermission {
                role: request.role,
                keys: KeyRange::from_wire(request.key, request.range_end),
            })
            .await?;
        Ok(audited(pb::AuthRoleRevokePermissionResponse { header }, event))
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> RpcResult<pb::AuthUserAddResponse> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let password = if request.options.is_some_and(|options| options.no_password) {
            None
        } else {
            Some(self.hashed(Zeroizing::new(request.password), &request.hashed_password).await?)
        };
        let command = AuthCommand::UserAdd { name: request.name, password };
        let (header, event) = self.propose(command, &caller).await?;
        Ok(audited(pb::AuthUserAddResponse { header }, event))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> RpcResult<pb::AuthUserChangePasswordResponse> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let password = self.hashed(Zeroizing::new(request.password), &request.hashed_password).await?;
        let command = AuthCommand::UserChangePassword { name: request.name, password };
        let (header, event) = self.propose(command, &caller).await?;
        Ok(audited(pb::AuthUserChangePasswordResponse { header }, event))
    }

    async fn authenticate(&self, request: Request<pb::AuthenticateRequest>) -> RpcResult<pb::AuthenticateResponse> {
        // A service account needs no password. After this error, etcd's clients go on without a token.
        if Caller::of(&request).service_account().is_some() {
            return Err(auth_rejected(AuthRejection::NotEnabled));
        }
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        let token = self.log_in(&name, &Zeroizing::new(password)).await?;
        Ok(Response::new(pb::AuthenticateResponse { header: Some(self.header()), token }))
    }

    async fn auth_status(&self, _request: Request<pb::AuthStatusRequest>) -> RpcResult<pb::AuthStatusResponse> {
        self.0.wait_for_read_index().await?;
        let auth = self.0.view.auth();
        Ok(Response::new(pb::AuthStatusResponse {
            header: Some(self.header()),
            enabled: auth.is_enabled(),
            auth_revision: auth.revision(),
        }))
    }

    /// A user without the role `root` can read only their own user.
    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> RpcResult<pb::AuthUserGetResponse> {
        let caller = Caller::of(&request);
        let name = request.into_inner().name;
        self.0.wait_for_read_index().await?;
        let auth = self.0.view.auth();
        let own = |user: &str| user == name;
        visible(&auth, &caller, own)?;
        let user = auth.user(&name).ok_or_else(|| auth_rejected(AuthRejection::UserNotFound))?;
        Ok(Response::new(pb::AuthUserGetResponse { header: Some(self.header()), roles: user.roles.clone() }))
    }

    async fn user_list(&self, request: Request<pb::AuthUserListRequest>) -> RpcResult<pb::AuthUserListResponse> {
        self.0.wait_for_read_index().await?;
        self.0.require_root(&Caller::of(&request))?;
        let users = self.0.view.auth().users().map(|user| user.name.clone()).collect();
        Ok(Response::new(pb::AuthUserListResponse { header: Some(self.header()), users }))
    }

    /// A user without the role `root` can read only their own roles.
    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> RpcResult<pb::AuthRoleGetResponse> {
        let caller = Caller::of(&request);
        let name = request.into_inner().role;
        self.0.wait_for_read_index().await?;
        let auth = self.0.view.auth();
        let own = |user: &str| auth.user(user).is_some_and(|user| user.has_role(&name));
        visible(&auth, &caller, own)?;
        let role = auth.role(&name).ok_or_else(|| auth_rejected(AuthRejection::RoleNotFound))?;
        let perm = role.visible_permissions().iter().map(convert::wire_permission).collect();
        Ok(Response::new(pb::AuthRoleGetResponse { header: Some(self.header()), perm }))
    }

    async fn role_list(&self, request: Request<pb::AuthRoleListRequest>) -> RpcResult<pb::AuthRoleListResponse> {
        self.0.wait_for_read_index().await?;
        self.0.require_root(&Caller::of(&request))?;
        let roles = self.0.view.auth().roles().map(|role| role.name.clone()).collect();
        Ok(Response::new(pb::AuthRoleListResponse { header: Some(self.header()), roles }))
    }
}

impl AuthService {
    fn header(&self) -> pb::ResponseHeader {
        self.0.header(self.0.view.revision())
    }

    /// Changes users or roles. Returns the header of the response, and the event for the audit log.
    async fn change<T>(&self, request: Request<T>, command: fn(T) -> AuthCommand) -> Result<(Header, String), Status> {
        let caller = Caller::of(&request);
        self.propose(command(request.into_inner()), &caller).await
    }

    async fn propose(&self, command: AuthCommand, caller: &Caller) -> Result<(Header, String), Status> {
        let event = audit_event(&command);
        let command = Command::Auth(command);
        match self.0.propose(&command, caller, &self.0.config.store).await? {
            CommandResponse::Auth(response) => Ok((Some(self.0.header(response.revision)), event)),
            other => Err(unexpected_response(&other)),
        }
    }

    /// The hash of the password, or the hash that the client sent instead.
    async fn hashed(&self, password: Password, hashed: &str) -> Result<PasswordHash, Status> {
        if password.is_empty() && !hashed.is_empty() {
            return given_hash(hashed).ok_or_else(|| auth_rejected(AuthRejection::InvalidManagement));
        }
        self.0.auth.passwords.hash(password).await
    }

    /// Checks a password and returns a token.
    ///
    /// The log entry of the login names the auth revision at which the password was checked. It is rejected if users
    /// have changed since.
    async fn log_in(&self, name: &str, password: &Password) -> Result<String, Status> {
        self.0.wait_for_read_index().await?;
        for _ in 0..LOGIN_ATTEMPTS {
            let auth = self.0.view.auth();
            if !auth.is_enabled() {
                return Err(auth_rejected(AuthRejection::NotEnabled));
            }
            let user = auth.user(name).filter(|user| !user.no_password);
            let expected = user.map(|user| user.password_hash.clone());
            if !self.0.auth.passwords.check(password.clone(), expected).await? {
                return Err(auth_rejected(AuthRejection::AuthFailed));
            }
            let new_token = self.0.auth.tokens.new_token();
            let user = name.to_owned();
            let checked_at = auth.revision();
            match self.0.propose_login(AuthCommand::Authenticate { user, checked_at, token: new_token.digest }).await? {
                Ok(index) => return self.0.auth.tokens.issue(new_token, name, index, checked_at),
                Err(Rejection::Auth(AuthRejection::OldRevision)) => {}
                Err(rejection) => return Err(rejected(&rejection)),
            }
        }
        Err(auth_rejected(AuthRejection::OldRevision))
    }
}

/// Describes a change without its password. Names are quoted, since they may contain any character.
fn audit_event(command: &AuthCommand) -> String {
    let range = |keys: &KeyRange| {
        let (start, end) = keys.to_wire();
        let until = if end.is_empty() { String::new() } else { format!(" up to \"{}\"", end.escape_ascii()) };
        format!("\"{}\"{until}", start.escape_ascii())
    };
    match command {
        AuthCommand::Enable => "enabled the store's authentication".to_owned(),
        AuthCommand::Disable => "disabled the store's authentication".to_owned(),
        AuthCommand::UserAdd { name, .. } => format!("added the store's user {name:?}"),
        AuthCommand::UserDelete { name } => format!("deleted the store's user {name:?}"),
        AuthCommand::UserChangePassword { name, .. } => format!("changed the password of the store's user {name:?}"),
        AuthCommand::UserGrantRole { user, role } => format!("granted the role {role:?} to the store's user {user:?}"),
        AuthCommand::UserRevokeRole { user, role } => format!("revoked the role {role:?} of the store's user {user:?}"),
        AuthCommand::RoleAdd { name } => format!("added the store's role {name:?}"),
        AuthCommand::RoleDelete { name } => format!("deleted the store's role {name:?}"),
        AuthCommand::RoleGrantPermission { role, permission } => {
            format!("granted {:?} on {} to the store's role {role:?}", permission.kind, range(&permission.keys))
        }
        AuthCommand::RoleRevokePermission { role, keys } => {
            format!("revoked the permission on {} of the store's role {role:?}", range(keys))
        }
        AuthCommand::Authenticate { user, .. } => format!("logged in as the store's user {user:?}"),
    }
}

/// Requires the role `root`, unless the request is about the caller.
fn visible(auth: &store::Auth, caller: &Caller, own: impl FnOnce(&str) -> bool) -> Result<(), Status> {
    let principal = caller.principal();
    let Err(rejection) = auth.require_root(&principal) else { return Ok(()) };
    match principal {
        Principal::User { name, .. } if own(&name) => Ok(()),
        _ => Err(auth_rejected(rejection)),
    }
}

/// Parses a bcrypt hash in base64. Source: etcd `AuthUserAddRequest.hashedPassword`.
fn given_hash(hashed: &str) -> Option<PasswordHash> {
    let text = String::from_utf8(STANDARD.decode(hashed).ok()?).ok()?;
    let parts: bcrypt::HashParts = text.parse().ok()?;
    BCRYPT_COSTS.contains(&parts.get_cost()).then(|| PasswordHash::new(text))
}

#[cfg(test)]
mod tests;
