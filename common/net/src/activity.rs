//! Whether a connection is idle, and since when. A request costs one clock read, and no lock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep_until};

/// Counts the current requests of a connection, and records when the last one completed.
#[derive(Debug)]
pub struct Activity {
    /// When the connection was opened.
    pub(crate) epoch: Instant,
    requests: AtomicU32,
    /// When the last request completed, in milliseconds since `epoch`.
    last_end: AtomicU64,
}

impl Default for Activity {
    fn default() -> Self {
        Self { epoch: Instant::now(), requests: AtomicU32::new(0), last_end: AtomicU64::new(0) }
    }
}

impl Activity {
    /// Counts a request until the guard is dropped.
    pub fn begin(self: &Arc<Self>) -> ActiveRequestGuard {
        self.requests.fetch_add(1, Relaxed);
        ActiveRequestGuard(self.clone())
    }

    /// When its last request completed; `None` during a request.
    pub fn idle_since(&self) -> Option<Instant> {
        let is_idle = self.requests.load(Relaxed) == 0;
        is_idle.then(|| self.epoch + Duration::from_millis(self.last_end.load(Relaxed)))
    }

    /// Waits until the connection has been without a request for `limit`.
    pub async fn idle(&self, limit: Duration) {
        loop {
            let since = self.idle_since().unwrap_or_else(Instant::now);
            if since + limit <= Instant::now() {
                return;
            }
            sleep_until(since + limit).await;
        }
    }
}

/// Guard of one request, until its response has been sent.
#[derive(Debug)]
pub struct ActiveRequestGuard(Arc<Activity>);

impl Drop for ActiveRequestGuard {
    fn drop(&mut self) {
        let since = u64::try_from(self.0.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.0.last_end.store(since, Relaxed);
        self.0.requests.fetch_sub(1, Relaxed);
    }
}
