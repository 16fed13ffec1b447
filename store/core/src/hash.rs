//! Hashes of the store's content, equal on all members and equal to those of etcd.
//!
//! Owns: which writes are hashed, and in which order.
//!
//! - The hash is the CRC-32C of `key`, followed by the bucket entries of etcd for all writes in order: see [`etcd`].
//! - The progress of a physical compaction makes no difference: of the compacted revisions, only the versions that are
//!   still visible at the hashed revision count.
//! - Memory use is limited to [`WRITES_PER_BATCH`] writes. Each batch is read in key order, which is the order on disk.

mod etcd;

use std::{ops::ControlFlow, sync::Arc};

use engine::Cursor;
use types::{KeyRange, Revision};

use crate::{
    Failure, StoreError, View,
    layout::{self, CompactedRevision, HistoryPosition, HistoryRow, KEYS, Row, corrupt},
    lease_cleanup::LeaseCleanups,
    revision_reader::{RevisionReader, check_readable},
    state::StoreState,
};

/// Number of writes that are hashed together.
const WRITES_PER_BATCH: usize = 8192;
/// Longer entries are kept as a checksum until their batch is hashed, to limit memory use.
const ENTRY_BYTES_MAX: usize = 4096;

/// A hash of the keys. Source: etcd v3 `HashKVResponse`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash {
    /// CRC-32C.
    pub hash: u32,
    /// The last hashed revision.
    pub hashed: Revision,
    /// The compacted revision; -1 before the first compaction. Hashes with different compactions cannot be compared.
    pub compacted: i64,
    /// The store's revision.
    pub revision: Revision,
}

/// Complete history up to a revision, ready to be hashed. Created by [`View::complete_history`].
#[derive(Debug)]
pub struct CompleteHistory {
    shared: Arc<StoreState>,
    /// The store's revision.
    revision: Revision,
    /// The last revision to hash; `None` for the store's revision.
    at: Option<Revision>,
}

impl View {
    /// Waits until the engine has the complete history up to a revision, or up to the published one if `at` is `None`.
    /// Some is missing while the keys of a revoked lease are being deleted.
    pub async fn complete_history(&self, at: Option<Revision>) -> CompleteHistory {
        loop {
            let shared = self.shared_owned();
            let revision = shared.published().revision;
            if shared.history_is_complete(at.unwrap_or(revision).min(revision)).await {
                return CompleteHistory { shared, revision, at };
            }
        }
    }
}

impl CompleteHistory {
    /// Hashes the keys and their history. Reads all of it, and blocks on the disk.
    ///
    /// # Errors
    /// [`Rejection::Compacted`](crate::Rejection) and [`Rejection::FutureRevision`](crate::Rejection);
    /// [`Failure::Storage`] if the disk fails.
    pub fn hash_keys(&self) -> Result<KeyHash, Failure> {
        HistoryHasher::start(&self.shared, self.revision, self.at)?.run()
    }

    /// Hashes keys and leases. Members that have applied the same log entries have the same hash. Source: etcd v3
    /// `Hash`. Its hashes differ, because it hashes the pages of its file.
    ///
    /// # Errors
    /// The errors of [`CompleteHistory::hash_keys`].
    pub fn hash_all(&self) -> Result<KeyHash, Failure> {
        let mut keys = self.hash_keys()?;
        keys.hash = crc32c::crc32c_append(keys.hash, etcd::LEASE_BUCKET);
        let leases: Vec<_> = self.shared.leases.read().values().cloned().collect();
        for lease in leases {
            keys.hash = crc32c::crc32c_append(keys.hash, &etcd::lease_key(lease.id));
            keys.hash = crc32c::crc32c_append(keys.hash, &etcd::lease_value(&lease));
        }
        Ok(keys)
    }
}

/// Hashes history in order.
struct HistoryHasher<'a> {
    history: Cursor<'a>,
    keys: Cursor<'a>,
    revision: Revision,
    at: Revision,
    compacted: CompactedRevision,
    /// The revision that decides which compacted puts are hashed: such a put counts only if it is its key's latest
    /// version at this revision.
    newest_at: Revision,
    hash: u32,
}

/// A write to hash.
struct HistoryWrite {
    key: Vec<u8>,
    position: HistoryPosition,
    deleted: bool,
    entry: BucketEntry,
}

/// The bytes that a write adds to the hash.
enum BucketEntry {
    /// The write is not read yet, or adds nothing to the hash.
    Nothing,
    Bytes(Vec<u8>),
    Checksum {
        crc: u32,
        bytes: usize,
    },
}

impl<'a> HistoryHasher<'a> {
    fn start(shared: &'a StoreState, revision: Revision, at: Option<Revision>) -> Result<Self, Failure> {
        let history = shared.engine.cursor(layout::HISTORY)?;
        let keys = shared.engine.cursor(KEYS)?;
        // The compacted revision is read after the cursors were created. Every row that the cursors lack because of a
        // physical compaction then belongs to a revision that counts as compacted.
        let compacted = shared.published().compacted;
        let at = at.map_or(Ok(revision), |requested| check_readable(requested, revision, compacted))?;
        // If no key exists at this revision, etcd hashes all versions that are left.
        let alive = is_any_alive(
            &mut RevisionReader::published(shared.engine.cursor(KEYS)?, revision, compacted, LeaseCleanups::default()),
            at,
        )?;
        let newest_at = if alive { at } else { Revision::new(compacted.0).unwrap_or(at) };
        let hash = crc32c::crc32c(etcd::KEY_BUCKET);
        Ok(Self { history, keys, revision, at, compacted, newest_at, hash })
    }

    fn run(mut self) -> Result<KeyHash, Failure> {
        self.history.seek(&[]);
        loop {
            let mut writes = self.next_writes()?;
            if writes.is_empty() {
                let Self { at, compacted, revision, hash, .. } = self;
                return Ok(KeyHash { hash, hashed: at, compacted: compacted.0, revision });
            }
            self.read_entries(&mut writes)?;
            for write in writes {
                self.hash = match write.entry {
                    BucketEntry::Nothing => self.hash,
                    BucketEntry::Bytes(bytes) => crc32c::crc32c_append(self.hash, &bytes),
                    BucketEntry::Checksum { crc, bytes } => crc32c::crc32c_combine(self.hash, crc, bytes),
                };
            }
        }
    }

    fn next_writes(&mut self) -> Result<Vec<HistoryWrite>, StoreError> {
        let mut writes = Vec::new();
        while let Some((key, row)) = self.history.entry() {
            let position = layout::decode_history_key(key)?;
            if position.revision > self.at || writes.len() == WRITES_PER_BATCH {
                return Ok(writes);
            }
            let HistoryRow { key, deleted, .. } = HistoryRow::decode(row)?;
            // A tombstone at the compacted revision is kept for watchers, but not hashed.
            if !deleted || position.revision.get() > self.compacted.0 {
                writes.push(HistoryWrite { key: key.to_vec(), position, deleted, entry: BucketEntry::Nothing });
            }
            self.history.next();
        }
        self.history.status()?;
        Ok(writes)
    }

    fn read_entries(&mut self, writes: &mut [HistoryWrite]) -> Result<(), StoreError> {
        let mut by_key: Vec<&mut HistoryWrite> = writes.iter_mut().collect();
        by_key.sort_by(|a, b| (&a.key, b.position).cmp(&(&b.key, a.position)));
        by_key.into_iter().try_for_each(|write| {
            write.entry = self.entry(write)?;
            Ok(())
        })
    }

    fn entry(&mut self, write: &HistoryWrite) -> Result<BucketEntry, StoreError> {
        let HistoryWrite { key, position, deleted, .. } = write;
        if *deleted {
            return Ok(BucketEntry::Bytes(etcd::tombstone(*position, key)));
        }
        let is_compacted = position.revision.get() <= self.compacted.0;
        let newest_at = if is_compacted { self.newest_at } else { position.revision };
        self.keys.seek(&layout::version_key(key, newest_at));
        let versions = layout::key_prefix(key);
        let row = match self.keys.entry() {
            Some((row_key, row)) if row_key.strip_prefix(&versions[..]).is_some() => {
                (layout::split_version(row_key)?.1 == position.revision).then_some(row)
            }
            _ => None,
        };
        match row.map(Row::decode).transpose()? {
            Some(Row::Put(meta, value)) if meta.sub_revision == position.sub_revision => {
                let put = etcd::put(*position, key, meta, value);
                let is_long = put.len() > ENTRY_BYTES_MAX;
                Ok(if is_long {
                    BucketEntry::Checksum { crc: crc32c::crc32c(&put), bytes: put.len() }
                } else {
                    BucketEntry::Bytes(put)
                })
            }
            _ if is_compacted => Ok(BucketEntry::Nothing),
            _ => {
                self.keys.status()?;
                Err(corrupt(KEYS, "the version of a put is missing"))
            }
        }
    }
}

fn is_any_alive(reader: &mut RevisionReader<'_>, at: Revision) -> Result<bool, StoreError> {
    let mut alive = false;
    reader.scan(&KeyRange::all(), at, |_| {
        alive = true;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(alive)
}

#[cfg(test)]
mod tests;
