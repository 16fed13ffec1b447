//! Compacts history automatically.
//!
//! Source: etcd `server/etcdserver/api/v3compactor`.
//!
//! - Every member records revisions, but only the leader compacts. So a new leader can compact immediately.
//! - With a retention period, a revision is compacted when it has been outdated for that long. With a number of
//!   revisions, the task compacts every five minutes.
//! - Without a configured retention, only a mesh that is running out of space compacts. etcd would wait for NOSPACE.
//! - A mesh that writes too fast for its retention is compacted earlier: see [`super::disk_space`].

use std::{collections::VecDeque, sync::Arc, time::Duration};

use store::{AutoCompaction, Command, Compact};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::{auth::caller::Caller, core::Core};

/// Interval between two compactions that keep a number of revisions.
const BY_REVISIONS: Duration = Duration::from_mins(5);
/// Longest interval between two periodic compactions.
const PERIOD_MAX: Duration = Duration::from_hours(1);
/// How many times the revision is sampled between two periodic compactions.
const SAMPLES: u32 = 10;

/// Compacts as configured while this member is the leader.
pub(crate) async fn run(core: Arc<Core>, mode: AutoCompaction) {
    let mut schedule = Schedule::new(mode);
    loop {
        let due = schedule.next(core.clock.now(), core.view.revision().get());
        if let Some(revision) =
            due.filter(|_| core.raft.leadership().borrow().is_ready_leader && is_needed(&core, mode))
            && compact(&core, revision).await
        {
            schedule.compacted(core.clock.now(), revision);
        }
        sleep(schedule.tick()).await;
    }
}

fn is_needed(core: &Core, mode: AutoCompaction) -> bool {
    !matches!(mode, AutoCompaction::WhenHalfFull(_)) || (core.has_mesh() && core.space.is_half_full())
}

/// Returns whether everything before `revision` is compacted now.
pub(super) async fn compact(core: &Core, revision: i64) -> bool {
    if core.view.compacted().is_some_and(|compacted| compacted.get() >= revision) {
        return true;
    }
    let command = Command::Compact(Compact { revision });
    match core.propose(&command, &Caller::ControlPlane, &core.config.store).await {
        Ok(_) => {
            info!(revision, "compacted history automatically");
            true
        }
        Err(error) => {
            warn!(revision, error = error.message(), "cannot compact history automatically, will try again");
            false
        }
    }
}

/// Decides what to compact, and when.
enum Schedule {
    Periodic {
        period: Duration,
        /// The store's revisions during the last period, one for each tick, and one more.
        samples: VecDeque<i64>,
        last_compacted_at: Option<Duration>,
        last_compacted: i64,
    },
    Revisions {
        kept: i64,
        last_compacted: i64,
    },
}

impl Schedule {
    fn new(mode: AutoCompaction) -> Self {
        match mode {
            AutoCompaction::Periodic(period) | AutoCompaction::WhenHalfFull(period) => {
                Self::Periodic { period, samples: VecDeque::new(), last_compacted_at: None, last_compacted: 0 }
            }
            AutoCompaction::Revisions(kept) => {
                Self::Revisions { kept: i64::try_from(kept.get()).unwrap_or(i64::MAX), last_compacted: 0 }
            }
        }
    }

    /// Pause before the next call of [`Schedule::next`].
    fn tick(&self) -> Duration {
        match self {
            Self::Periodic { period, .. } => (*period).min(PERIOD_MAX) / SAMPLES,
            Self::Revisions { .. } => BY_REVISIONS,
        }
    }

    /// Records the store's revision. Returns the revision to compact now, if any.
    fn next(&mut self, now: Duration, revision: i64) -> Option<i64> {
        let tick = self.tick();
        match self {
            Self::Periodic { period, samples, last_compacted_at, last_compacted } => {
                samples.push_back(revision);
                let kept = period.as_nanos() / tick.as_nanos().max(1) + 1;
                if samples.len() as u128 <= kept {
                    return None;
                }
                while samples.len() as u128 > kept {
                    samples.pop_front();
                }
                let is_due = last_compacted_at.is_none_or(|at| now.saturating_sub(at) >= (*period).min(PERIOD_MAX));
                samples.front().copied().filter(|past| is_due && past != last_compacted)
            }
            Self::Revisions { kept, last_compacted } => {
                Some(revision - *kept).filter(|past| *past > 0 && past != last_compacted)
            }
        }
    }

    fn compacted(&mut self, now: Duration, revision: i64) {
        match self {
            Self::Periodic { last_compacted_at, last_compacted, .. } => {
                (*last_compacted_at, *last_compacted) = (Some(now), revision);
            }
            Self::Revisions { last_compacted, .. } => *last_compacted = revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    /// Runs the schedule for some ticks, on a store whose revision grows by one with each tick.
    fn compactions(mode: AutoCompaction, ticks: u32) -> Vec<(Duration, i64)> {
        let mut schedule = Schedule::new(mode);
        let mut compactions = Vec::new();
        for tick in 0..ticks {
            let now = schedule.tick() * tick;
            let revision = i64::from(tick) + 1;
            if let Some(past) = schedule.next(now, revision) {
                schedule.compacted(now, past);
                compactions.push((now, past));
            }
        }
        compactions
    }

    #[test]
    fn compaction_starts_after_one_retention_period() {
        let ten_minutes = compactions(AutoCompaction::Periodic(10 * MINUTE), 32);
        assert_eq!(ten_minutes, [(11 * MINUTE, 2), (21 * MINUTE, 12), (31 * MINUTE, 22)]);
    }

    #[test]
    fn a_long_period_is_compacted_every_hour() {
        let a_day = compactions(AutoCompaction::Periodic(Duration::from_hours(24)), 262);
        let hours = |hours: u32, ticks: u32| Duration::from_hours(1) * hours + 6 * MINUTE * ticks;
        assert_eq!(a_day, [(hours(24, 1), 2), (hours(25, 1), 12), (hours(26, 1), 22)]);
    }

    #[test]
    fn the_configured_number_of_revisions_is_kept() {
        let kept = NonZeroU64::new(3).expect("positive");
        let by_revisions = compactions(AutoCompaction::Revisions(kept), 5);
        assert_eq!(by_revisions, [(15 * MINUTE, 1), (20 * MINUTE, 2)]);
        let mut schedule = Schedule::new(AutoCompaction::Revisions(kept));
        schedule.compacted(MINUTE, 7);
        assert_eq!(schedule.next(2 * MINUTE, 10), None, "nothing has happened since");
    }
}
