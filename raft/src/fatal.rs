//! The error that stopped a member.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt;
use tokio::sync::watch;
use tracing::error;

use crate::RaftError;

/// Holds the first unrecoverable error. Later errors only follow from it. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Fatal(Arc<watch::Sender<Option<RaftError>>>);

impl Fatal {
    pub(crate) fn new() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }

    /// Stops the member because of `error`, and logs it. Nothing else logs it.
    pub(crate) fn report(&self, error: RaftError) {
        self.0.send_if_modified(|first| {
            if first.is_some() {
                return false;
            }
            error!(error = &error as &dyn std::error::Error, "member stopped by an error");
            *first = Some(error);
            true
        });
    }

    /// Runs a task without which the member cannot continue. Its panic stops the member.
    pub(crate) async fn guard(self, name: &'static str, task: impl Future<Output = ()>) {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            self.report(RaftError::Stopped { reason: format!("task {name} panicked") });
        }
    }

    pub(crate) fn get(&self) -> Option<RaftError> {
        self.0.borrow().clone()
    }

    pub(crate) fn happened(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Resolves with the error once there is one.
    pub(crate) async fn wait(&self) -> RaftError {
        let mut first = self.0.subscribe();
        let error = first.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        error.expect("self holds the sender, and waits for some error")
    }
}
