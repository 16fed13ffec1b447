//! `alarm list`, `alarm disarm`, `accept-loss`, `defrag` and `move-leader`.

use super::{
    Context,
    endpoint::{self, Endpoints},
    member::member_id,
};
use crate::{
    failure::{Exit, Failure},
    output::Response,
};
use client::{AlarmsResponse, Delete, Header};
use std::io::{self, Write};
use types::store_grant::DATA_LOST_KEY;

/// The commands of `alarm`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Alarm {
    /// Lists all alarms
    #[command(after_help = "Example:\n  meshstore store alarm list")]
    List,
    /// Disarms all alarms; an alarm is raised again if its cause remains
    #[command(after_help = "Example: free space, then disarm the alarm
  meshstore store compaction 1000
  meshstore store alarm disarm")]
    Disarm,
}

impl Alarm {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let client = context.client()?;
        let raised = client.alarms().await?;
        if let Self::List = self {
            return context.print(&Response::Alarms(&raised));
        }
        let mut disarmed = AlarmsResponse { header: Header::default(), revision: None, alarms: Vec::new() };
        for alarm in raised.alarms {
            disarmed.alarms.extend(client.alarm_disarm(alarm).await?.alarms);
        }
        context.print(&Response::Alarms(&disarmed))
    }
}

/// Serves applications again without their keys, after the loss of all volumes on Kubernetes
///
/// Backups then resume, and in time replace those that have the lost keys.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  kubectl -n meshstore-system exec meshstore-0 -- meshstore store accept-loss")]
pub(crate) struct AcceptLossArgs {}

impl AcceptLossArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let response = context.client()?.delete(Delete::key(DATA_LOST_KEY)).await?;
        let line =
            if response.deleted == 0 { "There is no loss to accept" } else { "The store serves applications again" };
        context.print(&Response::Done(Some((response.header, response.revision)), line.to_owned()))
    }
}

/// Defragments members; only useful for etcd, because meshstore frees space automatically
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  meshstore store defrag --cluster --command-timeout 1m")]
pub(crate) struct DefragArgs {
    #[command(flatten)]
    endpoints: Endpoints,
}

impl DefragArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let mut failed = false;
        for endpoint in self.endpoints.of(&context).await? {
            match defragment(&context, &endpoint).await {
                Ok(()) => writeln!(io::stdout(), "Finished defragmenting etcd member[{endpoint}]")?,
                Err(failure) => {
                    failed = true;
                    writeln!(io::stderr(), "Failed to defragment etcd member[{endpoint}] ({})", failure.text)?;
                }
            }
        }
        if failed { Err(Failure::already_printed(Exit::Error)) } else { Ok(()) }
    }
}

/// Defragments one endpoint. An etcd does not serve requests meanwhile.
async fn defragment(context: &Context, endpoint: &str) -> Result<(), Failure> {
    Ok(context.connection.client_of(vec![endpoint.to_owned()])?.defragment().await?)
}

/// Transfers leadership to another member
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  meshstore store move-leader 8e9e05c52164694d --endpoints 10.0.0.1:2379,10.0.0.2:2379"
)]
pub(crate) struct MoveLeaderArgs {
    /// ID of the new leader in hexadecimal
    #[arg(value_parser = member_id)]
    target: u64,
}

impl MoveLeaderArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        let (leader, client) = endpoint::leader(&context).await?;
        client.move_leader(self.target).await?;
        let line = format!("Leadership transferred from {leader:x} to {:x}", self.target);
        context.print(&Response::Done(None, line))
    }
}
