//! The published state, which the writer, the physical compactor and the readers share.
//!
//! Owns: what readers can see: the published revision and compaction, leases, alarms, and permissions.
//!
//! - Readers see a batch after `publish`, completely or not at all.
//! - A snapshot from another member can replace the whole state. A read uses either the old or the new state, never
//!   both.
//! - Whether a revision is compacted is checked after the rows are pinned. So a read never misses deleted rows.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use engine::{Cursor, Engine, EngineError, Keyspace};
use parking_lot::RwLock;
use tokio::sync::watch;
use types::{LeaseId, Revision};

use crate::{
    Auth, GrantUsage, Lease, Limits, StoreError,
    key_index::{KeyIndex, LatestVersion},
    layout::{self, CompactedRevision},
    lease_cleanup::LeaseCleanups,
    pins::PinnedRevisions,
    raised_alarms::Alarms,
    revision_reader::RevisionReader,
    row_cache::RowCache,
};

/// The current state. [`Store::reopen`](crate::Store::reopen) replaces it.
pub(crate) type CurrentState = Arc<ArcSwap<StoreState>>;

/// One state of the store, shared by the writer, the physical compactor and all readers.
#[derive(Debug)]
pub(crate) struct StoreState {
    pub(crate) engine: Engine,
    pub(crate) limits: Limits,
    pub(crate) head: RwLock<Head>,
    pub(crate) row_cache: RowCache,
    pub(crate) leases: RwLock<BTreeMap<LeaseId, Lease>>,
    pub(crate) alarms: RwLock<Alarms>,
    /// Revoked leases whose keys are not all deleted yet.
    pub(crate) lease_cleanups: watch::Sender<LeaseCleanups>,
    pub(crate) auth: ArcSwap<Auth>,
    /// Wakes the streams that wait for a change of `auth`.
    pub(crate) auth_changes: watch::Sender<()>,
    pub(crate) grants: RwLock<Vec<GrantUsage>>,
    /// The compaction up to which the physical compactor has deleted rows.
    pub(crate) finished_compaction: watch::Sender<CompactedRevision>,
    /// Number of rows that physical compactions have deleted since the store was opened, including those of replaced
    /// states.
    pub(crate) compacted_rows: Arc<AtomicU64>,
    /// The published compaction. Wakes the physical compactor.
    pub(crate) compacted: watch::Sender<CompactedRevision>,
    /// Revisions that paged reads use.
    pub(crate) pinned_revisions: PinnedRevisions,
    /// Set when another state has replaced this one. This state does not change any more then.
    pub(crate) replaced: watch::Sender<bool>,
}

/// The latest published keys.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) published: PublishedRevisions,
    /// Whether the index has exactly the visible keys. While keys of revoked leases are being deleted, it still
    /// contains them.
    pub(crate) key_index_is_exact: bool,
    pub(crate) key_index: KeyIndex,
}

/// The published revision and compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PublishedRevisions {
    pub(crate) revision: Revision,
    pub(crate) compacted: CompactedRevision,
}

impl StoreState {
    pub(crate) fn published(&self) -> PublishedRevisions {
        self.head.read().published
    }

    /// The last revision up to `to` whose history is complete.
    pub(crate) fn last_complete_revision(&self, to: Revision) -> Option<Revision> {
        match self.lease_cleanups.borrow().first_revision() {
            Some(first) if first <= to => first.previous(),
            _ => Some(to),
        }
    }

    /// Waits until the engine holds all history up to a revision. Some is missing while the keys of a revoked lease are
    /// being deleted. Returns `false` if another state replaced this one first, because this one is never completed
    /// then.
    pub(crate) async fn history_is_complete(&self, through: Revision) -> bool {
        let mut lease_cleanups = self.lease_cleanups.subscribe();
        let is_complete =
            |lease_cleanups: &LeaseCleanups| lease_cleanups.first_revision().is_none_or(|first| through < first);
        tokio::select! {
            biased;
            _ = lease_cleanups.wait_for(is_complete) => true,
            () = self.replaced() => false,
        }
    }

    /// Waits until another state has replaced this one.
    pub(crate) async fn replaced(&self) {
        let mut replaced = self.replaced.subscribe();
        replaced.wait_for(|replaced| *replaced).await.expect("self holds the sender");
    }

    pub(crate) fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.leases.read().get(&id).cloned()
    }

    /// Reads the row of a key's latest version; `None` if it was physically compacted.
    pub(crate) fn version(&self, prefix: &[u8], newest: LatestVersion) -> Result<Option<Bytes>, StoreError> {
        if let Some(row) = self.row_cache.get(newest.position()) {
            return Ok(Some(row));
        }
        let mut key = Vec::with_capacity(prefix.len() + layout::REVISION_BYTES);
        layout::version_key_at(&mut key, prefix, newest.mod_revision);
        let row = self.engine.get(layout::KEYS, &key)?;
        if let Some(row) = &row {
            self.row_cache.insert(newest.position(), row.clone());
        }
        Ok(row)
    }

    /// Creates a reader of the published revision.
    ///
    /// The cursor is created before the compaction is read. So every row that a physical compaction deleted before
    /// belongs to a revision that this compaction makes unreadable.
    pub(crate) fn reader(&self) -> Result<RevisionReader<'_>, StoreError> {
        self.reader_with(Engine::cursor)
    }

    /// Like [`StoreState::reader`], with the function that creates the cursor.
    pub(crate) fn reader_with(
        &self,
        create_cursor: fn(&Engine, Keyspace) -> Result<Cursor<'_>, EngineError>,
    ) -> Result<RevisionReader<'_>, StoreError> {
        let published = self.published();
        // The pending cleanups are read before the cursor is created. A cleanup that has left the list has its
        // tombstones on the engine, so the cursor sees them.
        let lease_cleanups = self.lease_cleanups.borrow().clone();
        let cursor = create_cursor(&self.engine, layout::KEYS)?;
        let compacted = self.published().compacted;
        Ok(RevisionReader::published(cursor, published.revision, compacted, lease_cleanups))
    }
}
