//! The thread that writes the log.
//!
//! - Group commit: all queued operations are written as one batch with one fsync. Entries that are appended during a
//!   write share the next one.
//! - After a failed write nothing more is written: the state of the disk is unknown until a restart reads it again.

use std::{io, sync::Arc};

use engine::{Batch, Durability, EngineError};
use openraft::storage::IOFlushed;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tracing::warn;
use types::Bug;

use super::{SharedLog, disk};
use crate::{
    RaftError,
    boot_history::LastSeen,
    codec::AppliedState,
    threads::WorkLoop,
    types::{Entry, LogId, Types, Vote},
};

/// A batch takes no further operations once it holds this many bytes.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// One write. Operations keep the order in which openraft made them.
pub(super) enum Operation {
    Append { entries: Vec<Entry>, flushed: IOFlushed<Types> },
    Change { change: Change, done: Option<oneshot::Sender<io::Result<()>>> },
}

/// A write that is not an append.
#[derive(Debug)]
pub(super) enum Change {
    Vote(Vote),
    /// Removes the entries from `from` on.
    Truncate {
        from: u64,
    },
    /// Removes the entries up to `upto`, inclusive.
    Purge {
        upto: LogId,
    },
    /// Records that this state is on stable storage.
    Durable(Box<AppliedState>),
    /// Saves only the commit index, as every write does.
    Committed,
    /// Saves what is known of a member.
    LastSeen {
        member: u64,
        known: LastSeen,
    },
    /// Makes every later boot reject this disk.
    LostData {
        reason: String,
    },
}

/// Writes operations until their sender is dropped, the member is dropped, or a write fails.
pub(crate) struct Writer {
    shared: Arc<SharedLog>,
    operations: mpsc::Receiver<Operation>,
    /// The commit index on disk.
    committed: Option<LogId>,
}

/// Operations that are written together.
#[derive(Default)]
struct WriteGroup {
    batch: Batch,
    /// The index after the last appended entry.
    end: Option<u64>,
    completions: Vec<Completion>,
}

enum Completion {
    Append(IOFlushed<Types>),
    Change(oneshot::Sender<io::Result<()>>),
}

impl Writer {
    pub(super) fn new(shared: Arc<SharedLog>, operations: mpsc::Receiver<Operation>) -> Self {
        let committed = shared.state.lock().committed;
        Self { shared, operations, committed }
    }

    /// Writes the queued operations until the writer stops. It runs on a thread of its own.
    pub(crate) async fn run(mut self, work: WorkLoop) {
        while let Some(first) = work.next(&mut self.operations).await {
            let mut group = self.group_queued(first);
            self.add_committed(&mut group.batch);
            if group.batch.is_empty() && group.completions.is_empty() {
                continue;
            }
            let started = Instant::now();
            *self.shared.writing_since.lock() = Some(started);
            if Bug::AckBeforeSync.is_injected() {
                self.complete(group.end, std::mem::take(&mut group.completions));
            }
            self.shared.engine.ready().await;
            let written = self.shared.engine.write(group.batch, Durability::Synced);
            *self.shared.writing_since.lock() = None;
            self.shared.fsync_durations.record(started.elapsed());
            match written {
                Ok(()) => self.complete(group.end, group.completions),
                Err(error) => return self.fail(error, group.completions),
            }
        }
        self.save_committed();
    }

    /// Saves the commit index at a graceful shutdown, so that the next boot knows how long the log must be.
    fn save_committed(&mut self) {
        let mut batch = Batch::new();
        self.add_committed(&mut batch);
        if let Err(error) = self.shared.engine.write(batch, Durability::Synced) {
            warn!(%error, "cannot save the commit index");
        }
    }

    /// Adds the commit index to a batch that is written anyway. A restart replays the log up to that index before it
    /// serves. The index never points beyond the entries on disk.
    fn add_committed(&mut self, batch: &mut Batch) {
        let committed = {
            let state = self.shared.state.lock();
            state.committed.filter(|committed| committed.index < state.cache.written_end())
        };
        if let Some(committed) = committed.filter(|&committed| Some(committed) > self.committed) {
            disk::put_committed(batch, &committed);
            self.committed = Some(committed);
        }
    }

    /// `first`, and the operations that are queued behind it.
    fn group_queued(&mut self, first: Operation) -> WriteGroup {
        let mut group = WriteGroup::default();
        group.add(first);
        while group.batch.bytes() < BATCH_BYTES_MAX {
            let Ok(operation) = self.operations.try_recv() else { break };
            group.add(operation);
        }
        group
    }

    fn complete(&self, end: Option<u64>, completions: Vec<Completion>) {
        if let Some(end) = end {
            self.shared.state.lock().cache.written(end);
        }
        for completions in completions {
            completions.complete(Ok(()));
        }
    }

    /// Stops the member. Operations that are still queued are dropped, which openraft treats as a failure.
    fn fail(&self, error: EngineError, completions: Vec<Completion>) {
        let error = RaftError::from(error);
        self.shared.fatal.report(error.clone());
        for completions in completions {
            completions.complete(Err(io::Error::other(error.clone())));
        }
    }
}

impl WriteGroup {
    fn add(&mut self, operation: Operation) {
        match operation {
            Operation::Append { entries, flushed } => {
                for entry in &entries {
                    disk::put_entry(&mut self.batch, entry);
                }
                self.end = entries.last().map_or(self.end, |last| Some(last.log_id.index + 1));
                self.completions.push(Completion::Append(flushed));
            }
            Operation::Change { change, done } => {
                match change {
                    Change::Vote(_) if Bug::VoteNotPersisted.is_injected() => {}
                    Change::Vote(vote) => disk::put_vote(&mut self.batch, &vote),
                    Change::Truncate { from } => {
                        disk::truncate(&mut self.batch, from);
                        self.end = self.end.map(|end| end.min(from));
                    }
                    Change::Purge { upto } => disk::purge(&mut self.batch, &upto),
                    Change::Durable(state) => disk::put_durable(&mut self.batch, &state),
                    Change::Committed => {}
                    Change::LastSeen { member, known } => disk::put_last_seen(&mut self.batch, member, &known),
                    Change::LostData { reason } => disk::put_lost_data(&mut self.batch, &reason),
                }
                self.completions.extend(done.map(Completion::Change));
            }
        }
    }
}

impl Completion {
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Append(flushed) => flushed.io_completed(result),
            // If the receiver is closed, openraft has been dropped.
            Self::Change(done) => drop(done.send(result)),
        }
    }
}

#[cfg(test)]
mod tests {
    use engine::Engine;
    use openraft::storage::RaftLogStorage;

    use super::*;
    use crate::{
        fatal::Fatal,
        log::{KEYSPACES, LogStore, recover, tests},
    };

    #[tokio::test]
    async fn queued_operations_are_written_together() {
        let engine = Engine::in_memory(KEYSPACES);
        let recovered = recover(&engine, &tests::config(), None).unwrap();
        let (mut store, mut writer, _) = LogStore::new(engine, recovered, usize::MAX, Fatal::new());
        for index in 0..50 {
            store.append([tests::entry(1, index)], IOFlushed::noop()).await.unwrap();
        }
        let first = writer.operations.recv().await.unwrap();
        let group = writer.group_queued(first);
        assert_eq!((group.batch.len(), group.completions.len(), group.end), (50, 50, Some(50)));
    }
}
