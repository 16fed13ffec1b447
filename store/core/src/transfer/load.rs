//! Loads an exported store into an empty engine.
//!
//! - Writes are loaded in the order of history. The superseded version of each write is looked up, as apply does it.
//! - Only what the store relies on is checked. Everything else was already agreed on by the cluster that wrote it.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use engine::{Batch, Cursor, Durability, Engine};
use types::{LeaseId, Revision};

use super::KeyWrite;
use crate::{
    Alarm, Auth, Change, Lease, StoreError,
    layout::{self, EncodedWrite, HISTORY, HistoryPosition, HistoryRow, KEYS, Meta, Row, corrupt},
};

/// A batch is written once it has this many rows or bytes.
const BATCH_ROWS_MAX: usize = 16_384;
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Why a store cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The engine already holds a store.
    #[error("the engine already holds a store")]
    NotEmpty,
    /// A write is invalid.
    #[error("revision {revision}: {what}")]
    InvalidWrite {
        /// The revision of the write.
        revision: Revision,
        /// What is wrong.
        what: &'static str,
    },
    /// The storage failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<engine::EngineError> for LoadError {
    fn from(error: engine::EngineError) -> Self {
        Self::Store(error.into())
    }
}

/// Statistics of a loaded store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadStats {
    /// The store's revision.
    pub revision: Revision,
    /// Number of writes in history.
    pub key_writes: u64,
    /// Number of writes that were skipped, because the same revision wrote the key again. In this store, a revision
    /// writes each key once.
    pub skipped: u64,
    /// Number of leases.
    pub leases: usize,
}

/// Loads a store.
#[derive(derive_more::Debug)]
#[debug("Loader {{ last: {last:?}, key_writes: {key_writes}, .. }}")]
pub struct Loader<'a> {
    engine: &'a Engine,
    /// A cursor over the batches that are already written.
    versions: Cursor<'a>,
    batch: Batch,
    /// The latest versions of the keys in the batch, by the prefix of their rows.
    newest: HashMap<Vec<u8>, LatestVersion>,
    leases: BTreeSet<LeaseId>,
    last: Option<HistoryPosition>,
    key_writes: u64,
    skipped: u64,
}

/// The latest version of a key.
#[derive(Clone, Copy, Debug)]
struct LatestVersion {
    revision: Revision,
    /// The metadata of the latest put. `None` if the key is deleted.
    put: Option<Meta>,
}

impl<'a> Loader<'a> {
    /// Starts loading into an engine whose keyspaces of the store are all empty.
    ///
    /// # Errors
    /// [`LoadError::NotEmpty`]; [`LoadError::Store`] if the engine fails.
    pub fn new(engine: &'a Engine) -> Result<Self, LoadError> {
        for &keyspace in crate::Store::KEYSPACES {
            let mut cursor = engine.cursor(keyspace)?;
            cursor.seek(&[]);
            if cursor.entry().is_some() {
                return Err(LoadError::NotEmpty);
            }
        }
        Ok(Self {
            engine,
            versions: engine.cursor(KEYS)?,
            batch: Batch::new(),
            newest: HashMap::new(),
            leases: BTreeSet::new(),
            last: None,
            key_writes: 0,
            skipped: 0,
        })
    }

    /// Adds a lease. All leases must be added before the first write, because keys are attached to them.
    ///
    /// # Errors
    /// [`LoadError::Store`] if the engine fails.
    pub fn lease(&mut self, lease: &Lease) -> Result<(), LoadError> {
        assert!(self.last.is_none(), "leases come before keys");
        self.batch.put(layout::LEASES, layout::lease_key(lease.id), layout::lease_value(lease));
        self.leases.insert(lease.id);
        self.flush_when_full()
    }

    /// Raises an alarm.
    ///
    /// # Errors
    /// [`LoadError::Store`] if the engine fails.
    pub fn alarm(&mut self, alarm: Alarm) -> Result<(), LoadError> {
        self.batch.put(layout::ALARMS, alarm.key(), Bytes::new());
        self.flush_when_full()
    }

    /// Sets users and roles.
    pub fn auth(&mut self, auth: &Auth) {
        auth.write(&mut self.batch);
    }

    /// Adds a write, which must come after the previous one in history.
    ///
    /// # Errors
    /// [`LoadError::InvalidWrite`]; [`LoadError::Store`] if the engine fails.
    pub fn key_write(&mut self, key_write: &KeyWrite) -> Result<(), LoadError> {
        let position = HistoryPosition { revision: key_write.revision(), sub_revision: key_write.sub_revision };
        let invalid = |what| Err(LoadError::InvalidWrite { revision: position.revision, what });
        if self.last.is_some_and(|last| last >= position) {
            return invalid("writes are out of order");
        }
        let (key, put, value) = match &key_write.change {
            Change::Put(kv) => {
                if kv.version < 1 || kv.create_revision > kv.mod_revision {
                    return invalid("the version or create revision is invalid");
                }
                let create_revision = kv.create_revision;
                let version = kv.version;
                let lease = kv.lease;
                (
                    &kv.key,
                    Some(Meta { sub_revision: key_write.sub_revision, create_revision, version, lease }),
                    &kv.value[..],
                )
            }
            Change::Delete { key, .. } => (key, None, &[][..]),
        };
        let before = self.before(key, position, put)?;
        self.write(key, position, put.map(|meta| (meta, value)), before.as_ref());
        self.last = Some(position);
        self.key_writes += 1;
        self.flush_when_full()
    }

    /// The latest version of a key before a write.
    fn before(
        &mut self,
        key: &[u8],
        position: HistoryPosition,
        put: Option<Meta>,
    ) -> Result<Option<LatestVersion>, LoadError> {
        // If the first write of a revision creates its key, there is no earlier version to look up.
        if position.sub_revision == 0 && put.is_some_and(|meta| meta.version == 1) {
            return Ok(None);
        }
        let found = self.newest(key)?;
        if found.is_none_or(|found| found.revision < position.revision) {
            return Ok(found);
        }
        self.remove_write(key, position.revision)?;
        Ok(self.newest(key)?)
    }

    fn newest(&mut self, key: &[u8]) -> Result<Option<LatestVersion>, StoreError> {
        let versions = layout::key_prefix(key);
        if let Some(newest) = self.newest.get(&versions) {
            return Ok(Some(*newest));
        }
        self.versions.seek(&versions);
        let Some((row_key, row)) = self.versions.entry() else {
            self.versions.status()?;
            return Ok(None);
        };
        let (found, revision) = layout::split_version(row_key)?;
        if found != versions {
            return Ok(None);
        }
        Ok(Some(match Row::decode(row)? {
            Row::Put(meta, _) => LatestVersion { revision, put: Some(meta) },
            Row::Tombstone => LatestVersion { revision, put: None },
        }))
    }

    /// Removes a key's write at a revision, because the revision writes the key again. etcd up to 3.6 allows this: a
    /// transaction can put a key and delete an open-ended range that contains it.
    fn remove_write(&mut self, key: &[u8], revision: Revision) -> Result<(), LoadError> {
        self.flush()?;
        let mut written = None;
        let mut history = self.engine.cursor(HISTORY)?;
        history.seek(&layout::history_key(HistoryPosition { revision, sub_revision: 0 }));
        while let Some((row_key, row)) = history.entry() {
            if layout::decode_history_key(row_key)?.revision != revision {
                break;
            }
            if HistoryRow::decode(row)?.key == key {
                written = Some(Bytes::copy_from_slice(row_key));
            }
            history.next();
        }
        history.status()?;
        let written = written.ok_or_else(|| corrupt(HISTORY, "the write of a version is missing"))?;
        let lease = |newest: Option<LatestVersion>| newest?.put?.lease;
        let removed = lease(self.newest(key)?);
        self.batch.delete(HISTORY, written);
        self.batch.delete(KEYS, layout::version_key(key, revision));
        self.flush()?;
        let before = lease(self.newest(key)?);
        self.attach(key, removed, before);
        self.skipped += 1;
        self.key_writes -= 1;
        Ok(())
    }

    fn write(
        &mut self,
        key: &Bytes,
        position: HistoryPosition,
        put: Option<(Meta, &[u8])>,
        before: Option<&LatestVersion>,
    ) {
        let replaced = before.and_then(|before| Some((before.revision, before.put?)));
        let superseded = replaced.map(|(revision, meta)| HistoryPosition { revision, sub_revision: meta.sub_revision });
        let written = HistoryRow { key, deleted: put.is_none(), superseded };
        let row = put.map_or(Row::Tombstone, |(meta, value)| Row::Put(meta, value));
        let version_key = EncodedWrite::version_key(key, position.revision, put.map_or(0, |(_, value)| value.len()));
        let EncodedWrite { history, version } = EncodedWrite::new(version_key, row, position, written);
        self.batch.put(HISTORY, history.0, history.1);
        self.batch.put(KEYS, version.0, version.1);
        let meta = put.map(|(meta, _)| meta);
        self.attach(key, replaced.and_then(|(_, meta)| meta.lease), meta.and_then(|meta| meta.lease));
        self.newest.insert(layout::key_prefix(key), LatestVersion { revision: position.revision, put: meta });
    }

    /// Attaches a key to its lease if the lease exists, and detaches it from its previous lease.
    fn attach(&mut self, key: &[u8], from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            self.batch.delete(layout::ATTACHED, layout::attached_key(from, key));
        }
        if let Some(to) = to.filter(|to| self.leases.contains(to)) {
            self.batch.put(layout::ATTACHED, layout::attached_key(to, key), Bytes::new());
        }
    }

    /// Completes and syncs the store. `compacted` is the oldest readable revision. It becomes the store's revision if
    /// it is above the last write. `finished_compaction` is the compaction whose rows were omitted from the export.
    ///
    /// # Errors
    /// [`LoadError::Store`] if the engine fails.
    pub fn finish(mut self, compacted: Option<i64>, finished_compaction: Option<i64>) -> Result<LoadStats, LoadError> {
        for (name, revision) in
            [(layout::COMPACTED_KEY, compacted), (layout::FINISHED_COMPACTION_KEY, finished_compaction.min(compacted))]
        {
            if let Some(revision) = revision {
                self.batch.put(layout::META, name, Bytes::copy_from_slice(&revision.to_be_bytes()));
            }
        }
        self.flush()?;
        self.engine.sync()?;
        Ok(LoadStats {
            revision: layout::revision(self.engine)?,
            key_writes: self.key_writes,
            skipped: self.skipped,
            leases: self.leases.len(),
        })
    }

    fn flush_when_full(&mut self) -> Result<(), LoadError> {
        if self.batch.len() < BATCH_ROWS_MAX && self.batch.bytes() < BATCH_BYTES_MAX { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), LoadError> {
        self.engine.write(std::mem::take(&mut self.batch), Durability::Buffered)?;
        self.newest.clear();
        self.versions = self.engine.cursor(KEYS)?;
        Ok(())
    }
}
