//! `role add`, `get`, `list`, `delete`, `grant-permission` and `revoke-permission`.

use super::{Context, key_range::KeyRangeArgs};
use crate::{failure::Failure, output::Response};
use client::{Permission, PermissionKind};
use types::KeyRange;

/// The commands of `role`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Role {
    /// Adds a role without permissions
    #[command(after_help = "Example:\n  meshstore store role add readers")]
    Add {
        /// Name of the role
        name: String,
    },
    /// Prints the permissions of a role
    #[command(after_help = "Example:\n  meshstore store role get readers")]
    Get {
        /// Name of the role
        name: String,
    },
    /// Lists all roles
    #[command(after_help = "Example:\n  meshstore store role list")]
    List,
    /// Deletes a role, and revokes it from all users
    #[command(after_help = "Example:\n  meshstore store role delete readers")]
    Delete {
        /// Name of the role
        name: String,
    },
    /// Grants a role permission to read or write keys
    #[command(after_help = "Examples:
  meshstore store role grant-permission readers read --prefix /config/
  meshstore store role grant-permission writers readwrite a z")]
    GrantPermission {
        /// Name of the role
        role: String,
        /// Type of the permission
        #[arg(value_enum, ignore_case = true)]
        kind: PermissionType,
        #[command(flatten)]
        keys: KeyRangeArgs,
    },
    /// Revokes a permission; the keys must be exactly those that were granted
    #[command(after_help = "Example:\n  meshstore store role revoke-permission readers --prefix /config/")]
    RevokePermission {
        /// Name of the role
        role: String,
        #[command(flatten)]
        keys: KeyRangeArgs,
    },
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum PermissionType {
    Read,
    Write,
    Readwrite,
}

impl Role {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let client = context.client()?;
        let (header, line) = match self {
            Self::Get { name } => return context.print(&Response::Role(&client.role_get(&name).await?, &name)),
            Self::List => return context.print(&Response::Roles(&client.role_list().await?)),
            Self::Add { name } => (client.role_add(&name).await?, format!("Role {name} created")),
            Self::Delete { name } => (client.role_delete(&name).await?, format!("Role {name} deleted")),
            Self::GrantPermission { role, kind, keys } => {
                let permission = Permission { kind: kind.into(), range: keys.range()? };
                (client.role_grant_permission(&role, permission).await?, format!("Role {role} updated"))
            }
            Self::RevokePermission { role, keys } => {
                let range = keys.range()?;
                let header = client.role_revoke_permission(&role, &range).await?;
                (header, format!("Permission of {} is revoked from role {role}", describe(&range)))
            }
        };
        context.print(&Response::Done(Some(header), line))
    }
}

impl From<PermissionType> for PermissionKind {
    fn from(kind: PermissionType) -> Self {
        match kind {
            PermissionType::Read => Self::Read,
            PermissionType::Write => Self::Write,
            PermissionType::Readwrite => Self::Readwrite,
        }
    }
}

/// Describes a range like etcdctl.
fn describe(range: &KeyRange) -> String {
    let (key, end) = range.to_wire();
    let key = String::from_utf8_lossy(&key);
    let end = String::from_utf8_lossy(&end);
    match range {
        KeyRange::One(_) => format!("key {key}"),
        KeyRange::Between(..) => format!("range [{key}, {end})"),
        KeyRange::FromKey(_) => format!("range [{key}, <open ended>"),
    }
}
