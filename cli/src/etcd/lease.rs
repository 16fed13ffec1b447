//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use super::{Context, lease_id};
use crate::{
    failure::{Exit, Failure},
    output::Response,
};
use client::{Code, LeaseLost};
use std::{io::Write, time::Duration};
use types::LeaseId;

/// The commands of `lease`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Lease {
    /// Creates a lease
    #[command(after_help = "Example:\n  meshstore store lease grant 60")]
    Grant {
        /// Time to live in seconds
        ttl: u64,
    },
    /// Revokes a lease and deletes its keys
    #[command(after_help = "Example:\n  meshstore store lease revoke 32695410dcc0ca06")]
    Revoke {
        /// Lease ID in hexadecimal
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
    /// Prints the remaining TTL of a lease
    #[command(name = "timetolive", after_help = "Example:\n  meshstore store lease timetolive --keys 32695410dcc0ca06")]
    TimeToLive {
        /// Lease ID in hexadecimal
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Print the attached keys, too
        #[arg(long)]
        keys: bool,
    },
    /// Lists all leases
    #[command(after_help = "Example:\n  meshstore store lease list")]
    List,
    /// Renews a lease until Ctrl-C
    #[command(after_help = "Example:\n  meshstore store lease keep-alive --once 32695410dcc0ca06")]
    KeepAlive {
        /// Lease ID in hexadecimal
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Renew it only once
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let client = context.client()?;
        match self {
            Self::Grant { ttl } => {
                context.print(&Response::Grant(&client.lease_grant(Duration::from_secs(ttl), None).await?))
            }
            Self::Revoke { id } => {
                let revoked = client.lease_revoke(id).await;
                let failed = |error| Failure::error(format!("failed to revoke lease ({error})"));
                context.print(&Response::Done(Some(revoked.map_err(failed)?), format!("lease {id} revoked")))
            }
            Self::TimeToLive { id, keys } => {
                context.print(&Response::TimeToLive(&client.lease_time_to_live(id, keys).await?, keys))
            }
            Self::List => context.print(&Response::Leases(&client.leases().await?)),
            Self::KeepAlive { id, once: true } => {
                let renewed = client.lease_keep_alive_once(id).await;
                let renewed = renewed.map_err(|error| Failure::new(Exit::BadConnection, error))?;
                context.print(&Response::KeepAlive(&renewed))
            }
            Self::KeepAlive { id, once: false } => keep_alive(&context, id).await,
        }
    }
}

async fn keep_alive(context: &Context, id: LeaseId) -> Result<(), Failure> {
    let failed = |error: client::ClientError| Failure::new(Exit::BadConnection, error);
    let print_expired = || Ok(writeln!(std::io::stdout(), "lease {id} expired or revoked.")?);
    let mut keep_alive = match context.client()?.lease_keep_alive(id).await {
        Err(error) if error.code() == Some(Code::NotFound) => return print_expired(),
        keep_alive => keep_alive.map_err(failed)?,
    };
    loop {
        match keep_alive.renewed().await {
            Ok(renewed) => context.print(&Response::KeepAlive(&renewed))?,
            Err(LeaseLost::NotFound) => return print_expired(),
            Err(lost) => return Err(Failure::new(Exit::BadConnection, lost)),
        }
    }
}
