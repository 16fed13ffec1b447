//! Bounds the log in bytes: what a crash replays, what is kept for other members, and what waits to be applied.
//!
//! Owns: how far the state is durable, and its record in the log.
//!
//! - The log is purged only up to where the state is durable, and that is recorded first.
//! - openraft counts entries, and takes snapshots and purges by that count. This adds the same by bytes.
//! - While the disk is short, the log keeps nothing for other members.

use std::{
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use openraft::log_id::LogIdOptionExt;
use tokio::{sync::mpsc, time::sleep};
use types::Release;

use super::{
    CachedState, SharedLog,
    cache::IndexRange,
    writer::{Change, Operation},
    writer_stopped,
};
use crate::{Config, codec::AppliedState, types::LogId};

/// The first cluster version at which the log records how far the state is durable.
const RECORDED_SINCE: Release = Release::new(0, 6);
/// While the disk is short, this limit replaces those for a snapshot and for a member's lag.
const SHORT_BYTES: u64 = 4 << 20;
/// How often a follower that waits for apply checks again.
const APPLY_POLL: Duration = Duration::from_millis(10);

/// How far the state has come.
#[derive(Debug, Default)]
pub(super) struct StateProgress {
    applied: Option<LogId>,
    version: Option<Release>,
    /// The last entry that the state has on stable storage.
    durable: Option<LogId>,
    /// The log has a record of an entry that is durable.
    is_recorded: bool,
    is_disk_short: bool,
}

impl StateProgress {
    /// The progress at a start, at which all that the state has is durable.
    pub(super) fn new(applied: Option<LogId>, is_recorded: bool) -> Self {
        Self { applied, durable: applied, is_recorded, ..Self::default() }
    }

    fn may_record(&self) -> bool {
        self.version >= Some(RECORDED_SINCE)
    }
}

/// The limits of the log, applied to its current size. Clones share it. Does not keep the log open.
#[derive(Clone, Debug)]
pub(crate) struct Retention {
    log: Weak<SharedLog>,
    operations: mpsc::WeakSender<Operation>,
    snapshot_bytes: u64,
    catchup_bytes: u64,
    lag_bytes_max: u64,
    unapplied_bytes_max: u64,
}

impl Retention {
    pub(super) fn new(log: &Arc<SharedLog>, operations: &mpsc::Sender<Operation>, config: &Config) -> Self {
        Self {
            log: Arc::downgrade(log),
            operations: operations.downgrade(),
            snapshot_bytes: config.snapshot_bytes,
            catchup_bytes: config.snapshot_catchup_bytes,
            lag_bytes_max: config.lag_bytes_max,
            unapplied_bytes_max: config.unapplied_bytes_max,
        }
    }

    /// Notes the last applied entry, and the cluster's version as of that entry.
    pub(crate) fn set_applied(&self, applied: Option<LogId>, version: Option<Release>) {
        self.with(|log| {
            log.progress.applied = applied;
            log.progress.version = version;
        });
    }

    /// Notes that `state` is on stable storage. Its record is queued before any purge that relies on it.
    pub(crate) async fn set_durable(&self, state: AppliedState) -> io::Result<()> {
        let is_due = self.with(|CachedState { progress, .. }| {
            // A snapshot from the leader may have overtaken a sync.
            let is_due = state.applied >= progress.durable && progress.may_record();
            progress.durable = progress.durable.max(state.applied);
            progress.is_recorded |= is_due;
            is_due
        });
        if is_due { self.write(Change::Durable(Box::new(state))).await } else { Ok(()) }
    }

    pub(crate) fn set_disk_short(&self, is_short: bool) {
        self.with(|log| log.progress.is_disk_short = is_short);
    }

    /// Whether the state should be made durable now. A state that has never been durable would look like that of a new
    /// member after a crash.
    pub(crate) fn is_snapshot_due(&self) -> bool {
        self.with(|log| {
            let StateProgress { applied, durable, is_recorded, is_disk_short, .. } = log.progress;
            let bytes_max = if is_disk_short { self.snapshot_bytes.min(SHORT_BYTES) } else { self.snapshot_bytes };
            let is_first = durable.is_none() || (log.progress.may_record() && !is_recorded);
            applied.is_some() && (is_first || bytes_between(log, durable, applied) >= bytes_max)
        })
    }

    /// The last entry to purge, if the log has too many bytes before the last snapshot.
    pub(crate) fn purge_due(&self) -> Option<u64> {
        self.with(|log| {
            let kept_bytes = if log.progress.is_disk_short { 0 } else { self.catchup_bytes };
            let first_kept = log.cache.start_of_last(kept_bytes, log.progress.durable.next_index());
            (first_kept > log.purged.next_index()).then(|| first_kept - 1)
        })
    }

    /// Whether a purge must no longer wait for a member whose log ends with `matched`.
    pub(crate) fn is_too_far_behind(&self, matched: Option<LogId>) -> bool {
        self.with(|log| {
            let bytes_max = if log.progress.is_disk_short { SHORT_BYTES } else { self.lag_bytes_max };
            bytes_between(log, matched, log.progress.durable) > bytes_max
        })
    }

    /// Whether a leader must reject proposals, because replication or apply has not kept up.
    pub(crate) fn is_full(&self) -> bool {
        self.with(|log| bytes_between(log, log.progress.applied, log.last) > self.unapplied_bytes_max)
    }

    /// Waits until a follower may append further entries. Entries that are not committed do not count, because only
    /// a later entry may commit them. The leader bounds those.
    pub(crate) async fn wait_for_apply(&self) {
        while self.with(|log| bytes_between(log, log.progress.applied, log.committed) > self.unapplied_bytes_max) {
            sleep(APPLY_POLL).await;
        }
    }

    /// The last entry that is known to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.with(|log| log.committed)
    }

    /// Saves the commit index, unless a write has done that already.
    pub(crate) async fn save_committed(&self) -> io::Result<()> {
        self.write(Change::Committed).await
    }

    async fn write(&self, change: Change) -> io::Result<()> {
        let operations = self.operations.upgrade().ok_or_else(writer_stopped)?;
        operations.send(Operation::Change { change, done: None }).await.map_err(|_| writer_stopped())
    }

    /// Returns the default value if the log is closed.
    fn with<T: Default>(&self, work: impl FnOnce(&mut CachedState) -> T) -> T {
        self.log.upgrade().map_or_default(|log| work(&mut log.state.lock()))
    }
}

/// The size of the entries after `after`, up to and including `upto`.
fn bytes_between(log: &CachedState, after: Option<LogId>, upto: Option<LogId>) -> u64 {
    log.cache.bytes_of(IndexRange { start: after.next_index(), end: upto.next_index() })
}
