//! Bounds the CPU time of a run, and divides it into time slices.
//!
//! The limit is not on wall time, because a throttled cgroup would then fail harmless scripts. Reading the CPU time
//! takes a system call, so the cheaper wall clock decides when to read it.

use std::time::{Duration, Instant};

use mlua::{Result, VmState};
use rustix::time::{ClockId, clock_gettime};

use crate::script::limit_exceeded;

/// After this time, a script lets the other requests of its thread run.
const SLICE: Duration = Duration::from_millis(1);

pub(crate) struct Clock {
    limit: Duration,
    used: Duration,
    /// The thread's CPU time up to which `used` has counted.
    counted_until: Duration,
    next_check: Instant,
    /// Luau cannot yield within a pattern match or a metamethod. So the request to yield stays until the next slice.
    is_slice_over: bool,
}

impl Clock {
    pub(crate) fn new(limit: Duration) -> Self {
        let zero = Duration::ZERO;
        Self { limit, used: zero, counted_until: zero, next_check: Instant::now(), is_slice_over: false }
    }

    pub(crate) fn begin_slice(&mut self) {
        self.counted_until = thread_cpu_time();
        self.next_check = Instant::now() + SLICE;
        self.is_slice_over = false;
    }

    /// Counts the time since the last count, and fails beyond the limit.
    pub(crate) fn count(&mut self) -> Result<()> {
        let now = thread_cpu_time();
        self.used += now.saturating_sub(self.counted_until);
        self.counted_until = now;
        if self.used > self.limit {
            return Err(limit_exceeded(&format!("the script has used up its CPU time of {:?}", self.limit)));
        }
        Ok(())
    }

    /// Luau calls this at each call, return, iteration of a loop, and step of a pattern match.
    /// Beyond the limit it fails every time, so a script gains nothing by catching the error.
    pub(crate) fn interrupt(&mut self) -> Result<VmState> {
        let now = Instant::now();
        if now >= self.next_check {
            self.count()?;
            self.next_check = now + SLICE;
            self.is_slice_over = true;
        }
        Ok(if self.is_slice_over { VmState::Yield } else { VmState::Continue })
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
