//! Physical compaction, as in etcd: a background task deletes the rows of compacted history.
//!
//! Owns: the progress of the deletion.
//! In:   published compactions.
//! Out:  small batches of deletes, with pauses between them.
//!
//! - Only unreachable rows are deleted: versions that a write at or below the compaction superseded, and tombstones
//!   below it. The newest version at or below the compaction stays. So does a tombstone exactly at it, for a watcher
//!   that starts there.
//! - Rows that a paged read needs are kept until the read completes or its pin expires.
//! - Commands and reads behave the same whatever its progress.
//! - An interrupted physical compaction resumes. Deleting a row twice is harmless.
//! - If a snapshot is installed, the physical compaction continues with the snapshot's own progress.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use engine::{Batch, Durability};
use types::{Bug, Revision};

use crate::{
    StoreError,
    layout::{self, CompactedRevision, HistoryPosition, HistoryRow},
    state::{CurrentState, StoreState},
};

/// Deletes the rows of compacted history. There is one for each store.
#[derive(Debug)]
pub struct PhysicalCompactor {
    current: CurrentState,
    shared: Arc<StoreState>,
    progress: Option<CompactionProgress>,
}

/// An unfinished physical compaction.
#[derive(Clone, Copy, Debug)]
struct CompactionProgress {
    target: CompactedRevision,
    from: HistoryPosition,
}

/// The result of a physical compaction's step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PhysicalCompaction {
    /// There is more to delete. Pause, then call [`PhysicalCompactor::step`] again.
    More,
    /// Everything that can be deleted is deleted.
    Done,
}

impl PhysicalCompactor {
    pub(crate) fn new(current: CurrentState) -> Self {
        Self { shared: current.load_full(), current, progress: None }
    }

    /// A factory of new physical compactors, to continue after a failure. Unlike an idle physical compactor, it keeps
    /// no old state open.
    pub fn factory(&self) -> impl Fn() -> Self + use<> {
        let current = Arc::clone(&self.current);
        move || Self::new(Arc::clone(&current))
    }

    /// Compacts whenever there is something to delete, until it is dropped or the disk fails.
    ///
    /// A step that has begun outlives this future, and keeps the database open. It keeps `guard` too, so that the
    /// caller can wait for it.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails.
    pub async fn run(mut self, mut guard: impl Send + 'static) -> Result<(), StoreError> {
        loop {
            self.use_current_state();
            let shared = Arc::clone(&self.shared);
            let mut compacted = shared.compacted.subscribe();
            let mut lease_cleanups = shared.lease_cleanups.subscribe();
            let blocking = shared.engine.execution_mode().run_blocking(move || {
                let step = self.step();
                (self, step, guard)
            });
            let Ok((compactor, step, returned)) = blocking.await else { return Ok(()) }; // The runtime is shutting down.
            self = compactor;
            guard = returned;
            match step? {
                PhysicalCompaction::More => tokio::time::sleep(self.shared.limits.compaction_sleep_interval).await,
                PhysicalCompaction::Done => {
                    tokio::select! {
                        Ok(()) = compacted.changed() => {}
                        Ok(()) = lease_cleanups.changed() => {}
                        () = shared.pinned_revisions.released() => {}
                        () = shared.replaced() => {}
                    }
                }
            }
        }
    }

    /// Visits [`Limits::compaction_batch_limit`](crate::Limits) rows of history, and deletes what is unreachable.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails.
    pub fn step(&mut self) -> Result<PhysicalCompaction, StoreError> {
        self.use_current_state();
        let Some(CompactionProgress { target, from }) = self.progress.take().or_else(|| self.begin()) else {
            return Ok(PhysicalCompaction::Done);
        };
        let mut batch = Batch::new();
        let rest = self.collect(&mut batch, target, from)?;
        let rows = batch.len() as u64;
        let finished_compaction = rest.map_or(target, |rest| CompactedRevision(rest.revision.get() - 1));
        batch.put(
            layout::META,
            layout::FINISHED_COMPACTION_KEY,
            Bytes::copy_from_slice(&finished_compaction.0.to_be_bytes()),
        );
        self.shared.engine.write(batch, Durability::Buffered)?;
        self.shared.compacted_rows.fetch_add(rows, Ordering::Relaxed);
        self.progress = rest.map(|from| CompactionProgress { target, from });
        self.shared.finished_compaction.send_replace(finished_compaction);
        Ok(if self.progress.is_some() { PhysicalCompaction::More } else { PhysicalCompaction::Done })
    }

    /// Switches to the current state if it was replaced.
    fn use_current_state(&mut self) {
        let current = self.current.load();
        if !Arc::ptr_eq(&current, &self.shared) {
            self.shared = Arc::clone(&current);
            self.progress = None;
        }
    }

    /// Starts the next physical compaction, if there is one. It starts at the last revision of the previous one, whose
    /// tombstones were kept.
    fn begin(&self) -> Option<CompactionProgress> {
        let compacted = self.shared.published().compacted;
        let finished_compaction = *self.shared.finished_compaction.borrow();
        // Revisions with missing tombstones must not be skipped.
        let complete = self.shared.lease_cleanups.borrow().first_revision().map_or(i64::MAX, |first| first.get() - 1);
        let target = self.shared.pinned_revisions.deletable(CompactedRevision(compacted.0.min(complete)));
        let revision = Revision::new(finished_compaction.0).unwrap_or(Revision::FIRST);
        (finished_compaction < target)
            .then_some(CompactionProgress { target, from: HistoryPosition { revision, sub_revision: 0 } })
    }

    /// Collects deletes from `from` up to the target. Returns where to continue, if the target was not reached.
    fn collect(
        &self,
        batch: &mut Batch,
        target: CompactedRevision,
        from: HistoryPosition,
    ) -> Result<Option<HistoryPosition>, StoreError> {
        let mut cursor = self.shared.engine.cursor(layout::HISTORY)?;
        cursor.seek(&layout::history_key(from));
        let mut rows = 0;
        while let Some((key, row)) = cursor.entry() {
            let position = layout::decode_history_key(key)?;
            if position.revision.get() > target.0 {
                return Ok(None);
            }
            if rows == self.shared.limits.compaction_batch_limit {
                return Ok(Some(position));
            }
            rows += 1;
            let written = HistoryRow::decode(row)?;
            if let Some(superseded) = written.superseded {
                delete(batch, written.key, superseded);
            }
            if (written.deleted || Bug::CompactedTooMuch.is_injected()) && target.discards(position.revision) {
                delete(batch, written.key, position);
            }
            cursor.next();
        }
        cursor.status()?;
        Ok(None)
    }
}

fn delete(batch: &mut Batch, key: &[u8], position: HistoryPosition) {
    batch.delete(layout::KEYS, layout::version_key(key, position.revision));
    batch.delete(layout::HISTORY, Bytes::copy_from_slice(&layout::history_key(position)));
}
