//! The interface to the replicated log.

use crate::ca_log::{CaLogCommand, Outcome};

/// Appends commands to the replicated log. The server implements it.
#[tonic::async_trait]
pub trait Log: Send + Sync + 'static {
    /// Proposes one command. Returns when it is committed, and applied and written on this member.
    ///
    /// # Errors
    /// See [`LogError`]. A rejection by the CA log is not an error here, but part of the [`Outcome`].
    async fn propose(&self, command: CaLogCommand) -> Result<Outcome, LogError>;

    /// A read barrier (`ReadIndex`): waits until this member has applied all that was committed before the call.
    ///
    /// # Errors
    /// [`LogError::Unavailable`] if the cluster has no leader.
    async fn read_barrier(&self) -> Result<(), LogError>;
}

/// Why the outcome of a proposal is not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// Too many proposals are in flight. Nothing was appended; try later.
    #[error("the server is overloaded: too many proposals are waiting")]
    Busy,
    /// No leader is known, or this member is stopping. The command may or may not be applied. Requests for certificates
    /// are idempotent.
    #[error("the cluster cannot write now: {0}")]
    Unavailable(String),
}
