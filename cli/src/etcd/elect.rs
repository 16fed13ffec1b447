//! `elect`: campaigns in a leader election, or observes it.

use super::{Context, key_range};
use crate::{
    failure::Failure,
    output::{GetOutput, Response},
    signals,
};
use bytes::Bytes;
use client::Get;
use futures_util::StreamExt;
use std::{io::Write, pin::pin, time::Duration};
use tokio_util::sync::CancellationToken;

/// TTL of the session's lease: the time until a dead leader is replaced.
const TTL: Duration = Duration::from_mins(1);

/// Campaigns in an election and stays the leader until Ctrl-C; with --listen, prints each leader's proposal
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  meshstore store elect primary host-1
  meshstore store elect --listen primary")]
pub(crate) struct ElectArgs {
    /// Name of the election
    #[arg(value_parser = key_range::bytes())]
    name: Bytes,
    /// Value to publish when elected
    #[arg(required_unless_present = "listen", conflicts_with = "listen", value_parser = key_range::bytes())]
    proposal: Option<Bytes>,
    /// Only observe the election
    #[arg(short, long)]
    listen: bool,
}

impl ElectArgs {
    pub(crate) async fn run(self, context: Context) -> Result<(), Failure> {
        signals::until_stopped(|stop| async move {
            match &self.proposal {
                Some(proposal) => self.campaign(&context, proposal.clone(), stop).await,
                None => self.observe(&context, stop).await,
            }
        })
        .await
    }

    async fn observe(&self, context: &Context, stop: CancellationToken) -> Result<(), Failure> {
        let client = context.client()?;
        let mut leaders = pin!(client.observe(&self.name));
        while let Some(Some(leader)) = stop.run_until_cancelled(leaders.next()).await {
            context.print(&Response::Get(&leader?, GetOutput::KeyAndValue))?;
            std::io::stdout().flush()?;
        }
        Ok(())
    }

    async fn campaign(&self, context: &Context, proposal: Bytes, stop: CancellationToken) -> Result<(), Failure> {
        let mut session = context.client()?.session(TTL).await?;
        let outcome = match stop.run_until_cancelled(session.campaign(&self.name, proposal)).await {
            None => Err(Failure::error("interrupted while waiting to be elected")),
            Some(Err(error)) => Err(error.into()),
            Some(Ok(leadership)) => lead(context, &mut session, leadership, stop).await,
        };
        // If the session cannot be closed, its lease expires. The error was printed already.
        let _ = session.close().await;
        outcome
    }
}

async fn lead(
    context: &Context,
    session: &mut client::Session,
    leadership: client::Leadership,
    stop: CancellationToken,
) -> Result<(), Failure> {
    let won = context.client()?.get(Get::key(leadership.key().clone())).await?;
    context.print(&Response::Get(&won, GetOutput::KeyAndValue))?;
    tokio::select! {
        () = stop.cancelled() => Ok(leadership.resign().await?),
        lost = session.lost() => Err(Failure::error(format!("elect: session expired: {lost}"))),
    }
}
