//! How this member's state stands in the comparison with the others.
//!
//! Owns: the state as of the last hash command, until it is hashed, and the outcome of the last comparison.
//!
//! - A state is *doubted* after a mismatch that no majority has decided, and while the alarm CORRUPT names its member.
//!   A doubted state is sent to no other member.
//! - A state that came as Raft's snapshot is a *copy*, also across restarts, until a comparison has *proven* it. A copy
//!   has no vote in a mismatch, or a damaged leader and its copy would outvote an intact member.
//! - A leader's state is *confirmed* once a majority of the voters has had the same hash in each range. Only then may
//!   another member repair itself from it.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use engine::{Databases, EngineDir, OwnedSnapshot};
use parking_lot::Mutex;
use proto::member::Verdict;
use raft::MemberId;
use store::{Alarm, AlarmKind, View};
use tokio::{
    sync::{Semaphore, SetOnce, watch},
    time::Instant,
};
use tracing::{info, warn};

/// A state that no leader has asked for in this time is released, because RocksDB keeps all of its rows.
const PINNED_MAX: Duration = Duration::from_mins(1);

/// The state as of a hash command.
#[derive(Debug)]
pub(crate) struct PinnedState {
    pub(crate) snapshot: OwnedSnapshot,
    /// Where the range to hash begins.
    pub(crate) from: Bytes,
    since: Instant,
}

/// Shared by apply, the comparison, and the calls of other members.
#[derive(Debug)]
pub(crate) struct Standing {
    member: MemberId,
    view: View,
    state: EngineDir,
    /// The index of the last hash command, and its state.
    pinned: watch::Sender<(u64, Option<PinnedState>)>,
    /// The mismatch that no majority has decided.
    dispute: Mutex<Option<String>>,
    /// The term in which this member, as the leader, was confirmed. 0 if it is not.
    confirmed_term: AtomicU64,
    /// A member waits for this state, and so for its comparison.
    pub(crate) is_awaited: AtomicBool,
    /// How this member differs from a majority. It stops then.
    pub(crate) outvoted: SetOnce<String>,
    /// Held while a member fetches this state for its repair.
    pub(crate) repair_slot: Semaphore,
}

impl Standing {
    pub(crate) fn new(member: MemberId, view: View, state: EngineDir) -> Self {
        Self {
            member,
            view,
            state,
            pinned: watch::Sender::new((0, None)),
            dispute: Mutex::default(),
            confirmed_term: AtomicU64::new(0),
            is_awaited: AtomicBool::new(false),
            outvoted: SetOnce::new(),
            repair_slot: Semaphore::new(1),
        }
    }

    /// Keeps the state as of the entry `index`, instead of any earlier one.
    pub(super) fn pin(&self, index: u64, from: Bytes, snapshot: OwnedSnapshot) {
        self.pinned.send_replace((index, Some(PinnedState { snapshot, from, since: Instant::now() })));
    }

    /// Waits for the hash command at `index`, and takes its state. `None` if a later command has replaced it. Waits
    /// forever if a snapshot has skipped that entry.
    pub(crate) async fn take_pinned(&self, index: u64) -> Option<PinnedState> {
        drop(self.pinned.subscribe().wait_for(|(pinned_index, _)| *pinned_index >= index).await);
        self.take_pinned_if(|pinned_index, _| pinned_index == index)
    }

    /// Releases a state that is no longer awaited.
    pub(crate) fn release_stale(&self) {
        self.take_pinned_if(|_, state| state.since.elapsed() > PINNED_MAX);
    }

    fn take_pinned_if(&self, is_wanted: impl FnOnce(u64, &PinnedState) -> bool) -> Option<PinnedState> {
        let mut taken = None;
        self.pinned.send_if_modified(|(index, state)| {
            taken = state.take_if(|state| is_wanted(*index, state));
            false
        });
        taken
    }

    /// Records the leader's `verdict` on this state. An outvoted member stops, and repairs itself.
    pub(crate) fn judge(&self, verdict: Verdict, reason: String) {
        if verdict == Verdict::Proven {
            self.end_dispute();
            if let Some(Err(error)) = self.state.databases().map(|databases| databases.set_copied(false)) {
                warn!(%error, "cannot remove the mark of a copied state");
            }
            return;
        }
        *self.dispute.lock() = Some(reason.clone());
        self.confirmed_term.store(0, Relaxed);
        if verdict == Verdict::Outvoted {
            // The first reason is kept.
            self.outvoted.set(reason).ok();
        }
    }

    /// Records that a majority has agreed with this member, the leader of `term`.
    pub(crate) fn confirm(&self, term: u64) {
        self.end_dispute();
        self.confirmed_term.store(term, Relaxed);
    }

    fn end_dispute(&self) {
        if self.dispute.lock().take().is_some() {
            info!("the state of this member is no longer doubted");
        }
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.state.databases().is_some_and(Databases::is_copied)
    }

    pub(crate) fn is_confirmed(&self, term: u64) -> bool {
        self.confirmed_term.load(Relaxed) == term
    }

    /// The last mismatch, unless this member was confirmed or proven since.
    pub(crate) fn dispute(&self) -> Option<String> {
        self.dispute.lock().clone()
    }

    /// Whether the state must not be sent to another member.
    pub(crate) fn is_doubted(&self) -> bool {
        self.dispute.lock().is_some()
            || self.outvoted.initialized()
            || self.view.alarms().contains(&Alarm { member: self.member.0, kind: AlarmKind::Corrupt })
    }
}
