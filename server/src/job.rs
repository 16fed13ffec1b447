//! Work that one elected member repeats for the whole cluster. The model of health shows its failures.

use std::time::Duration;

use client::{Client, Tenure};
use observe::JobState;
use proto::mesh::JobStatus;
use tasks::{Backoff, TaskGroup};
use tokio::time::sleep;
use tracing::warn;

const LOCK_TTL: Duration = Duration::from_secs(5);
/// How often a job is asked whether it is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(1));

/// Periodic work that one elected member does for the cluster. Two members may briefly run a job at once, so its work
/// has to be idempotent.
pub(crate) trait Job: Clone + Send + Sync {
    /// The job's name, for its lock and in logs.
    const NAME: &str;

    /// Does the work if it is due. It must return within a bounded time.
    fn run_if_due(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// From when the job's next success is overdue, in seconds of Unix time; 0 for never.
    fn overdue_at(&self) -> u64 {
        0
    }
}

/// Runs a fresh copy of the job whenever this member has its lock.
pub(crate) fn spawn<J: Job + 'static>(job: J, store: Client, state: JobState, tasks: &TaskGroup) {
    tasks.spawn_restarting(J::NAME, move || run(job.clone(), store.clone(), state.clone()));
}

async fn run<J: Job>(job: J, store: Client, state: JobState) {
    *state.lock() = Some(pending());
    let work = async |tenure: Tenure| {
        let mut job = job.clone();
        let report = Report(&state);
        let mut backoff = RETRY;
        loop {
            let error = Box::pin(job.run_if_due()).await.err().map(|error| types::error_chain(error.as_ref()));
            *report.0.lock() = Some(JobStatus {
                error: error.clone().unwrap_or_default(),
                overdue_at: job.overdue_at(),
                is_pending: false,
            });
            tenure.report(error.is_none());
            if let Some(error) = error {
                warn!(job = J::NAME, error, "a job has failed, will try again");
                backoff.sleep().await;
            } else {
                backoff.reset();
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    store.run_as_leader(&format!("/mesh/jobs/{}", J::NAME), LOCK_TTL, || async {}, work).await;
}

fn pending() -> JobStatus {
    JobStatus { is_pending: true, ..JobStatus::default() }
}

/// Withdraws the outcome when the member loses the lock.
struct Report<'a>(&'a JobState);

impl Drop for Report<'_> {
    fn drop(&mut self) {
        *self.0.lock() = Some(pending());
    }
}
