//! The only place where a member reads the time.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use types::Bug;

/// Monotonic time since the member started. Never sent to others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(&self) -> Duration {
        if Bug::LeaseByWallClock.is_injected() {
            return unix_time();
        }
        self.0.elapsed()
    }
}

/// Wall-clock time since the Unix epoch. Only for times that are sent to others or come from them.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
