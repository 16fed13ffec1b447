//! This member's own state in atomics, for checks on every request.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use openraft::{
    ServerState, async_runtime::watch::WatchReceiver, errors::Fatal as OpenraftFatal, metrics::RaftServerMetrics,
};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tracing::info;

use crate::{
    Leadership, MemberId, RaftError,
    apply::Openraft,
    fatal::Fatal,
    types::{LogId, Types},
};

/// This member's term, role and health. Reading it costs an atomic load.
#[derive(Debug)]
pub(crate) struct MemberState {
    member: MemberId,
    term: AtomicU64,
    /// This member is the leader and the only voter: no other member can have acknowledged anything.
    is_sole_leader: AtomicBool,
    /// This member is a learner.
    is_learner: AtomicBool,
    /// One write has kept this member's disk busy for so long that requests should go to other members.
    is_stalled: AtomicBool,
    /// Number of voter changes in progress. Meanwhile `is_sole_leader` is ignored.
    changes: AtomicU64,
}

/// Marks a voter change in progress until it is dropped.
pub(crate) struct VoterChange<'a>(&'a MemberState);

impl Drop for VoterChange<'_> {
    fn drop(&mut self) {
        self.0.changes.fetch_sub(1, Ordering::AcqRel);
    }
}

impl MemberState {
    pub(crate) fn new(member: MemberId) -> Self {
        let term = AtomicU64::new(0);
        let is_sole_leader = AtomicBool::new(false);
        let changes = AtomicU64::new(0);
        let is_learner = AtomicBool::new(false);
        let is_stalled = AtomicBool::new(false);
        Self { member, term, is_sole_leader, is_learner, is_stalled, changes }
    }

    pub(crate) fn member(&self) -> MemberId {
        self.member
    }

    pub(crate) fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub(crate) fn is_sole_leader(&self) -> bool {
        self.is_sole_leader.load(Ordering::Acquire) && self.changes.load(Ordering::Acquire) == 0
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    /// Whether requests should go to other members because the disk is stalled. `false` if there are no others.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed) && !self.is_sole_leader()
    }

    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Begins a voter change. Until the guard is dropped, this member does not rely on being the only voter.
    pub(crate) fn begin_voter_change(&self) -> VoterChange<'_> {
        self.changes.fetch_add(1, Ordering::AcqRel);
        VoterChange(self)
    }

    fn set(&self, leadership: Leadership, is_sole_voter: bool, is_learner: bool) {
        self.is_learner.store(is_learner, Ordering::Relaxed);
        self.term.store(leadership.term, Ordering::Relaxed);
        self.is_sole_leader.store(leadership.is_ready_leader && is_sole_voter, Ordering::Release);
    }
}

/// Publishes changes of leadership until openraft exits, and reports why.
pub(crate) fn watch_leadership(
    openraft: &Openraft,
    member_state: Arc<MemberState>,
    mut applied: watch::Receiver<Option<LogId>>,
    fatal: Fatal,
    tasks: &TaskTracker,
) -> watch::Receiver<Leadership> {
    let (sender, leadership) = watch::channel(Leadership::default());
    let mut server = openraft.server_metrics();
    let metrics = openraft.metrics();
    tasks.spawn(async move {
        let member = member_state.member;
        loop {
            let is_new_leader = {
                let server = server.borrow_watched();
                let now = current_leadership(&server, *applied.borrow_and_update());
                let is_sole_voter = server.membership_config.voter_ids().all(|voter| voter == member.0);
                let is_member = server.membership_config.nodes().any(|(id, _)| *id == member.0);
                let is_learner = is_member && server.membership_config.voter_ids().all(|voter| voter != member.0);
                member_state.set(now, is_sole_voter, is_learner);
                sender.send_if_modified(|before| std::mem::replace(before, now) != now);
                server.state == ServerState::Leader && !now.is_ready_leader
            };
            tokio::select! {
                changed = server.changed() => if changed.is_err() { break },
                // A new leader is ready when its no-op entry is applied.
                Ok(()) = applied.changed(), if is_new_leader => {}
            }
        }
        let stopped = Leadership { term: sender.borrow().term, ..Leadership::default() };
        member_state.set(stopped, false, false);
        sender.send_replace(stopped);
        match &metrics.borrow_watched().running_state {
            Ok(()) | Err(OpenraftFatal::Stopped) => info!(%member, "raft stopped"),
            Err(error) => fatal.report(RaftError::Stopped { reason: error.to_string() }),
        }
    });
    leadership
}

/// A new leader's no-op entry follows all entries that earlier leaders committed. When it is applied, all of them are.
fn current_leadership(server: &RaftServerMetrics<Types>, applied: Option<LogId>) -> Leadership {
    let term = server.vote.leader_id.term;
    let is_current = applied.is_some_and(|applied| applied.leader_id.term == term);
    let is_ready_leader = server.state == ServerState::Leader && is_current;
    Leadership { term, leader: server.current_leader.map(MemberId), is_ready_leader }
}
