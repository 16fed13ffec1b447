//! Leader election for singleton tasks of a cluster.
//!
//! - The elected leader holds a [`Lock`](crate::Lock). It need not be Raft's leader.
//! - A leader may lose the lock without noticing in time. So each of its writes carries a fencing token: the condition
//!   that it still holds the lock. The store rejects the writes of a deposed leader.
//! - A process that stops calls [`Client::resign_all`], so that its successors do not wait for a TTL.

use crate::{Client, ClientError, Code, Comparison, Op, Txn};
use dial::Backoff;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{debug, warn};

/// The backoff after a failure of the store or of the work.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));

/// The calls of [`Client::run_as_leader`] on a client and its clones.
#[derive(Debug, Default)]
pub(crate) struct Campaigns {
    resigned: CancellationToken,
    /// Those that hold a lock or wait for one.
    sessions: TaskTracker,
}

impl Client {
    /// Campaigns for the lock `name` whenever `needed` has returned, and runs `work` while it holds the lock. Never
    /// returns.
    ///
    /// `work` gets the fencing token that each of its writes must carry. It returns when there is nothing left to do,
    /// and is dropped when the lock is lost or the client resigns. After an error, all members campaign again. `ttl`:
    /// another member takes over this long after a leader has crashed. While `needed` waits, nothing is written to the
    /// store.
    pub async fn run_as_leader<N, W>(
        &self,
        name: &str,
        ttl: Duration,
        needed: impl Fn() -> N,
        work: impl Fn(Comparison) -> W,
    ) where
        N: Future<Output = ()>,
        W: Future<Output = Result<(), ClientError>>,
    {
        let mut backoff = RETRY;
        while !self.campaigns.resigned.is_cancelled() {
            needed().await;
            let started = Instant::now();
            if let Err(error) = Box::pin(self.lead_once(name, ttl, &work)).await {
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

    async fn lead_once<W>(&self, name: &str, ttl: Duration, work: impl Fn(Comparison) -> W) -> Result<(), ClientError>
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
        let outcome = tokio::select! {
            outcome = work(lock.is_held()) => outcome,
            () = resigned.cancelled() => Ok(()),
            _ = session.lost() => return Ok(()),
        };
        outcome.and(session.close().await)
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
