//! Leader election for singleton tasks of a cluster.
//!
//! - The elected leader holds a [`Lock`](crate::Lock). It need not be Raft's leader.
//! - A leader may lose the lock without noticing in time. So each of its writes carries a fencing token: the condition
//!   that it still holds the lock. The store rejects the writes of a deposed leader.
//! - A lock proves only that its holder reaches the store. A leader that [reports](Tenure::report) that it cannot do
//!   its work hands the lock over to the next candidate.
//! - A process that stops calls [`Client::resign_all`], so that its successors do not wait for a TTL.

use crate::{Client, ClientError, Code, Comparison, Get, Op, Txn};
use dial::Backoff;
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{debug, warn};

/// The backoff after a failure of the store or of the work.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));

/// How long a leader's work may fail before the leader hands its lock over.
const GRACE_PERIOD_MIN: Duration = Duration::from_secs(10);
const GRACE_PERIOD_MAX: Duration = Duration::from_hours(1);

/// The time in which one candidate of [`Client::run_as_leader`] holds the lock.
#[derive(Clone, Debug)]
pub struct Tenure {
    /// The fencing token that each write of the work must carry.
    pub fence: Comparison,
    failures: watch::Sender<Failures>,
}

impl Tenure {
    /// Reports whether this process can do the work, for example whether it reaches the server that the work needs.
    ///
    /// If it cannot for ten seconds, and another candidate waits, the work is dropped and that candidate takes over.
    /// The fault may be the server's, and then no candidate does better. So that time doubles whenever it has elapsed,
    /// up to an hour, until the work succeeds again.
    pub fn report(&self, is_able: bool) {
        self.failures.send_modify(|failures| {
            if is_able {
                *failures = Failures::default();
            } else {
                failures.since.get_or_insert_with(Instant::now);
            }
        });
    }
}

/// What the work of one candidate has reported. The grace period outlasts a tenure.
#[derive(Clone, Copy, Debug)]
struct Failures {
    /// Since when the work has been failing. `None` while it succeeds.
    since: Option<Instant>,
    grace_period: Duration,
}

impl Default for Failures {
    fn default() -> Self {
        Self { since: None, grace_period: GRACE_PERIOD_MIN }
    }
}

/// Returns once the work has failed for the grace period, which it then doubles.
async fn grace_period_elapsed(failures: &watch::Sender<Failures>) {
    let mut reports = failures.subscribe();
    loop {
        let Failures { since, grace_period } = *reports.borrow_and_update();
        // The channel cannot close, because this function borrows its sender.
        let Some(since) = since else {
            let _open = reports.changed().await;
            continue;
        };
        if timeout_at(since + grace_period, reports.changed()).await.is_err() {
            failures.send_replace(Failures {
                since: Some(Instant::now()),
                grace_period: GRACE_PERIOD_MAX.min(grace_period * 2),
            });
            return;
        }
    }
}

/// The calls of [`Client::run_as_leader`] on a client and its clones.
#[derive(Debug, Default)]
pub(crate) struct Campaigns {
    resigned: CancellationToken,
    /// The campaigns that hold a lock or wait for one.
    sessions: TaskTracker,
}

impl Client {
    /// Campaigns for the lock `name` whenever `needed` has returned, and runs `work` while it holds the lock. Never
    /// returns.
    ///
    /// `work` returns when there is nothing left to do. It is dropped when the lock is lost or handed over, or when the
    /// client resigns. After an error, all members campaign again. `ttl`: another member takes over this long after a
    /// leader has crashed. While `needed` waits, nothing is written to the store.
    pub async fn run_as_leader<N, W>(
        &self,
        name: &str,
        ttl: Duration,
        needed: impl Fn() -> N,
        work: impl Fn(Tenure) -> W,
    ) where
        N: Future<Output = ()>,
        W: Future<Output = Result<(), ClientError>>,
    {
        let mut backoff = RETRY;
        let failures = watch::Sender::default();
        while !self.campaigns.resigned.is_cancelled() {
            needed().await;
            let started = Instant::now();
            if let Err(error) = Box::pin(self.lead_once(name, ttl, &failures, &work)).await {
                warn!(lock = name, %error, "leader-only work failed, will try again");
                backoff.reset_if_stable(started.elapsed());
                backoff.sleep().await;
            }
        }
        std::future::pending::<()>().await;
    }

    /// Drops the leader-only work of this client and its clones, and waits until their locks are released. They do not
    /// campaign again.
    ///
    /// Candidates leave their queues, too. Otherwise a lock could pass to a process that has exited.
    pub async fn resign_all(&self) {
        self.campaigns.resigned.cancel();
        self.campaigns.sessions.close();
        self.campaigns.sessions.wait().await;
    }

    async fn lead_once<W>(
        &self,
        name: &str,
        ttl: Duration,
        failures: &watch::Sender<Failures>,
        work: impl Fn(Tenure) -> W,
    ) -> Result<(), ClientError>
    where
        W: Future<Output = Result<(), ClientError>>,
    {
        let resigned = &self.campaigns.resigned;
        let _tracked = self.campaigns.sessions.token();
        let opened = resigned.run_until_cancelled(self.session(ttl)).await;
        let Some(mut session) = opened.transpose()? else { return Ok(()) };
        let acquired = resigned.run_until_cancelled(session.lock(name)).await;
        let Some(lock) = acquired.transpose()? else { return session.close().await };
        debug!(lock = name, "acquired leadership");
        failures.send_modify(|failures| failures.since = None);
        let outcome = tokio::select! {
            outcome = work(Tenure { fence: lock.is_held(), failures: failures.clone() }) => outcome,
            outcome = self.handover_due(name, failures) => outcome,
            () = resigned.cancelled() => Ok(()),
            _ = session.lost() => return Ok(()),
        };
        outcome.and(session.close().await)
    }

    /// Returns once the work has failed for too long, and another candidate waits for the lock `name`.
    async fn handover_due(&self, name: &str, failures: &watch::Sender<Failures>) -> Result<(), ClientError> {
        loop {
            grace_period_elapsed(failures).await;
            if self.lock_candidates(name).await? > 1 {
                warn!(lock = name, "this leader cannot do its work, and hands it over");
                return Ok(());
            }
        }
    }

    /// How many processes hold the lock `name` or wait for it. The read needs no quorum.
    ///
    /// # Errors
    /// See [`Client::get`].
    pub async fn lock_candidates(&self, name: &str) -> Result<u64, ClientError> {
        Ok(self.get(Get { count_only: true, serializable: true, ..Get::prefix(format!("{name}/")) }).await?.count)
    }

    /// Runs `ops` in one transaction, if `fence` still holds.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with [`Code::FailedPrecondition`] if the caller was deposed. Else see [`Client::txn`].
    pub async fn write_fenced(&self, fence: &Comparison, ops: Vec<Op>) -> Result<(), ClientError> {
        let txn = ops.into_iter().fold(Txn::new().when(fence.clone()), Txn::then);
        if self.txn(txn).await?.succeeded {
            return Ok(());
        }
        Err(ClientError::Rejected { code: Code::FailedPrecondition, text: "another member took over".to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::Compare;

    #[tokio::test(start_paused = true)]
    async fn the_grace_period_doubles_until_the_work_succeeds() {
        let tenure = Tenure { fence: Compare::create_revision("lock").equal(1), failures: watch::Sender::default() };
        let seconds_until_handover = async || {
            let started = Instant::now();
            let elapsed = timeout(GRACE_PERIOD_MAX * 2, grace_period_elapsed(&tenure.failures)).await;
            elapsed.ok().map(|()| started.elapsed().as_secs())
        };
        assert_eq!(seconds_until_handover().await, None);
        tenure.report(false);
        assert_eq!(seconds_until_handover().await, Some(10));
        assert_eq!(seconds_until_handover().await, Some(20));

        let recover_once = async {
            for is_able in [false, true, false, false] {
                sleep(Duration::from_secs(3)).await;
                tenure.report(is_able);
            }
        };
        assert_eq!(tokio::join!(seconds_until_handover(), recover_once).0, Some(9 + 10));
    }
}
