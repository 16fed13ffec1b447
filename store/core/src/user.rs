//! The data types of users, roles and permissions.

use bytes::Bytes;
use types::KeyRange;

/// The name of the root user and of the root role.
pub const ROOT: &str = "root";

/// A user. Source: etcd `authpb.User`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's name, which is unique and not empty.
    pub name: String,
    /// The hash of the password. Empty if the user has no password.
    pub password_hash: PasswordHash,
    /// Names of the user's roles, sorted and unique. The role `root` need not exist.
    pub roles: Vec<String>,
    /// The user logs in only by client certificate.
    pub no_password: bool,
}

impl User {
    /// Whether the user has the role `root`.
    pub fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    /// Whether the user has a role.
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.binary_search_by(|one| one.as_str().cmp(role)).is_ok()
    }
}

/// A bcrypt hash in its text form, `$2a$10$…`. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
#[debug("PasswordHash({})", if _0.is_empty() { "none" } else { "secret" })]
pub struct PasswordHash(Bytes);

impl PasswordHash {
    /// Wraps a hash in bcrypt's text form. Empty means no password.
    pub fn new(text: impl Into<Bytes>) -> Self {
        Self(text.into())
    }

    /// The text form. Empty means no password.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// A named list of permissions. Source: etcd `authpb.Role`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Role {
    /// The role's name, which is unique and not empty.
    pub name: String,
    /// The role's permissions, sorted by range. Each range has at most one.
    pub permissions: Vec<Permission>,
}

impl Role {
    /// The permissions to show to clients. `root` has all permissions, whatever was granted to it.
    pub fn visible_permissions(&self) -> Vec<Permission> {
        if self.name == ROOT {
            return vec![Permission { kind: PermissionKind::ReadWrite, keys: KeyRange::all() }];
        }
        self.permissions.clone()
    }
}

/// A permission for the keys of a range. Source: etcd `authpb.Permission`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// What is permitted.
    pub kind: PermissionKind,
    /// The range. It is never empty, and never starts at the empty key.
    pub keys: KeyRange,
}

/// The kinds of access that a [`Permission`] grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermissionKind {
    /// Read access.
    Read,
    /// Permission to write and delete.
    Write,
    /// Permission to read, write and delete.
    ReadWrite,
}

impl PermissionKind {
    pub(crate) fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    pub(crate) fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}
