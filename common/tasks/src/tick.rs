//! One clock for the periodic tasks of a process.
//!
//! Waking a thread costs more than the work of most such tasks in an idle process. Tasks with the same period share one
//! wake-up.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, sleep_until};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `period` on that clock, which is at most one `period` away. Cancel-safe.
pub async fn next_tick(period: Duration) {
    let start = *START;
    let now = Instant::now();
    let phase = (now - start).as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    sleep_until(now + period.saturating_sub(Duration::from_nanos(phase.try_into().unwrap_or(0)))).await;
}
