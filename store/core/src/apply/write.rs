//! Writes keys.
//!
//! Owns: the revision that is being written.
//!
//! - The revision takes effect only after [`RevisionWriter::finish`]. A revision without writes is not consumed.
//! - All checks come first: a write can only fail if the disk fails.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use engine::Batch;
use types::{KeyRange, LeaseId, Revision};

use super::{Store, overlay::Version};
use crate::{
    Change, DeleteRange, DeleteRangeResponse, Event, Failure, KeyValue, Put, PutLease, PutResponse, PutValue,
    Rejection, StoreError,
    key_index::LatestVersion,
    layout::{self, EncodedWrite, HistoryPosition, HistoryRow, Meta, Row},
    revision_reader::ScannedKey,
    watch::{RevisionEvents, WatchUpdate},
};

/// What the engine adds to the rows of a write, in bytes. Source: etcd `kvOverhead`.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// A revision that is being written.
pub(super) struct RevisionWriter<'a> {
    pub(super) store: &'a mut Store,
    batch: &'a mut Batch,
    main: Revision,
    events: Vec<Event>,
}

/// The visible version of a key.
#[derive(Clone)]
pub(super) struct CurrentVersion {
    pub(super) meta: Meta,
    pub(super) mod_revision: Revision,
    /// The key's value. `None` if it was not requested.
    pub(super) value: Option<Bytes>,
}

impl CurrentVersion {
    pub(super) fn of(found: &ScannedKey<'_>, with_value: bool) -> Self {
        let value = with_value.then(|| Bytes::copy_from_slice(found.value));
        Self { meta: found.meta, mod_revision: found.mod_revision, value }
    }

    pub(super) fn position(&self) -> HistoryPosition {
        HistoryPosition { revision: self.mod_revision, sub_revision: self.meta.sub_revision }
    }

    fn key_value(&self, key: &Bytes) -> Option<KeyValue> {
        Some(self.meta.key_value(key.clone(), self.value.clone()?, self.mod_revision))
    }
}

impl Store {
    pub(super) fn put(
        &mut self,
        batch: &mut Batch,
        put: &Put,
        account: Option<&Arc<str>>,
    ) -> Result<PutResponse, Failure> {
        self.check_put(put)?;
        if let Some(account) = account {
            self.check_granted_bytes(account, &[put])?;
        }
        let mut writer = RevisionWriter::new(self, batch);
        let response = writer.put(put)?;
        writer.finish();
        Ok(response)
    }

    pub(super) fn delete_range(
        &mut self,
        batch: &mut Batch,
        delete: &DeleteRange,
    ) -> Result<DeleteRangeResponse, Failure> {
        let mut writer = RevisionWriter::new(self, batch);
        let response = writer.delete([delete.keys.clone()], delete.prev_kv)?;
        writer.finish();
        Ok(response)
    }

    /// Rejects a put with an unknown lease, or one that keeps the value or lease of a missing key.
    pub(super) fn check_put(&self, put: &Put) -> Result<(), Failure> {
        match put.lease {
            PutLease::Set(Some(id)) if !self.has_lease(id) => return Err(Rejection::LeaseNotFound(id).into()),
            PutLease::Set(_) | PutLease::Keep => {}
        }
        let keeps = put.value == PutValue::Keep || put.lease == PutLease::Keep;
        if keeps && self.current(&put.key, false)?.is_none() {
            return Err(Rejection::KeyNotFound.into());
        }
        Ok(())
    }

    /// The visible version of a key, including changes of the current batch.
    pub(super) fn current(&self, key: &Bytes, with_value: bool) -> Result<Option<CurrentVersion>, StoreError> {
        self.current_of(&layout::key_prefix(key), with_value)
    }

    /// Like [`Store::current`], by the prefix of the key's rows.
    fn current_of(&self, prefix: &[u8], with_value: bool) -> Result<Option<CurrentVersion>, StoreError> {
        let Some(newest @ LatestVersion { mod_revision, meta }) = self.newest(prefix) else { return Ok(None) };
        if self.lease_cleanups.hides(meta.lease, mod_revision, self.revision) {
            return Ok(None);
        }
        let value = with_value.then(|| self.value(prefix, newest)).transpose()?;
        Ok(Some(CurrentVersion { meta, mod_revision, value }))
    }

    /// The latest version of a key in the rows, even if a revoked lease hides it.
    pub(super) fn newest(&self, prefix: &[u8]) -> Option<LatestVersion> {
        self.overlay.newest(prefix, || self.shared.head.read().key_index.get(prefix))
    }

    /// Writes a version of a key. `newest` is the key's latest version afterwards.
    pub(super) fn write(
        &mut self,
        batch: &mut Batch,
        (key, version_key, position): (&[u8], Vec<u8>, HistoryPosition),
        (row, newest): (Row<'_>, Option<LatestVersion>),
        superseded: Option<HistoryPosition>,
    ) {
        let written = HistoryRow { key, deleted: row == Row::Tombstone, superseded };
        let EncodedWrite { history, version } = EncodedWrite::new(version_key, row, position, written);
        self.written_bytes += (WRITE_OVERHEAD_BYTES + history.1.len() + version.0.len() + version.1.len()) as u64;
        batch.put(layout::HISTORY, history.0, history.1);
        batch.put(layout::KEYS, version.0.clone(), version.1.clone());
        let prefix = version.0.slice_ref(layout::prefix_of(&version.0));
        self.overlay.write(Version { prefix, revision: position.revision, row: version, newest, superseded });
    }

    /// Reads the value of an existing version.
    fn value(&self, prefix: &[u8], newest: LatestVersion) -> Result<Bytes, StoreError> {
        let row = match self.overlay.row(prefix, newest.mod_revision) {
            Some(row) => Some(row.clone()),
            None => self.shared.version(prefix, newest)?,
        };
        let missing = || layout::corrupt(layout::KEYS, "the latest version of a key is missing");
        newest.meta.value_in(row.ok_or_else(missing)?)
    }
}

impl<'a> RevisionWriter<'a> {
    pub(super) fn new(store: &'a mut Store, batch: &'a mut Batch) -> Self {
        let main = store.revision.next();
        Self { store, batch, main, events: Vec::with_capacity(1) }
    }

    /// The store's revision as the transaction sees it.
    pub(super) fn revision(&self) -> Revision {
        if self.events.is_empty() { self.store.revision } else { self.main }
    }

    pub(super) fn put(&mut self, put: &Put) -> Result<PutResponse, StoreError> {
        let wants_prev_kv = put.prev_kv
            || put.value == PutValue::Keep
            || self.store.hub.wants_prev_kv()
            || self.store.ledger.counts(&put.key);
        let value_bytes = if let PutValue::Set(value) = &put.value { value.len() } else { 0 };
        let version_key = EncodedWrite::version_key(&put.key, self.main, value_bytes);
        let current = self.store.current_of(layout::prefix_of(&version_key), wants_prev_kv)?;
        let value = match (&put.value, &current) {
            (PutValue::Set(value), _) => value.clone(),
            (PutValue::Keep, current) => current.as_ref().and_then(|current| current.value.clone()).unwrap_or_default(),
        };
        let lease = match put.lease {
            PutLease::Set(lease) => lease,
            PutLease::Keep => current.as_ref().and_then(|current| current.meta.lease),
        };
        let (create_revision, version) =
            current.as_ref().map_or((self.main, 1), |c| (c.meta.create_revision, c.meta.version + 1));
        let meta = Meta { sub_revision: self.sub_revision(), create_revision, version, lease };
        self.attach(&put.key, current.as_ref().and_then(|current| current.meta.lease), lease);
        self.write((&put.key, version_key), Row::Put(meta, &value), current.as_ref().map(CurrentVersion::position));
        let old_value = current.as_ref().and_then(|current| current.value.as_deref());
        self.store.ledger.record(&put.key, old_value, Some(&value));
        let change = Change::Put(meta.key_value(put.key.clone(), value, self.main));
        let previous = self.event(change, current);
        Ok(PutResponse { revision: self.main, prev_kv: previous.filter(|_| put.prev_kv) })
    }

    /// Deletes the keys of ranges that do not overlap.
    pub(super) fn delete(
        &mut self,
        ranges: impl IntoIterator<Item = KeyRange>,
        prev_kv: bool,
    ) -> Result<DeleteRangeResponse, StoreError> {
        let deleted_keys = self.live_keys(ranges, prev_kv || self.store.hub.wants_prev_kv())?;
        let deleted = deleted_keys.len() as u64;
        let previous: Vec<_> =
            deleted_keys.into_iter().filter_map(|(key, current)| self.delete_one(&key, current)).collect();
        let prev_kvs = if prev_kv { previous } else { Vec::new() };
        Ok(DeleteRangeResponse { revision: self.revision(), deleted, prev_kvs })
    }

    fn live_keys(
        &self,
        ranges: impl IntoIterator<Item = KeyRange>,
        with_value: bool,
    ) -> Result<Vec<(Bytes, CurrentVersion)>, StoreError> {
        let mut keys_found = Vec::new();
        let mut reader = None;
        for keys in ranges {
            let with_value = with_value || self.store.ledger.counts_any(&keys);
            if let KeyRange::One(key) = keys {
                keys_found.extend(self.store.current(&key, with_value)?.map(|current| (key, current)));
                continue;
            }
            let reader = match &mut reader {
                Some(reader) => reader,
                None => reader.insert(self.store.reader(self.revision())?),
            };
            reader.scan(&keys, self.revision(), |found| {
                keys_found.push((found.key()?, CurrentVersion::of(&found, with_value)));
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(keys_found)
    }

    /// Deletes a key. Returns the deleted key-value if its value was read.
    fn delete_one(&mut self, key: &Bytes, current: CurrentVersion) -> Option<KeyValue> {
        self.attach(key, current.meta.lease, None);
        if self.store.ledger.counts(key) {
            // The deleted value stays in the history, which an application cannot compact. Counting its bytes makes the
            // member compact sooner.
            self.store.written_bytes += current.value.as_ref().map_or(0, Bytes::len) as u64;
        }
        self.store.ledger.record(key, current.value.as_deref(), None);
        let version_key = EncodedWrite::version_key(key, self.main, 0);
        self.write((key, version_key), Row::Tombstone, Some(current.position()));
        self.event(Change::Delete { key: key.clone(), revision: self.main }, Some(current))
    }

    /// Commits the revision, if it has writes.
    pub(super) fn finish(self) {
        if !self.events.is_empty() {
            self.store.revision = self.main;
            self.store.events.push(WatchUpdate::Events(RevisionEvents::new(self.main, self.events)));
        }
    }

    /// The sub-revision of the next write.
    fn sub_revision(&self) -> u32 {
        u32::try_from(self.events.len()).expect("a command has fewer than 2^32 writes")
    }

    fn write(&mut self, (key, version_key): (&Bytes, Vec<u8>), row: Row<'_>, superseded: Option<HistoryPosition>) {
        let position = HistoryPosition { revision: self.main, sub_revision: self.sub_revision() };
        let newest = match row {
            Row::Put(meta, _) => Some(LatestVersion { mod_revision: self.main, meta }),
            Row::Tombstone => None,
        };
        self.store.write(self.batch, (key, version_key, position), (row, newest), superseded);
    }

    /// Moves a key from one lease to another.
    fn attach(&mut self, key: &Bytes, from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            self.batch.delete(layout::ATTACHED, layout::attached_key(from, key));
            self.store.overlay.detach(from, key.clone());
        }
        if let Some(to) = to {
            self.batch.put(layout::ATTACHED, layout::attached_key(to, key), Bytes::new());
            self.store.overlay.attach(to, key.clone());
        }
    }

    /// Adds the event for watchers. Returns the previous key-value if its value was read.
    fn event(&mut self, change: Change, previous_version: Option<CurrentVersion>) -> Option<KeyValue> {
        let previous = previous_version.as_ref().and_then(|current| current.key_value(change.key()));
        self.events.push(match &previous {
            Some(previous) => Event::with_previous(change, previous.clone()),
            None => Event::new(change, previous_version.map(|current| current.mod_revision)),
        });
        previous
    }
}
