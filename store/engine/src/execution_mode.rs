//! How blocking work and background loops run: on threads, or as tasks in a simulation.

use tokio::task::{JoinError, spawn_blocking};

/// How blocking work and background loops run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExecutionMode {
    /// The work runs on threads of its own, so that it does not block async tasks.
    #[default]
    Threads,
    /// The work runs on the caller's thread. A simulation runs whole clusters on one thread to be deterministic, and
    /// its engine never blocks.
    SingleThread,
}

impl ExecutionMode {
    /// Runs blocking `work` without blocking async tasks.
    ///
    /// # Errors
    /// `work` panicked on its thread, or the runtime is shutting down.
    pub async fn run_blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        match self {
            Self::Threads => spawn_blocking(work).await,
            Self::SingleThread => Ok(work()),
        }
    }
}
