//! `auth enable`, `disable` and `status`.

use super::Context;
use crate::{failure::Failure, output::Response};
use client::{Client, ClientError};
use std::io::{self, Write};

/// etcd's error if the user root has no role root.
const NO_ROOT_ROLE: &str = "etcdserver: root user does not have root role";

/// The commands of `auth`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Auth {
    /// Enables authentication; the user root must exist
    #[command(after_help = "Example: create the user root, then enable authentication
  meshstore store user add root
  meshstore store auth enable
  meshstore --user root store auth status")]
    Enable,
    /// Disables authentication
    #[command(after_help = "Example:\n  meshstore --user root store auth disable")]
    Disable,
    /// Prints whether authentication is enabled
    #[command(after_help = "Example:\n  meshstore store auth status")]
    Status,
}

impl Auth {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let client = context.client()?;
        match self {
            Self::Enable => {
                enable(&client).await?;
                Ok(writeln!(io::stdout(), "Authentication Enabled")?)
            }
            Self::Disable => {
                client.auth_disable().await?;
                Ok(writeln!(io::stdout(), "Authentication Disabled")?)
            }
            Self::Status => context.print(&Response::AuthStatus(&client.auth_status().await?)),
        }
    }
}

/// Enables authentication. Like etcdctl, it first gives the user root its role if necessary.
async fn enable(client: &Client) -> Result<(), ClientError> {
    match client.auth_enable().await {
        Err(ClientError::Rejected { text, .. }) if text == NO_ROOT_ROLE => {
            match client.role_add("root").await {
                Err(ClientError::Rejected { text, .. }) if text == "etcdserver: role name already exists" => {}
                outcome => drop(outcome?),
            }
            client.user_grant_role("root", "root").await?;
            client.auth_enable().await.map(drop)
        }
        outcome => outcome.map(drop),
    }
}
