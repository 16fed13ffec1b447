//! The space that keys need, and how it is reclaimed.
//!
//! - Writes are checked against a cheap estimate. Only when the estimate reaches the limit is the space measured.
//! - There are two limits: the quota, which counts live data, and the disk, which other processes fill, too. Beyond a
//!   limit nothing may grow, but deletes and reads continue.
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

use engine::{EngineDir, EngineError, ExecutionMode};
use store::{Command, Op, Put, PutValue, Store, Txn, View};
use tokio::{sync::Notify, time::timeout};
use tracing::{info, warn};

use crate::storage::free_space::free_bytes;

/// The default quota. Source: etcd `DefaultQuotaBytes`.
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// Cost of a key in addition to its bytes. Source: etcd `kvOverhead`.
const KEY_OVERHEAD_BYTES: u64 = 256;
/// Cost of a lease. Source: etcd `leaseOverhead`.
const LEASE_OVERHEAD_BYTES: u64 = 64;
/// How long a request waits for space to be reclaimed. The compaction continues after that.
const RECLAIM_WAIT: Duration = Duration::from_secs(1);
/// Write amplification: bytes are written to the Raft log, to RocksDB's WAL and to SST files, which compaction rewrites.
const WRITE_AMPLIFICATION: u64 = 4;
/// Fewer deleted rows than this are not worth a compaction of the database.
const COMPACTED_ROWS_MIN: u64 = 20_000;

/// The space of one member.
#[derive(Debug)]
pub(crate) struct SpaceQuota {
    engine_dir: EngineDir,
    /// Empty: the disk has no limit.
    dirs: Vec<PathBuf>,
    quota_bytes: Option<u64>,
    measured_bytes: AtomicU64,
    /// Free space on the fullest disk at the last measurement.
    disk_free_bytes: AtomicU64,
    /// Estimated cost of the writes since the last measurement.
    estimated_bytes: AtomicU64,
    /// The database is being compacted.
    reclaiming: AtomicBool,
    reclaimed: Notify,
    reclaimed_rows: AtomicU64,
}

impl SpaceQuota {
    /// `dirs`: one on each disk to watch. `quota_bytes`: the value of the flag; 0 is the default, a negative number
    /// is no quota.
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
            estimated_bytes: AtomicU64::new(0),
            reclaiming: AtomicBool::new(false),
            reclaimed: Notify::new(),
            reclaimed_rows: AtomicU64::new(0),
        };
        space.measure()?;
        Ok(space)
    }

    /// Whether there is space for a command. A command that adds nothing always fits.
    ///
    /// # Errors
    /// If the space cannot be measured.
    pub(crate) fn has_space_for(&self, command: &Command) -> Result<bool, EngineError> {
        let cost = cost(command);
        if cost == 0 {
            return Ok(true);
        }
        let fits = |measured: u64, estimated: u64| {
            self.quota_bytes.is_none_or(|quota| measured + estimated < quota)
                && WRITE_AMPLIFICATION * estimated < self.disk_free_bytes.load(Ordering::Relaxed)
        };
        let estimated = self.estimated_bytes.fetch_add(cost, Ordering::Relaxed) + cost;
        Ok(fits(self.measured_bytes.load(Ordering::Relaxed), estimated) || fits(self.measure()?, cost))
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

    /// Compacting costs as much as there is data to keep. It is worth it once about as much was deleted, or when space
    /// runs out.
    pub(crate) fn is_worth_reclaiming(&self, view: &View) -> bool {
        let compacted_rows = self.compacted_rows(view);
        let is_out_of_space =
            self.quota_bytes.is_some_and(|quota| self.measured_bytes.load(Ordering::Relaxed) >= quota / 10 * 9);
        let kept = view.history_rows().unwrap_or(u64::MAX);
        compacted_rows > 0 && (is_out_of_space || compacted_rows >= (kept / 2).max(COMPACTED_ROWS_MIN))
    }
}

/// The bytes that a command may add. Source: etcd `server/storage/quota.go`.
fn cost(command: &Command) -> u64 {
    match command {
        Command::Put(put) => put_cost(put),
        Command::Txn(txn) => txn_cost(txn),
        Command::LeaseGrant(_) => LEASE_OVERHEAD_BYTES,
        _ => 0,
    }
}

fn put_cost(put: &Put) -> u64 {
    let value_bytes = if let PutValue::Set(value) = &put.value { value.len() } else { 0 };
    KEY_OVERHEAD_BYTES + (put.key.len() + value_bytes) as u64
}

/// The cost of the more expensive branch, including nested transactions.
fn txn_cost(txn: &Txn) -> u64 {
    let branch_cost = |ops: &[Op]| -> u64 {
        let op_cost = |op: &Op| match op {
            Op::Put(put) => put_cost(put),
            Op::Txn(txn) => txn_cost(txn),
            Op::Range(_) | Op::DeleteRange(_) => 0,
        };
        ops.iter().map(op_cost).sum()
    };
    branch_cost(&txn.success).max(branch_cost(&txn.failure))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use store::{DeleteRange, PutLease};
    use types::KeyRange;

    use super::*;

    fn put(value_bytes: usize) -> Put {
        let value = PutValue::Set(vec![b'v'; value_bytes].into());
        Put { key: Bytes::from_static(b"key"), value, lease: PutLease::Set(None), prev_kv: false }
    }

    #[test]
    fn a_command_costs_the_bytes_that_it_may_add() {
        let delete = DeleteRange { keys: KeyRange::all(), prev_kv: false };
        let nested = Txn { success: vec![Op::Put(put(100))], ..Txn::default() };
        let cases = [
            (Command::Put(put(10)), 256 + 3 + 10),
            (Command::DeleteRange(delete.clone()), 0),
            (Command::Txn(Txn { success: vec![Op::DeleteRange(delete)], ..Txn::default() }), 0),
            (
                Command::Txn(Txn { success: vec![Op::Put(put(1))], failure: vec![Op::Put(put(9))], ..Txn::default() }),
                268,
            ),
            (Command::Txn(Txn { failure: vec![Op::Put(put(0)), Op::Txn(nested)], ..Txn::default() }), 259 + 359),
        ];
        for (command, expected) in cases {
            assert_eq!(cost(&command), expected, "{command:?}");
        }
    }

    #[test]
    fn the_quota_limits_estimated_and_stored_bytes() {
        let space = |quota| SpaceQuota::new(EngineDir::in_memory(Store::KEYSPACES), vec![], quota).expect("an engine");
        let one = Command::Put(put(741));
        let bounded = space(2500);
        assert!(bounded.has_space_for(&one).expect("the size is known"));
        assert!(bounded.has_space_for(&one).expect("the size is known"));
        assert!(
            bounded.has_space_for(&one).expect("the size is known"),
            "nothing was written to the engine, so measuring resets the estimate"
        );
        assert!(!space(1000).has_space_for(&one).expect("the size is known"));
        assert!(space(-1).has_space_for(&one).expect("the size is known"));
        assert_eq!(space(0).quota_bytes(), Some(2 << 30));
    }
}
