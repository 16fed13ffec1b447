//! Detects corruption on the disk, and says how to recover.
//!
//! - A member that cannot read its own state stops. It would give wrong responses, and the other members have all of
//!   the data. It repairs itself from them, if they are a majority.

use std::{error::Error, sync::Arc};

use ca::CaLogError;
use engine::EngineError;
use raft::RaftError;
use store::{Failure, StoreError};
use tokio::sync::watch;
use tracing::error;
use types::error_chain;

use crate::error::ServerError;

/// What to do about a member whose disk is corrupt.
const ADVICE: &str = "nothing was removed or skipped. The other members have all acknowledged data: run `meshstore cluster \
    replace` with this member's name on another one, and the command that it prints here, with an empty data directory. If this \
    is the only member, restore a snapshot (`meshstore store snapshot restore`)";

/// The first corruption that a running member has found.
#[derive(Debug)]
pub(crate) struct CorruptionMonitor(watch::Sender<Option<String>>);

impl CorruptionMonitor {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Records a failed read if corruption is the reason.
    pub(crate) fn check(&self, failure: &Failure) {
        if let Failure::Storage(cause) = failure
            && is_corruption(cause)
        {
            let text = error_chain(cause);
            self.0.send_if_modified(|first| {
                if first.is_some() {
                    return false;
                }
                error!(error = text, "the state of this member is corrupt");
                *first = Some(text);
                true
            });
        }
    }

    /// Waits until corruption is found, and returns a description.
    pub(crate) async fn found(&self) -> String {
        let mut found = self.0.subscribe();
        let found = found.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        found.expect("self holds the sender, and waits for something")
    }
}

/// Adds advice to an error, if corruption on the disk is the reason.
pub(crate) fn with_advice(error: ServerError) -> ServerError {
    if is_corruption(&error) { ServerError::Corrupt(recovery_advice(&error_chain(&error))) } else { error }
}

/// Whether apply has stopped because the state is corrupt, and not the log.
pub(crate) fn is_of_state(error: &RaftError) -> bool {
    matches!(error, RaftError::StateMachine(_)) && is_corruption(error)
}

/// A description of the corruption, with advice.
pub(crate) fn recovery_advice(what: &str) -> String {
    format!("{what}; {ADVICE}")
}

/// Whether corruption on the disk caused an error. Transparent errors hide their own type from `source`, so these are
/// matched by variant.
fn is_corruption(error: &(dyn Error + 'static)) -> bool {
    let is_engine = |error: &EngineError| error.is_corruption();
    if let Some(error) = error.downcast_ref::<ServerError>() {
        return match error {
            ServerError::Store(error) => is_corruption(error),
            ServerError::CaLog(error) => is_corruption(error),
            ServerError::Raft(error) => is_corruption(error),
            other => other.source().is_some_and(is_corruption),
        };
    }
    if let Some(error) = error.downcast_ref::<RaftError>() {
        return match error {
            RaftError::Corrupt { .. } => true,
            RaftError::Log(error) => error.is_corruption(),
            other => other.source().is_some_and(is_corruption),
        };
    }
    match (error.downcast_ref::<CaLogError>(), error.downcast_ref::<Arc<dyn Error + Send + Sync>>()) {
        (Some(CaLogError::Engine(error)), _) => error.is_corruption(),
        (_, Some(shared)) => is_corruption(&**shared),
        _ => {
            error.downcast_ref().is_some_and(is_engine)
                || matches!(error.downcast_ref(), Some(StoreError::Corrupt { .. }))
                || error.source().is_some_and(is_corruption)
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::StateMachineError;

    use super::*;

    fn corrupt() -> EngineError {
        EngineError::Corrupt("block checksum mismatch in /data/state/db-1/000012.sst".to_owned())
    }

    #[test]
    fn corruption_is_recognized_inside_any_error() {
        let full = || EngineError::Full("no space".to_owned());
        let cases = [
            (ServerError::Engine { path: "/data/state".into(), source: corrupt() }, true),
            (ServerError::Store(corrupt().into()), true),
            (ServerError::CaLog(corrupt().into()), true),
            (ServerError::Raft(corrupt().into()), true),
            (ServerError::Raft(StateMachineError::new(corrupt()).into()), true),
            (ServerError::Raft(StateMachineError::new(StoreError::from(corrupt())).into()), true),
            (ServerError::Raft(StateMachineError::new(CaLogError::from(corrupt())).into()), true),
            (ServerError::Engine { path: "/data/state".into(), source: full() }, false),
            (ServerError::Raft(StateMachineError::new(StoreError::from(full())).into()), false),
            (ServerError::NotInLog, false),
        ];
        for (error, expected) in cases {
            let before = error.to_string();
            let after = with_advice(error).to_string();
            assert_eq!(
                after.contains("000012.sst") && after.contains("meshstore cluster replace"),
                expected,
                "{after}"
            );
            assert!(expected || before == after, "{after}");
        }
    }
}
