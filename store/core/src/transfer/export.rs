//! Exports a store from an engine.

use bytes::Bytes;
use engine::{Cursor, Read};
use types::Revision;

use super::KeyWrite;
use crate::{
    Alarm, Auth, Change, Lease, StoreError, auth,
    layout::{self, CompactedRevision, HISTORY, HistoryPosition, HistoryRow, KEYS, Row, corrupt},
    raised_alarms::Alarms,
};

/// The content of a store at one point in time.
#[derive(Debug)]
pub struct Export<'a, R> {
    from: &'a R,
    revision: Revision,
    compacted: CompactedRevision,
    finished_compaction: CompactedRevision,
}

impl<'a, R: Read> Export<'a, R> {
    /// Starts an export. `from` is a snapshot of an engine with the store's keyspaces.
    ///
    /// # Errors
    /// [`StoreError`] if the engine fails or has invalid data; [`StoreError::LeaseCleanupPending`] while history is
    /// incomplete.
    pub fn new(from: &'a R) -> Result<Self, StoreError> {
        if !layout::lease_cleanups(from)?.is_empty() {
            return Err(StoreError::LeaseCleanupPending);
        }
        let compacted = layout::compacted(from)?;
        let finished_compaction = layout::finished_compaction(from)?;
        Ok(Self { from, revision: layout::revision(from)?, compacted, finished_compaction })
    }

    /// The store's revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The oldest readable revision, which can be 0; `None` before the first compaction.
    pub fn compacted(&self) -> Option<i64> {
        self.compacted.number()
    }

    /// The compaction up to which rows are deleted; `None` if there is none.
    pub fn finished_compaction(&self) -> Option<i64> {
        self.finished_compaction.number()
    }

    /// All leases, sorted by id.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn leases(&self) -> Result<Vec<Lease>, StoreError> {
        Ok(layout::leases(self.from)?.into_values().collect())
    }

    /// The raised alarms.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn alarms(&self) -> Result<Vec<Alarm>, StoreError> {
        Ok(Alarms::load(self.from)?.raised().collect())
    }

    /// Users and roles.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn auth(&self) -> Result<Auth, StoreError> {
        auth::load(self.from)
    }

    /// All writes that are still in history, in order.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn key_writes(&self) -> Result<KeyWrites<'a, R>, StoreError> {
        let mut history = self.from.cursor(HISTORY)?;
        history.seek(&[]);
        Ok(KeyWrites { from: self.from, history })
    }
}

/// An iterator over history.
#[derive(Debug)]
pub struct KeyWrites<'a, R> {
    from: &'a R,
    history: Cursor<'a>,
}

impl<R: Read> KeyWrites<'_, R> {
    fn read(&self) -> Result<Option<KeyWrite>, StoreError> {
        let Some((key, row)) = self.history.entry() else {
            self.history.status()?;
            return Ok(None);
        };
        let HistoryPosition { revision, sub_revision } = layout::decode_history_key(key)?;
        let HistoryRow { key, deleted, .. } = HistoryRow::decode(row)?;
        let key = Bytes::copy_from_slice(key);
        let change = if deleted { Change::Delete { key, revision } } else { self.put(key, revision)? };
        Ok(Some(KeyWrite { sub_revision, change }))
    }

    fn put(&self, key: Bytes, revision: Revision) -> Result<Change, StoreError> {
        let row = self.from.get(KEYS, &layout::version_key(&key, revision))?;
        let row = row.ok_or_else(|| corrupt(KEYS, "the version of a put is missing"))?;
        match Row::decode(&row)? {
            Row::Put(meta, value) => Ok(Change::Put(meta.key_value(key, row.slice_ref(value), revision))),
            Row::Tombstone => Err(corrupt(KEYS, "the version of a put is a tombstone")),
        }
    }
}

impl<R: Read> Iterator for KeyWrites<'_, R> {
    type Item = Result<KeyWrite, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let key_write = self.read().transpose()?;
        self.history.next();
        Some(key_write)
    }
}
