//! Writing: commands go through the replicated log, and complete once this member has applied them.

use store::{AlarmChange, AlarmResponse, AuthCommand, Command, CommandResponse, Principal, Rejection};
use tokio::time::{Instant, timeout};
use tonic::Status;
use types::{Bug, KeyRange};

use crate::{
    auth::caller::Caller,
    core::{Core, batch_wakeups::batched, cluster_version::ReplicateError},
    state_machine::{self, command::Proposal},
    telemetry::PendingProposal,
    wire::{
        deadline::Deadline,
        status::{
            auth_rejected, deadline_exceeded, leader_changed, not_proposed, rejected, timed_out, unexpected_response,
        },
    },
};

impl Core {
    /// Proposes a command on the caller's behalf. `limits`: those of the service that received it.
    pub(crate) async fn propose(
        &self,
        command: &Command,
        caller: &Caller,
        limits: &store::Limits,
    ) -> Result<CommandResponse, Status> {
        store::validate(command, limits).map_err(|rejection| rejected(&rejection))?;
        self.check_mesh_keys(command, caller)?;
        let principal = if Bug::AuthorizedBeforeApply.is_injected() {
            self.authorize_early(command, caller)?
        } else {
            caller.principal()
        };
        let proposal = Proposal::store(command, &principal);
        limits.size(&proposal.encoded()).map_err(|rejection| rejected(&rejection))?;
        let application = self.application_of(caller)?;
        if let Some(application) = &application {
            // The future is boxed, so that the futures of writes by other callers stay small.
            Box::pin(application.admit_write(self, command, proposal.encoded().len())).await?;
        }
        if caller.is_client() {
            self.check_space(command).await?;
        }
        let pending = PendingProposal::new(&self.metrics);
        let deadline = caller.deadline();
        let response = self.with_request_timeout(deadline, self.replicate(proposal, deadline)).await?.map_err(
            |error| match error {
                ReplicateError::Raft(raft::ProposeError::Expired) if deadline.is_some() => deadline_exceeded(),
                error => replicate_error(&error),
            },
        )?;
        pending.complete();
        match response {
            state_machine::ApplyResult::Store(outcome) => outcome.map_err(|rejection| match application {
                Some(application) => application.rejected(&rejection),
                None => rejected(&rejection),
            }),
            other => unreachable!("a store command returned {other:?}"),
        }
    }

    /// An injected bug: checks permissions of puts and deletes before the log instead of when they are applied.
    fn authorize_early(&self, command: &Command, caller: &Caller) -> Result<Principal, Status> {
        let principal = caller.principal();
        let keys = match command {
            Command::Put(put) if !put.prev_kv => KeyRange::One(put.key.clone()),
            Command::DeleteRange(delete) if !delete.prev_kv => delete.keys.clone(),
            _ => return Ok(principal),
        };
        let authorized = self.view.auth().access(&principal).and_then(|access| access.write(&keys));
        authorized.map_err(auth_rejected)?;
        Ok(Principal::Trusted)
    }

    /// Proposes what this member decided as the leader of `term`. The command does nothing if it is applied in a later
    /// term.
    pub(crate) async fn propose_in_term(&self, command: &Command, term: u64) -> Result<CommandResponse, Status> {
        let proposal = Proposal::store_in_term(command, &Principal::Trusted, term);
        let response = self.with_request_timeout(None, self.replicate(proposal, None)).await?;
        match response.map_err(|error| replicate_error(&error))? {
            state_machine::ApplyResult::Store(outcome) => outcome.map_err(|rejection| rejected(&rejection)),
            state_machine::ApplyResult::StaleTerm => Err(leader_changed()),
            other => unreachable!("a store command returned {other:?}"),
        }
    }

    /// Proposes a login, and returns its index in the log, which is part of the token.
    pub(crate) async fn propose_login(&self, login: AuthCommand) -> Result<Result<u64, Rejection>, Status> {
        let proposal = Proposal::store(&Command::Auth(login), &Principal::Anonymous);
        let response = self.with_request_timeout(None, self.replicate(proposal, None)).await?;
        match response.map_err(|error| replicate_error(&error))? {
            state_machine::ApplyResult::Login { index } => Ok(Ok(index)),
            state_machine::ApplyResult::Store(Err(rejection)) => Ok(Err(rejection)),
            state_machine::ApplyResult::Store(Ok(other)) => Err(unexpected_response(&other)),
            other => unreachable!("a store command returned {other:?}"),
        }
    }

    /// Raises or disarms an alarm.
    pub(crate) async fn change_alarm(&self, change: AlarmChange, caller: &Caller) -> Result<AlarmResponse, Status> {
        match self.propose(&Command::Alarm(change), caller, &self.config.store).await? {
            CommandResponse::Alarm(response) => Ok(response),
            other => Err(unexpected_response(&other)),
        }
    }

    /// Waits for `response`, at most as long as the server lets any request wait. A call with an earlier deadline
    /// needs no timer of its own.
    pub(crate) async fn with_request_timeout<T>(
        &self,
        deadline: Option<Deadline>,
        response: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let response = batched(response);
        match deadline {
            Some(Deadline(deadline)) if deadline <= Instant::now() + self.request_timeout() => Ok(response.await),
            Some(_) | None => timeout(self.request_timeout(), response).await.map_err(|_elapsed| timed_out()),
        }
    }
}

/// The status of a write that has no response.
pub(crate) fn replicate_error(error: &ReplicateError) -> Status {
    match error {
        ReplicateError::VersionTooLow(error) => Status::failed_precondition(error.to_string()),
        ReplicateError::Raft(error) => not_proposed(error),
    }
}
