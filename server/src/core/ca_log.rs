//! The CA's access to the replicated log.

use std::sync::Arc;

use ca::{LedgerCommand, LedgerView, Log, LogError, Outcome, Time, UnusedTokens};
use raft::ProposeError;
use types::Release;

use crate::{
    core::{Core, cluster_version::ReplicateError},
    error::ServerError,
    state_machine::{ApplyResult, command::Proposal},
};

/// Proposes ledger commands through this member.
#[derive(Debug)]
pub(crate) struct LedgerLog(pub(crate) Arc<Core>);

#[tonic::async_trait]
impl Log for LedgerLog {
    async fn propose(&self, command: LedgerCommand) -> Result<Outcome, LogError> {
        match self.0.replicate(Proposal::ledger(&command), None).await {
            Ok(ApplyResult::Ledger(outcome)) => Ok(outcome),
            Ok(other) => unreachable!("a ledger command returned {other:?}"),
            Err(ReplicateError::Raft(ProposeError::Busy)) => Err(LogError::Busy),
            Err(error) => Err(LogError::Unavailable(error.to_string())),
        }
    }

    async fn read_barrier(&self) -> Result<(), LogError> {
        self.0.wait_for_read_index().await.map_err(|status| LogError::Unavailable(status.message().to_owned()))
    }

    fn cluster_version(&self) -> Release {
        self.0.version()
    }
}

/// Revokes all unused join tokens and all member tokens, because the ledger may have lost their last use. Returns those
/// that could have been used.
///
/// # Errors
/// [`ServerError::TokensNotRevoked`] if the command is not committed.
pub(crate) async fn revoke_tokens(core: &Arc<Core>, ledger: &LedgerView) -> Result<UnusedTokens, ServerError> {
    if ledger.ca_init()?.is_none() {
        return Ok(UnusedTokens::default());
    }
    let unused = ledger.usable_tokens(Time::now())?;
    let outcome = LedgerLog(Arc::clone(core)).propose(LedgerCommand::RevokeTokens).await;
    let failed = |error: &dyn std::fmt::Display| ServerError::TokensNotRevoked(error.to_string());
    outcome.map_err(|error| failed(&error))?.map_err(|rejection| failed(&rejection))?;
    Ok(unused)
}

/// Keeps the time in the ledger close to this member's clock while this member is the leader.
pub(crate) async fn keep_time(core: Arc<Core>, ledger: LedgerView) {
    let mut leadership = core.raft.leadership();
    // The channel closes when the log stops.
    while leadership.wait_for(|leadership| leadership.is_ready_leader).await.is_ok() {
        let log = Arc::new(LedgerLog(Arc::clone(&core)));
        tokio::select! {
            () = ca::keep_ledger_time(log, ledger.clone()) => {}
            lost = leadership.wait_for(|leadership| !leadership.is_ready_leader) => drop(lost),
        }
    }
}
