//! Commands that change users and roles.
//!
//! - They never contain a password. It is hashed or checked before the command is created.

use types::KeyRange;

use crate::{PasswordHash, Permission};

/// A change of users and roles, or a login. Each change increments the auth revision. Source: etcd v3 `Auth`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthCommand {
    /// Enables authentication.
    Enable,
    /// Disables authentication. Every client then has all permissions.
    Disable,
    /// Creates a user without roles.
    UserAdd {
        /// The user's name.
        name: String,
        /// The hash of the password; `None` if the user logs in only by certificate.
        password: Option<PasswordHash>,
    },
    /// Deletes a user.
    UserDelete {
        /// The user's name.
        name: String,
    },
    /// Changes a user's password. Does nothing if the user has none.
    UserChangePassword {
        /// The user's name.
        name: String,
        /// The hash of the new password.
        password: PasswordHash,
    },
    /// Grants a role to a user.
    UserGrantRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Revokes a role from a user.
    UserRevokeRole {
        /// The user's name.
        user: String,
        /// The role's name.
        role: String,
    },
    /// Creates a role without permissions.
    RoleAdd {
        /// The role's name.
        name: String,
    },
    /// Deletes a role, and revokes it from all users.
    RoleDelete {
        /// The role's name.
        name: String,
    },
    /// Grants a permission to a role. Replaces an existing permission for the same range.
    RoleGrantPermission {
        /// The role's name.
        role: String,
        /// The permission.
        permission: Permission,
    },
    /// Revokes a role's permission for exactly this range.
    RoleRevokePermission {
        /// The role's name.
        role: String,
        /// The range.
        keys: KeyRange,
    },
    /// Logs in a user whose password was checked, if the user has not changed since.
    Authenticate {
        /// The user's name.
        user: String,
        /// The auth revision at which the password was checked. The login fails with
        /// [`OldRevision`](crate::AuthRejection) if it is outdated.
        checked_at: u64,
        /// Identifies the token that the user gets; `None` for JWTs.
        token: Option<TokenDigest>,
    },
}

/// The SHA-256 hash of a token's secret part. It identifies the token without revealing it.
pub type TokenDigest = [u8; 32];
