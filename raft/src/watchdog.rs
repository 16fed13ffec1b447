//! Periodic self-checks of this member.
//!
//! - A leader transfers leadership if one disk write stalls for an election timeout: it cannot acknowledge
//!   anything.
//! - A member accepts no more requests if one disk write stalls for twice as long, so that clients fail over to
//!   others.
//! - Both also hold for an apply that hangs, after three times as long.
//! - A leader completes a voter change that an earlier leader left unfinished.
//! - A member that was removed stops.
//! - A leader stops if its release is too new for the cluster's version.

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{
    Config, RaftError, apply::ApplyStall, fatal::Fatal, log::DiskStall, membership::MemberSet,
    membership_change::MembershipChanges, types::LogId,
};

/// Apply may take this many times as long as a write of the log, because one command can be much work.
const APPLY_FACTOR: u32 = 3;

/// Everything that the checks need.
pub(crate) struct Watchdog {
    pub(crate) config: Config,
    pub(crate) changes: Arc<MembershipChanges>,
    pub(crate) stall: DiskStall,
    pub(crate) apply_stall: ApplyStall,
    pub(crate) member_set: watch::Receiver<Arc<MemberSet>>,
    pub(crate) fatal: Fatal,
}

impl Watchdog {
    /// Runs the checks until `stop`.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let interval = (self.config.election_timeout / 4).clamp(Duration::from_millis(10), Duration::from_secs(1));
        let mut joint = None;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(interval) => {}
                Ok(()) = self.member_set.changed() => {}
            }
            if self.is_removed() {
                // The member stops only after a delay, because the caller that requested its removal may still be
                // waiting for its response.
                tokio::time::sleep(self.config.election_timeout).await;
                return self.fatal.report(RaftError::Removed);
            }
            self.changes.member_state.set_stalled(self.stalled_beyond(self.config.election_timeout * 2).is_some());
            let is_ready_leader = self.changes.leadership.borrow().is_ready_leader;
            if is_ready_leader {
                if let Err(error) = self.changes.peers.known.check_release_as_leader() {
                    return self.fatal.report(error);
                }
                self.transfer_if_stalled().await;
                joint = self.complete_voter_change(joint).await;
            }
        }
    }

    fn is_removed(&mut self) -> bool {
        self.member_set.borrow_and_update().removed.contains(&self.config.member.0)
    }

    /// What has made no progress for longer than `limit` allows, and for how long.
    fn stalled_beyond(&self, limit: Duration) -> Option<(&'static str, Duration)> {
        let log = ("the log's disk", self.stall.now(), limit);
        let apply = ("applying the log", self.apply_stall.now(), limit * APPLY_FACTOR);
        [log, apply].into_iter().find_map(|(what, stalled, limit)| (stalled > limit).then_some((what, stalled)))
    }

    async fn transfer_if_stalled(&self) {
        let Some((what, stalled)) = self.stalled_beyond(self.config.election_timeout) else { return };
        match self.changes.transfer_to_any_voter().await {
            Ok(Some(to)) => warn!(%to, elapsed_ms = stalled.as_millis(), "{what} is too slow: transferred leadership"),
            Ok(None) => {}
            Err(error) => warn!(%error, "{what} is too slow, and leadership could not be transferred"),
        }
    }

    /// Completes a joint configuration that was already there at the previous check: no other task is completing it.
    async fn complete_voter_change(&self, seen: Option<LogId>) -> Option<LogId> {
        let joint = {
            let metrics = self.changes.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let membership = &metrics.membership_config;
            let is_joint = membership.get_joint_config().len() > 1;
            let is_committed = metrics.committed_membership_config.log_id() == membership.log_id();
            (is_joint && is_committed).then(|| *membership.log_id()).flatten()
        };
        if joint.is_some() && joint == seen && self.changes.complete_voter_change().await {
            info!("completed a membership change that an earlier leader had begun");
            return None;
        }
        joint
    }
}
