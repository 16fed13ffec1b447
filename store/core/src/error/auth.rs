//! Rejections by authentication and authorization, one variant for each error of etcd.

/// Why a request is not permitted, or a change of users and roles is invalid. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthRejection {
    /// The client is not authenticated. Also returned for a new user without a name.
    #[error("user name is empty")]
    UserEmpty,
    /// Users or roles changed since the client was authenticated. Log in again.
    #[error("revision of auth store is old")]
    OldRevision,
    /// The user lacks permission.
    #[error("permission denied")]
    PermissionDenied,
    /// Auth cannot be enabled without a user `root`.
    #[error("root user does not exist")]
    RootUserNotExist,
    /// Auth cannot be enabled unless the user `root` has the role `root`.
    #[error("root user does not have root role")]
    RootRoleNotExist,
    /// The user already exists.
    #[error("user name already exists")]
    UserAlreadyExists,
    /// The user does not exist.
    #[error("user name not found")]
    UserNotFound,
    /// A new role has no name.
    #[error("role name is empty")]
    RoleEmpty,
    /// The role already exists.
    #[error("role name already exists")]
    RoleAlreadyExists,
    /// The role does not exist.
    #[error("role name not found")]
    RoleNotFound,
    /// The name or the password is wrong.
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// The request has no permission to grant.
    #[error("permission not given")]
    PermissionNotGiven,
    /// The user does not have the role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// Logins need authentication to be enabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// The token is unknown or has expired.
    #[error("invalid auth token")]
    InvalidToken,
    /// The change would leave no administrator. Also returned for a permission with an empty range.
    #[error("invalid auth management")]
    InvalidManagement,
}
