//! The space that keys need, and how it is reclaimed.
//!
//! - Writes are checked against a cheap estimate. Only when the estimate reaches the limit is the space measured.
//! - There are two limits: the quota, which counts live data, and the disk, which other processes fill, too. Beyond a
//!   limit no client's keys may grow, but deletes and reads continue. So does the control plane, which bounds its own
//!   writes.
//! - Space is reclaimed automatically: a manual RocksDB compaction drops deleted history when that is worth it,
//!   and immediately when space runs out. Reads and writes continue meanwhile.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use engine::{EngineDir, EngineError, ExecutionMode, free_bytes};
use store::{Command, Store, View};
use tokio::{sync::Notify, time::timeout};
use tracing::{info, warn};

use crate::command_cost::cost;

/// The default quota. Source: etcd `DefaultQuotaBytes`.
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// How long a request waits for space to be reclaimed. The compaction continues after that.
const RECLAIM_WAIT: Duration = Duration::from_secs(1);
/// Write amplification: bytes are written to the Raft log and to SST files, which compaction rewrites.
const WRITE_AMPLIFICATION: u64 = 4;
/// Fewer deleted rows than this are not worth a compaction of the database.
const COMPACTED_ROWS_MIN: u64 = 20_000;
/// The least that the mesh writes between two early compactions, unless the quota is small.
const MESH_HISTORY_BYTES_MIN: u64 = 8 << 20;
/// The free disk space, beyond the reserve, at which an alarm clears itself. The largest request of a client fits into
/// it.
const AMPLE_DISK_BYTES: u64 = 8 << 20;
/// The free disk space, beyond the reserve, below which the log is purged early.
const SHORT_DISK_BYTES: u64 = 128 << 20;

/// The limit that a command would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    Quota,
    Disk,
}

/// The space of one member.
#[derive(Debug)]
pub(crate) struct SpaceQuota {
    engine_dir: EngineDir,
    /// One directory on each disk whose free space is watched. If there is none, the disk sets no limit.
    dirs: Vec<PathBuf>,
    quota_bytes: Option<u64>,
    measured_bytes: AtomicU64,
    /// Free space on the fullest disk at the last measurement.
    disk_free_bytes: AtomicU64,
    /// Set while this member's disk is full, and the cluster does not need this member.
    has_stepped_aside: AtomicBool,
    /// Estimated cost of the writes since the last measurement.
    estimated_bytes: AtomicU64,
    /// The database is being compacted.
    reclaiming: AtomicBool,
    reclaimed: Notify,
    reclaimed_rows: AtomicU64,
}

impl SpaceQuota {
    /// Creates the quota. `dirs` has one directory on each disk to watch. `quota_bytes` is the value of the flag: 0 is
    /// the default, and a negative number is no quota.
    pub(crate) fn new(engine_dir: EngineDir, dirs: Vec<PathBuf>, quota_bytes: i64) -> Result<Self, EngineError> {
        let quota_bytes = match quota_bytes {
            0 => Some(QUOTA_BYTES_DEFAULT),
            bytes => u64::try_from(bytes).ok(),
        };
        let space = Self {
            engine_dir,
            dirs,
            quota_bytes,
            measured_bytes: AtomicU64::new(0),
            disk_free_bytes: AtomicU64::new(u64::MAX),
            has_stepped_aside: AtomicBool::new(false),
            estimated_bytes: AtomicU64::new(0),
            reclaiming: AtomicBool::new(false),
            reclaimed: Notify::new(),
            reclaimed_rows: AtomicU64::new(0),
        };
        space.measure()?;
        Ok(space)
    }

    /// Why there is no space for a command; `None` if there is. A command that adds nothing always fits.
    ///
    /// # Errors
    /// If the space cannot be measured.
    pub(crate) fn shortage(&self, command: &Command) -> Result<Option<Shortage>, EngineError> {
        let cost = cost(command);
        if cost == 0 {
            return Ok(None);
        }
        let shortage = |measured: u64, estimated: u64| {
            if self.quota_bytes.is_some_and(|quota| measured + estimated >= quota) {
                return Some(Shortage::Quota);
            }
            let exceeds_disk = WRITE_AMPLIFICATION * estimated >= self.disk_free_bytes.load(Ordering::Relaxed);
            (exceeds_disk && !self.has_stepped_aside()).then_some(Shortage::Disk)
        };
        let estimated = self.estimated_bytes.fetch_add(cost, Ordering::Relaxed) + cost;
        match shortage(self.measured_bytes.load(Ordering::Relaxed), estimated) {
            None => Ok(None),
            Some(_) => Ok(shortage(self.measure()?, cost)),
        }
    }

    /// Whether this member's disk is full, while enough other members have space to go on without it.
    pub(crate) fn has_stepped_aside(&self) -> bool {
        self.has_stepped_aside.load(Ordering::Relaxed)
    }

    /// Records whether this member has stepped aside because its disk is full. Returns the previous value.
    pub(crate) fn set_stepped_aside(&self, has_stepped_aside: bool) -> bool {
        self.has_stepped_aside.swap(has_stepped_aside, Ordering::Relaxed)
    }

    /// Whether the disk had clearly more than the reserve left at the last measurement.
    pub(crate) fn has_ample_disk(&self) -> bool {
        self.disk_free_bytes.load(Ordering::Relaxed) >= AMPLE_DISK_BYTES
    }

    /// Whether the disk had so little left at the last measurement that the log should give up what it keeps for other
    /// members.
    pub(crate) fn is_disk_short(&self) -> bool {
        self.disk_free_bytes.load(Ordering::Relaxed) < SHORT_DISK_BYTES
    }

    /// Whether nine tenths of the quota were used at the last measurement.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.quota_bytes.is_some_and(|quota| self.measured_bytes.load(Ordering::Relaxed) >= quota / 10 * 9)
    }

    /// How much history the mesh may add before it is compacted early: as much as there is space left. So the mesh's
    /// history alone fills about half of the store.
    pub(crate) fn mesh_history_bytes_max(&self) -> u64 {
        let quota = self.quota_bytes.unwrap_or(u64::MAX);
        let of_quota = quota.saturating_sub(self.measured_bytes.load(Ordering::Relaxed));
        let left = of_quota.min(self.disk_free_bytes.load(Ordering::Relaxed));
        left.max(MESH_HISTORY_BYTES_MIN.min(quota / 16))
    }

    /// Whether rows were deleted, and the disk has space for the copy that reclaiming them takes.
    pub(crate) fn can_reclaim(&self, view: &View) -> bool {
        self.compacted_rows(view) > 0
            && self.disk_free_bytes.load(Ordering::Relaxed) > self.measured_bytes.load(Ordering::Relaxed)
    }

    /// Whether only the reserve was left at the last measurement.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_free_bytes.load(Ordering::Relaxed) == 0
    }

    /// Whether half of the quota was used at the last measurement.
    pub(crate) fn is_half_full(&self) -> bool {
        self.quota_bytes.is_some_and(|quota| self.measured_bytes.load(Ordering::Relaxed) >= quota / 2)
    }

    /// Measures the bytes that keys and their history need, and the free space on the disks.
    pub(crate) fn measure(&self) -> Result<u64, EngineError> {
        let bytes = self.engine_dir.engine().live_bytes(Store::KEYSPACES)?;
        let free = self.dirs.iter().filter_map(|dir| {
            free_bytes(dir).inspect_err(|error| warn!(%error, "cannot read the free space of a disk")).ok()
        });
        self.disk_free_bytes.store(free.min().unwrap_or(u64::MAX), Ordering::Relaxed);
        self.estimated_bytes.store(0, Ordering::Relaxed);
        self.measured_bytes.store(bytes, Ordering::Relaxed);
        Ok(bytes)
    }

    /// Where blocking work runs.
    pub(crate) fn execution_mode(&self) -> ExecutionMode {
        self.engine_dir.engine().execution_mode()
    }

    /// Bytes that the whole database takes on disk.
    pub(crate) fn disk_bytes(&self) -> Result<u64, EngineError> {
        self.engine_dir.engine().disk_bytes()
    }

    /// The quota; `None`: unlimited.
    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        self.quota_bytes
    }

    /// Compacts the database to drop deleted rows, on a thread of its own, and returns when that is done. If it is
    /// running already, waits for it.
    pub(crate) async fn reclaim(self: &Arc<Self>, view: &View) {
        let done = self.reclaimed.notified();
        if !self.reclaiming.swap(true, Ordering::AcqRel) {
            let execution_mode = self.execution_mode();
            let space = Arc::clone(self);
            let view = view.clone();
            // The engine owns this thread, and cancels the compaction at shutdown.
            drop(tokio::spawn(execution_mode.run_blocking(move || space.compact_database(&view))));
        }
        done.await;
    }

    /// Reclaims the space of rows that were deleted since the last time, and waits as long as a request may. Returns
    /// whether there were any.
    pub(crate) async fn reclaim_compacted(self: &Arc<Self>, view: &View) -> bool {
        let has_compacted_rows = self.compacted_rows(view) > 0;
        if has_compacted_rows {
            let _elapsed = timeout(RECLAIM_WAIT, self.reclaim(view)).await.is_err();
        }
        has_compacted_rows
    }

    /// Rows deleted since the last compaction of the database.
    fn compacted_rows(&self, view: &View) -> u64 {
        view.compacted_rows() - self.reclaimed_rows.load(Ordering::Relaxed)
    }

    fn compact_database(&self, view: &View) {
        let rows = view.compacted_rows();
        match self.engine_dir.engine().compact_range(Store::KEYSPACES).and_then(|()| self.measure()) {
            Ok(bytes) => info!(bytes, "reclaimed the space of compacted history"),
            Err(error) => warn!(%error, "cannot reclaim the space of compacted history"),
        }
        self.reclaimed_rows.store(rows, Ordering::Relaxed);
        self.reclaiming.store(false, Ordering::Release);
        self.reclaimed.notify_waiters();
    }

    /// Whether a RocksDB compaction is worth its cost, which grows with the data to keep. It is once about as much data
    /// was deleted, or when space runs out.
    pub(crate) fn is_worth_reclaiming(&self, view: &View) -> bool {
        let compacted_rows = self.compacted_rows(view);
        let kept = view.history_rows().unwrap_or(u64::MAX);
        compacted_rows > 0 && (self.is_nearly_full() || compacted_rows >= (kept / 2).max(COMPACTED_ROWS_MIN))
    }
}

#[cfg(test)]
mod tests {
    use store::{Put, PutLease, PutValue};

    use super::*;

    #[test]
    fn the_quota_limits_estimated_and_stored_bytes() {
        let space = |quota| SpaceQuota::new(EngineDir::in_memory(Store::KEYSPACES), vec![], quota).expect("an engine");
        let value = PutValue::Set(vec![0; 741].into());
        let one = Command::Put(Put { key: "key".into(), value, lease: PutLease::Set(None), prev_kv: false });
        let bounded = space(2500);
        let shortage = |space: &SpaceQuota| space.shortage(&one).expect("the size is known");
        for _ in 0..3 {
            assert_eq!(shortage(&bounded), None, "nothing was written to the engine, so measuring resets the estimate");
        }
        assert_eq!(shortage(&space(1000)), Some(Shortage::Quota));
        assert_eq!(shortage(&space(-1)), None);
        assert_eq!(space(0).quota_bytes(), Some(2 << 30));
    }
}
