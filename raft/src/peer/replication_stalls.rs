//! Detects a member that gets heartbeats but no entries.
//!
//! - Replication to a member is stalled if the member lacks committed entries, and its match index has not advanced for
//!   five election timeouts. That is long enough to replace a broken stream.
//! - Each heartbeat has the match index and the commit index. The leader records the heartbeats that it sends, and a
//!   follower those that it receives. So both come to the same result.

use std::{collections::BTreeMap, time::Duration};

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::Types;

/// The members that lacked committed entries at their last heartbeat.
pub(crate) struct ReplicationStalls {
    timeout: Duration,
    behind: Mutex<BTreeMap<u64, LogPosition>>,
}

/// Where a member's log ends, as the leader of `term` knows it.
#[derive(Clone, Copy)]
struct LogPosition {
    term: u64,
    match_index: u64,
    since: Instant,
}

impl ReplicationStalls {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self { timeout: election_timeout * 5, behind: Mutex::default() }
    }

    /// Records a heartbeat that is addressed to `member`.
    pub(crate) fn record(&self, member: u64, heartbeat: &AppendEntriesRequest<Types>) {
        let mut behind = self.behind.lock();
        if heartbeat.prev_log_id >= heartbeat.leader_commit {
            behind.remove(&member);
            return;
        }
        let match_index = heartbeat.prev_log_id.map_or(0, |matched| matched.index);
        let now = LogPosition { term: heartbeat.vote.leader_id.term, match_index, since: Instant::now() };
        let before = behind.entry(member).or_insert(now);
        if (now.term, now.match_index) > (before.term, before.match_index) {
            *before = now;
        }
    }

    /// The match index at which replication to `member` is stalled. `None` if it is not stalled.
    pub(crate) fn stalled_at(&self, member: u64) -> Option<u64> {
        let position = *self.behind.lock().get(&member)?;
        (position.since.elapsed() >= self.timeout).then_some(position.match_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Vote, log_id};

    #[tokio::test(start_paused = true)]
    async fn only_a_log_that_is_behind_and_does_not_advance_is_stalled() {
        let stalls = ReplicationStalls::new(Duration::from_secs(1));
        for (case, term, matched, committed, expected) in [
            ("idle", 1, 5, 5, None),
            ("still idle", 1, 5, 5, None),
            ("just fell behind", 1, 5, 8, None),
            ("catching up", 1, 6, 8, None),
            ("no progress", 1, 6, 9, Some(6)),
            ("a new leader", 2, 6, 9, None),
            ("caught up", 2, 9, 9, None),
        ] {
            let heartbeat = AppendEntriesRequest {
                vote: Vote::new_committed(term, 1),
                prev_log_id: Some(log_id(1, matched)),
                leader_commit: Some(log_id(1, committed)),
                entries: Vec::new(),
            };
            stalls.record(2, &heartbeat);
            tokio::time::advance(Duration::from_secs(3)).await;
            assert_eq!(stalls.stalled_at(2), expected, "{case}");
        }
    }
}
