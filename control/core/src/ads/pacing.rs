//! How long a stream pauses after a push, so that a burst of changes is pushed in a few batches.
//!
//! - The first change of a quiet mesh waits for no timer, because the pause follows a push.
//! - The pause is several times what the push has cost all streams together.
//! - It doubles while more than one change arrives in each pause. A client that waits for each of its changes to take
//!   effect sends only one, and so does not slow itself down.

use std::time::Duration;

use crate::registry::PendingChanges;

/// The pause for each proxy that a change has affected.
const PAUSE_PER_PROXY: Duration = Duration::from_micros(400);
/// The longest pause after a single change.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(100);
/// The longest pause in a burst.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How many times longer a burst can make the pause. Delaying a cheap push any further would save nothing.
const GROWTH_MAX: u32 = 8;

/// The pauses of one stream.
#[derive(Debug, Default)]
pub(super) struct PushPacing {
    last: Duration,
}

impl PushPacing {
    /// The time from the start of a compilation, which has taken `compiling` for these `changes`, to the next one.
    pub(super) fn pause_after(&mut self, changes: PendingChanges, compiling: Duration) -> Duration {
        let for_proxies = PAUSE_PER_PROXY.saturating_mul(changes.fan_out.try_into().unwrap_or(u32::MAX));
        // A configuration that is slow to compile leaves half of the thread's time to the other streams.
        let first = for_proxies.max(2 * compiling).min(FIRST_PAUSE_MAX);
        let longest = (GROWTH_MAX * first).min(PAUSE_MAX);
        self.last = if changes.count > 1 { (2 * self.last).clamp(first, longest) } else { first };
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(fan_out: usize, counts: &[usize]) -> Vec<u128> {
        let mut pacing = PushPacing::default();
        let pause =
            |count: &usize| pacing.pause_after(PendingChanges { count: *count, fan_out }, Duration::ZERO).as_millis();
        counts.iter().map(pause).collect()
    }

    #[test]
    fn the_pause_grows_only_while_changes_keep_coming() {
        assert_eq!(pauses(200, &[1, 8, 16, 32, 50, 1, 1]), [80, 160, 320, 500, 500, 80, 80]);
        assert_eq!(pauses(5, &[1, 2, 2, 2, 2, 2]), [2, 4, 8, 16, 16, 16]);
    }
}
