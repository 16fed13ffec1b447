//! Physical compaction, as etcd calls it: a background sweep deletes the rows of compacted history.
//!
//! Owns: the progress of the deletion.
//! In:   published compactions.
//! Out:  small batches of deletes, with pauses between them.
//!
//! - Only unreachable rows are deleted: versions that a write at or below the compaction superseded, and tombstones below
//!   it. The newest version at or below the compaction stays. So does a tombstone exactly at it, for a watcher that starts
//!   there.
//! - Rows that a paged read needs are kept until the read completes or its pin expires.
//! - Commands and reads behave the same however far the sweep is.
//! - An interrupted sweep resumes. Deleting a row twice is harmless.
//! - If another state replaces the store's state, the sweep continues with that state's own progress.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use engine::{Batch, Durability};
use types::{Bug, Revision};

use crate::{
    StoreError,
    layout::{self, Compacted, HistoryPosition, HistoryRow},
    state::{CurrentState, StoreState},
};

/// Deletes the rows of compacted history. There is one for each store.
#[derive(Debug)]
pub struct Sweeper {
    current: CurrentState,
    shared: Arc<StoreState>,
    progress: Option<Progress>,
}

/// An unfinished sweep.
#[derive(Clone, Copy, Debug)]
struct Progress {
    target: Compacted,
    from: HistoryPosition,
}

/// The result of a sweep's step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sweep {
    /// There is more to delete. Pause, then call [`Sweeper::step`] again.
    More,
    /// Everything that can be deleted is deleted.
    Done,
}

impl Sweeper {
    pub(crate) fn new(current: CurrentState) -> Self {
        Self { shared: current.load_full(), current, progress: None }
    }

    /// A factory of new sweepers, to continue after a failure. Unlike an idle sweeper, it keeps no old state
    /// open.
    pub fn factory(&self) -> impl Fn() -> Self + use<> {
        let current = Arc::clone(&self.current);
        move || Self::new(Arc::clone(&current))
    }

    /// Sweeps whenever there is something to delete, until it is dropped or the disk fails.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails.
    pub async fn run(mut self) -> Result<(), StoreError> {
        loop {
            self.use_current_state();
            let shared = Arc::clone(&self.shared);
            let (mut compacted, mut lease_cleanups) = (shared.compacted.subscribe(), shared.lease_cleanups.subscribe());
            let blocking = shared.engine.execution_mode().run_blocking(move || {
                let step = self.step();
                (self, step)
            });
            let Ok((sweeper, step)) = blocking.await else { return Ok(()) }; // The runtime is shutting down.
            self = sweeper;
            match step? {
                Sweep::More => tokio::time::sleep(self.shared.limits.sweep_pause).await,
                Sweep::Done => {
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

    /// Visits [`Limits::sweep_rows`](crate::Limits) rows of history, and deletes what is unreachable.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails.
    pub fn step(&mut self) -> Result<Sweep, StoreError> {
        self.use_current_state();
        let Some(Progress { target, from }) = self.progress.take().or_else(|| self.begin()) else {
            return Ok(Sweep::Done);
        };
        let mut batch = Batch::new();
        let rest = self.collect(&mut batch, target, from)?;
        let rows = batch.len() as u64;
        let swept = rest.map_or(target, |rest| Compacted(rest.revision.get() - 1));
        batch.put(layout::META, layout::SWEPT_KEY, Bytes::copy_from_slice(&swept.0.to_be_bytes()));
        self.shared.engine.write(batch, Durability::Buffered)?;
        self.shared.swept_rows.fetch_add(rows, Ordering::Relaxed);
        self.progress = rest.map(|from| Progress { target, from });
        self.shared.swept.send_replace(swept);
        Ok(if self.progress.is_some() { Sweep::More } else { Sweep::Done })
    }

    /// Switches to the current state if it was replaced.
    fn use_current_state(&mut self) {
        let current = self.current.load();
        if !Arc::ptr_eq(&current, &self.shared) {
            self.shared = Arc::clone(&current);
            self.progress = None;
        }
    }

    /// Starts the next sweep, if there is one. It starts at the last revision of the previous sweep, whose tombstones were
    /// kept.
    fn begin(&self) -> Option<Progress> {
        let compacted = self.shared.published().compacted;
        let swept = *self.shared.swept.borrow();
        // Revisions with missing tombstones must not be skipped.
        let complete = self.shared.lease_cleanups.borrow().first_revision().map_or(i64::MAX, |first| first.get() - 1);
        let target = self.shared.pinned_revisions.sweepable(Compacted(compacted.0.min(complete)));
        let revision = Revision::new(swept.0).unwrap_or(Revision::FIRST);
        (swept < target).then_some(Progress { target, from: HistoryPosition { revision, sub_revision: 0 } })
    }

    /// Collects deletes from `from` up to the target. Returns where to continue, if the target was not reached.
    fn collect(
        &self,
        batch: &mut Batch,
        target: Compacted,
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
            if rows == self.shared.limits.sweep_rows {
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
