//! The CA's access to the replicated log.

use std::sync::Arc;

use ca::{CaLogCommand, CaLogView, Log, LogError, Outcome, Time, UnusedTokens};
use raft::ProposeError;

use crate::{
    core::{Core, cluster_version::ReplicateError},
    error::ServerError,
    state_machine::{ApplyResult, command::Proposal},
};

/// Proposes CA log commands through this member.
#[derive(Debug)]
pub(crate) struct RaftProposer(pub(crate) Arc<Core>);

#[tonic::async_trait]
impl Log for RaftProposer {
    async fn propose(&self, command: CaLogCommand) -> Result<Outcome, LogError> {
        match self.0.replicate(Proposal::ca_log(&command), None).await {
            Ok(ApplyResult::CaLog(outcome)) => Ok(outcome),
            Ok(other) => unreachable!("a CA log command returned {other:?}"),
            Err(ReplicateError::Raft(ProposeError::Busy)) => Err(LogError::Busy),
            Err(error) => Err(LogError::Unavailable(error.to_string())),
        }
    }

    async fn read_barrier(&self) -> Result<(), LogError> {
        self.0.wait_for_read_index().await.map_err(|status| LogError::Unavailable(status.message().to_owned()))
    }
}

/// Revokes all unused join tokens and all member tokens, because the CA log may have lost their last use. Returns those
/// that could have been used.
///
/// # Errors
/// [`ServerError::TokensNotRevoked`] if the command is not committed.
pub(crate) async fn revoke_tokens(core: &Arc<Core>, ca_log: &CaLogView) -> Result<UnusedTokens, ServerError> {
    if ca_log.ca_init()?.is_none() {
        return Ok(UnusedTokens::default());
    }
    let unused = ca_log.usable_tokens(Time::now())?;
    let outcome = RaftProposer(Arc::clone(core)).propose(CaLogCommand::RevokeTokens).await;
    let failed = |error: &dyn std::fmt::Display| ServerError::TokensNotRevoked(error.to_string());
    outcome.map_err(|error| failed(&error))?.map_err(|rejection| failed(&rejection))?;
    Ok(unused)
}

/// Keeps the time in the CA log close to this member's clock while this member is the leader.
pub(crate) async fn keep_time(core: Arc<Core>, ca_log: CaLogView) {
    let mut leadership = core.raft.leadership();
    // The channel closes when the log stops.
    while leadership.wait_for(|leadership| leadership.is_ready_leader).await.is_ok() {
        let log = Arc::new(RaftProposer(Arc::clone(&core)));
        tokio::select! {
            () = ca::keep_ca_log_time(log, ca_log.clone()) => {}
            lost = leadership.wait_for(|leadership| !leadership.is_ready_leader) => drop(lost),
        }
    }
}
