//! Keeps pooled connections from starving the workload.
//!
//! Many servers serve a fixed number of connections, often one, each until it closes. Without the mesh, their clients close. An idle
//! pooled connection does not, so a request on another connection would stay in the server's accept queue.
//!
//! - Only the first request of a connection is watched. While it has no response, idle connections are closed one by one.
//! - None is closed while the workload serves fewer connections than it has served before. So a slow server keeps its pool.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};

/// How long a request waits before a connection is closed for it, and again before the next one.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);
/// The interval for a request that has waited this long. The workload's capacity is then measured again: it may have shrunk, and
/// connections outside the pool may use it.
const STARVATION_INTERVAL: Duration = Duration::from_secs(1);

/// What the proxy infers about the accept queue of one port of the workload.
#[derive(Default)]
pub(crate) struct AcceptQueue {
    /// Open connections on which the workload has responded.
    accepted: AtomicUsize,
    /// The most of them at a time.
    capacity: AtomicUsize,
    /// Whether the next connection that becomes idle has to close.
    is_eviction_due: AtomicBool,
}

impl AcceptQueue {
    /// Runs while the first request of a connection has no response. `evict` closes an idle connection, and returns whether there was one.
    pub(crate) async fn evict_while_backlogged(&self, evict: impl Fn() -> bool) {
        let begun = Instant::now();
        let mut interval = EVICTION_INTERVAL;
        loop {
            sleep(interval).await;
            if begun.elapsed() >= STARVATION_INTERVAL {
                interval = STARVATION_INTERVAL;
                self.capacity.store(0, Relaxed);
            }
            if self.accepted.load(Relaxed) >= self.capacity.load(Relaxed) {
                self.is_eviction_due.store(!evict(), Relaxed);
            }
        }
    }

    /// Counts a connection from its first response until the guard is dropped.
    pub(crate) fn count_accepted(self: &Arc<Self>) -> AcceptedGuard {
        self.capacity.fetch_max(self.accepted.fetch_add(1, Relaxed) + 1, Relaxed);
        // If other requests still wait, they renew it.
        self.is_eviction_due.store(false, Relaxed);
        AcceptedGuard(self.clone())
    }

    /// Whether a connection that has become idle must close instead of returning to the pool.
    pub(crate) fn take_eviction(&self) -> bool {
        self.is_eviction_due.load(Relaxed) && self.is_eviction_due.swap(false, Relaxed)
    }

    /// Whether the workload may serve only one connection at a time.
    pub(crate) fn may_be_single_threaded(&self) -> bool {
        self.capacity.load(Relaxed) <= 1
    }
}

/// Guard of a connection that the workload has accepted.
pub(crate) struct AcceptedGuard(Arc<AcceptQueue>);

impl Drop for AcceptedGuard {
    fn drop(&mut self) {
        self.0.accepted.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// Whether a request that waits this long, while all connections are busy, has one of them closed.
    async fn evicts(queue: &AcceptQueue, wait: Duration) -> bool {
        assert!(timeout(wait, queue.evict_while_backlogged(|| false)).await.is_err());
        queue.take_eviction()
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_evicted_only_if_the_workload_may_be_at_its_capacity() {
        let queue = Arc::<AcceptQueue>::default();
        let _first = queue.count_accepted();
        let second = queue.count_accepted();
        assert!(!evicts(&queue, EVICTION_INTERVAL / 2).await);
        assert!(evicts(&queue, EVICTION_INTERVAL * 2).await);
        assert!(!queue.take_eviction());
        drop(second);
        assert!(!evicts(&queue, STARVATION_INTERVAL / 2).await);
        assert!(evicts(&queue, STARVATION_INTERVAL * 2).await);
    }
}
