//! The replicated log, as openraft's log storage.
//!
//! Owns: the order of writes, and the cache of recent entries.
//! In:   entries, votes, truncations and purges from openraft, one after another.
//! Out:  entries, for replication and for the apply thread.
//!
//! - An appended entry can be read immediately. openraft is notified when the entry is on stable storage.
//! - One thread does all writes, in their order.
//! - Entries that are not written yet are always in memory. The disk is read only for older entries.

mod cache;
mod disk;
mod force_new_cluster;
mod retention;
mod state_check;
mod writer;

use std::{
    convert::Infallible,
    fmt::Debug,
    io,
    ops::RangeBounds,
    sync::{Arc, Weak},
    time::Duration,
};

use engine::Engine;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tracing::warn;
use types::DurationHistogram;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::disk::put_record;
pub use self::state_check::{StateCheck, check_state, is_complete, recorded_members};
pub(crate) use self::{
    disk::{KEYSPACES, RecoveredLog, recover},
    force_new_cluster::force_new_cluster,
    retention::Retention,
    writer::Writer,
};
use crate::{
    Config, RaftError,
    boot_history::LastSeen,
    codec::payload_bytes,
    fatal::Fatal,
    log::{
        cache::{IndexRange, LogCache},
        retention::StateProgress,
        writer::{Change, Operation},
    },
    types::{Entry, LogId, Types, Vote},
};

/// Capacity of the writer's queue. openraft waits when it is full.
const OPERATIONS_MAX: usize = 256;

/// The state of the log, known without reading the disk.
#[derive(Debug)]
struct CachedState {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    /// The last entry, or `purged` if the log is empty.
    last: Option<LogId>,
    cache: LogCache,
    progress: StateProgress,
    /// Counts truncations and purges, so that a reader notices one that happens while it reads.
    removals: u64,
}

/// Shared by the log store, its readers and its writer.
#[derive(Debug)]
struct SharedLog {
    engine: Engine,
    state: Mutex<CachedState>,
    fatal: Fatal,
    /// How long synced writes took.
    fsync_durations: Arc<DurationHistogram>,
    /// When the current write began.
    writing_since: Mutex<Option<Instant>>,
    /// Maximum number of bytes of entries in one read, unless a single entry is longer.
    read_bytes_max: usize,
    /// Dropping this sender signals that the log is closed. It is declared after `engine`, so that the engine is
    /// released first.
    _closed: oneshot::Sender<Infallible>,
}

/// Resolves when the log store has released the engine.
pub(crate) struct LogClosed(oneshot::Receiver<Infallible>);

impl LogClosed {
    pub(crate) async fn wait(self) {
        // Nothing is ever sent: the sender is dropped with the store.
        drop(self.0.await);
    }
}

/// openraft's log storage. The writer thread exits when this is dropped.
#[derive(Debug)]
pub(crate) struct LogStore {
    shared: Arc<SharedLog>,
    operations: mpsc::Sender<Operation>,
}

impl LogStore {
    /// Creates the store from what was recovered from `engine`, its writer, which runs on a thread of its own, and a
    /// handle to wait until both have stopped.
    pub(crate) fn new(
        engine: Engine,
        recovered: RecoveredLog,
        read_bytes_max: usize,
        fatal: Fatal,
    ) -> (Self, Writer, LogClosed) {
        let RecoveredLog { vote, committed, purged, last, cache, applied, has_durable, .. } = recovered;
        let progress = StateProgress::new(applied, has_durable);
        let state = CachedState { vote, committed, purged, last, cache, progress, removals: 0 };
        let (sender, closed) = oneshot::channel();
        let shared = Arc::new(SharedLog {
            engine,
            state: Mutex::new(state),
            fatal,
            fsync_durations: Arc::default(),
            writing_since: Mutex::new(None),
            read_bytes_max,
            _closed: sender,
        });
        let (sender, operations) = mpsc::channel(OPERATIONS_MAX);
        (Self { shared: Arc::clone(&shared), operations: sender }, Writer::new(shared, operations), LogClosed(closed))
    }

    /// How long synced writes took.
    pub(crate) fn fsync_durations(&self) -> Arc<DurationHistogram> {
        Arc::clone(&self.shared.fsync_durations)
    }

    /// Bounds this log by the limits of `config`.
    pub(crate) fn retention(&self, config: &Config) -> Retention {
        Retention::new(&self.shared, &self.operations, config)
    }

    /// Reports how long the current write has taken.
    pub(crate) fn stall(&self) -> DiskStall {
        DiskStall(Arc::downgrade(&self.shared))
    }

    /// Reports this member's last vote.
    pub(crate) fn last_vote(&self) -> LastVote {
        LastVote(Arc::downgrade(&self.shared))
    }

    /// Stores what is known of other members.
    pub(crate) fn peer_store(&self) -> PeerStore {
        PeerStore(self.operations.downgrade())
    }

    async fn send(&self, operation: Operation) -> io::Result<()> {
        self.operations.send(operation).await.map_err(|_| writer_stopped())
    }

    /// Returns once the change is on stable storage.
    async fn change(&self, change: Change) -> io::Result<()> {
        change_and_wait(&self.operations, change).await
    }
}

async fn change_and_wait(operations: &mpsc::Sender<Operation>, change: Change) -> io::Result<()> {
    let (done, written) = oneshot::channel();
    let operation = Operation::Change { change, done: Some(done) };
    operations.send(operation).await.map_err(|_| writer_stopped())?;
    written.await.map_err(|_| writer_stopped())?
}

/// Measures the current write. Does not keep the log open.
#[derive(Clone, Debug)]
pub(crate) struct DiskStall(Weak<SharedLog>);

impl DiskStall {
    /// How long the current write has taken. Zero if there is none.
    pub(crate) fn now(&self) -> Duration {
        let started = self.0.upgrade().and_then(|shared| *shared.writing_since.lock());
        started.map_or(Duration::ZERO, |started| started.elapsed())
    }
}

/// This member's last vote, updated before the vote is sent. Does not keep the log open.
#[derive(Clone, Debug)]
pub(crate) struct LastVote(Weak<SharedLog>);

impl LastVote {
    /// This member's last vote. `None` if this member never voted, or the log is closed.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.0.upgrade()?.state.lock().vote
    }
}

/// Stores what is known of other members, with the log's writer. Does not keep the writer alive.
#[derive(Clone, Debug)]
pub(crate) struct PeerStore(mpsc::WeakSender<Operation>);

impl PeerStore {
    /// Saves what is known of a member, and returns once that record is on stable storage.
    pub(crate) async fn save(&self, member: u64, known: LastSeen) -> io::Result<()> {
        let operations = self.0.upgrade().ok_or_else(writer_stopped)?;
        change_and_wait(&operations, Change::LastSeen { member, known }).await
    }

    /// Writes the record together with the next write. Returns `false` if the queue is full.
    pub(crate) fn save_later(&self, member: u64, known: LastSeen) -> bool {
        self.write_later(Change::LastSeen { member, known })
    }

    /// Makes the next boot reject this disk. Best effort: it is skipped if the queue is full.
    pub(crate) fn mark_disk_unusable(&self, reason: String) {
        if !self.write_later(Change::LostData { reason }) {
            warn!("cannot mark this disk as unusable: do not start the member on it again");
        }
    }

    fn write_later(&self, change: Change) -> bool {
        let operations = self.0.upgrade();
        operations.is_some_and(|operations| operations.try_send(Operation::Change { change, done: None }).is_ok())
    }
}

fn writer_stopped() -> io::Error {
    io::Error::other("the log's writer thread has stopped")
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.shared.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { shared: Arc::clone(&self.shared) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.change(Change::Vote(*vote)).await?;
        self.shared.state.lock().vote = Some(*vote);
        Ok(())
    }

    /// Records the commit index, which is saved with the next write, or when the log has become idle.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        state.committed = committed.or(state.committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut state = self.shared.state.lock();
            for entry in &entries {
                state.cache.push(entry.clone()).map_err(io::Error::other)?;
                state.last = Some(entry.log_id);
            }
        }
        self.send(Operation::Append { entries, flushed: callback }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        self.change(Change::Truncate { from }).await?;
        let mut state = self.shared.state.lock();
        state.cache.truncate(from);
        state.last = state.last.min(last);
        state.removals += 1;
        Ok(())
    }

    /// Purges the log up to `upto`. It waits for the disk only if the purge goes beyond the end of the log, because
    /// openraft sends no heartbeats while it waits here. Any other purge may be lost in a crash without harm.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let is_beyond_log = self.shared.state.lock().last < Some(upto);
        if is_beyond_log {
            self.change(Change::Purge { upto }).await?;
        } else {
            self.send(Operation::Change { change: Change::Purge { upto }, done: None }).await?;
        }
        let mut state = self.shared.state.lock();
        state.cache.purge(upto.index);
        state.purged = state.purged.max(Some(upto));
        state.last = state.last.max(Some(upto));
        state.removals += 1;
        Ok(())
    }
}

/// Reads the log while it is written. Each replication stream has its own reader.
#[derive(Debug)]
pub(crate) struct LogReader {
    shared: Arc<SharedLog>,
}

impl LogReader {
    /// Reads the entries of `range` that the log holds, consistently at one point in time. If they exceed `bytes_max`,
    /// it returns only the first of them.
    async fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> Result<Vec<Entry>, RaftError> {
        let range = IndexRange::of(&range);
        loop {
            let (cached, missing, removals) = {
                let state = self.shared.state.lock();
                let (cached, missing) = state.cache.read(range);
                (cached, missing, state.removals)
            };
            if missing.is_empty() {
                return Ok(at_most(bytes_max, cached));
            }
            let mut entries = self.read_disk(missing, bytes_max).await?;
            if self.shared.state.lock().removals != removals {
                continue;
            }
            if entries.last().is_some_and(|last| last.log_id.index + 1 == missing.end) {
                entries.extend(cached);
            }
            return contiguous(at_most(bytes_max, entries));
        }
    }

    async fn read_or_fail(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        self.read(range, bytes_max).await.map_err(|error| {
            self.shared.fatal.report(error.clone());
            io::Error::other(error)
        })
    }

    async fn read_disk(&self, range: IndexRange, bytes_max: usize) -> Result<Vec<Entry>, RaftError> {
        let engine = self.shared.engine.clone();
        let read =
            self.shared.engine.execution_mode().run_blocking(move || disk::read(&engine, range, bytes_max)).await;
        read.map_err(|error| RaftError::Stopped { reason: format!("a read of the log: {error}") })?
    }
}

/// The first entries up to `bytes_max`, and at least one.
fn at_most(bytes_max: usize, mut entries: Vec<Entry>) -> Vec<Entry> {
    let bytes = entries.iter().scan(0_usize, |sum, entry| {
        *sum = sum.saturating_add(payload_bytes(entry));
        Some(*sum)
    });
    let fitting = bytes.take_while(|sum| *sum <= bytes_max).count();
    entries.truncate(fitting.max(1));
    entries
}

/// Fails if an entry is missing in the middle.
fn contiguous(entries: Vec<Entry>) -> Result<Vec<Entry>, RaftError> {
    match entries.windows(2).find(|pair| pair[0].log_id.index + 1 != pair[1].log_id.index) {
        None => Ok(entries),
        Some(pair) => Err(disk::missing_entry(pair[0].log_id.index + 1)),
    }
}

impl RaftLogReader<Types> for LogReader {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        self.read_or_fail(range, usize::MAX).await
    }

    /// Returns as many entries as may be sent together. Returns none if the start of the range is purged: entries after
    /// a gap must not be sent.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read_or_fail(start..end, self.shared.read_bytes_max).await?;
        Ok(if entries.first().is_some_and(|first| first.log_id.index == start) { entries } else { Vec::new() })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.state.lock().vote)
    }
}

#[cfg(test)]
mod tests;
