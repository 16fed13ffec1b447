//! The storage format: the store's keyspaces on the engine.
//!
//! Owns: the keyspaces, the order of their keys, and their encoding.
//!
//! | keyspace | key | value |
//! |---|---|---|
//! | keys | escaped user key; revision, descending | metadata and value: see [`Row`] |
//! | history | revision; sub-revision | the written key and the superseded version: see [`HistoryRow`] |
//! | leases | lease id | TTL in seconds; remaining TTL at the last checkpoint; the service account that owns it, if any |
//! | attached | lease id; user key | – |
//! | alarms | kind; member | – |
//! | cleanups | revision; lease id | progress of deleting the keys of a revoked lease: see [`LeaseCleanup`] |
//! | meta | name | the applied compaction; the finished compaction |
//!
//! Users and roles have their own keyspace: see [`crate::auth`].
//!
//! - All versions of a key are adjacent, newest first. So a read at any revision is one seek.
//! - A key has at most one version per revision.
//! - The store's revision is that of the last row in `history`, which is never physically compacted, or that of the
//!   compaction.

mod key;
mod row;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use engine::{Engine, Keyspace, Read};
use types::{LeaseId, Revision};

pub(crate) use key::{
    REVISION_BYTES, bounds, end_of_key, key_prefix, prefix_of, split_version, unescape, version_key, version_key_at,
};
pub(crate) use row::{EncodedWrite, HistoryPosition, HistoryRow, Meta, Row, decode_history_key, history_key};

use crate::{
    KeyValue, Lease, StoreError,
    key_set::{End, KeySet},
    lease_cleanup::LeaseCleanup,
    varint,
};

pub(crate) const KEYS: Keyspace = Keyspace::new("store-keys");
pub(crate) const HISTORY: Keyspace = Keyspace::new("store-history");
pub(crate) const LEASES: Keyspace = Keyspace::new("store-leases");
pub(crate) const ATTACHED: Keyspace = Keyspace::new("store-attached");
pub(crate) const ALARMS: Keyspace = Keyspace::new("store-alarms");
// This name and that of `FINISHED_COMPACTION_KEY` are part of the on-disk format.
pub(crate) const LEASE_CLEANUPS: Keyspace = Keyspace::new("store-endings");
pub(crate) const META: Keyspace = Keyspace::new("store-meta");

pub(crate) const COMPACTED_KEY: &[u8] = b"compacted";
pub(crate) const FINISHED_COMPACTION_KEY: &[u8] = b"swept";

/// A compacted revision; -1 before the first compaction. Not a [`Revision`], because 0 is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CompactedRevision(pub(crate) i64);

impl CompactedRevision {
    pub(crate) const NONE: Self = Self(-1);

    /// The compacted revision, which can be 0; `None` before the first compaction.
    pub(crate) fn number(self) -> Option<i64> {
        (self != Self::NONE).then_some(self.0)
    }

    /// Whether this compaction makes a revision unreadable.
    pub(crate) fn discards(self, revision: Revision) -> bool {
        revision.get() < self.0
    }
}

/// Creates the error for an invalid row.
pub(crate) fn corrupt(keyspace: Keyspace, what: &'static str) -> StoreError {
    StoreError::Corrupt { keyspace: keyspace.name(), what }
}

/// The store's revision. It is that of the last write, unless the store was loaded from an export that was compacted at
/// a later revision.
pub(crate) fn revision(engine: &impl Read) -> Result<Revision, StoreError> {
    let compacted = Revision::new(compacted(engine)?.0);
    let mut cursor = engine.cursor(HISTORY)?;
    cursor.seek_for_prev(&[u8::MAX; row::HISTORY_KEY_BYTES]);
    let last = cursor.entry().map(|(key, _)| decode_history_key(key)).transpose()?;
    cursor.status()?;
    let last_cleanup = lease_cleanups(engine)?.pop().map(|cleanup| cleanup.revision);
    Ok(last.map(|position| position.revision).max(compacted).max(last_cleanup).unwrap_or(Revision::FIRST))
}

/// The last applied compaction.
pub(crate) fn compacted(engine: &impl Read) -> Result<CompactedRevision, StoreError> {
    meta(engine, COMPACTED_KEY)
}

/// The compaction up to which rows were deleted.
pub(crate) fn finished_compaction(engine: &impl Read) -> Result<CompactedRevision, StoreError> {
    meta(engine, FINISHED_COMPACTION_KEY)
}

fn meta(engine: &impl Read, name: &[u8]) -> Result<CompactedRevision, StoreError> {
    let Some(value) = engine.get(META, name)? else { return Ok(CompactedRevision::NONE) };
    let value = value[..].try_into().map_err(|_| corrupt(META, "malformed revision"))?;
    Ok(CompactedRevision(i64::from_be_bytes(value)))
}

/// The revoked leases whose keys are not all deleted, sorted by revision.
pub(crate) fn lease_cleanups(engine: &impl Read) -> Result<Vec<LeaseCleanup>, StoreError> {
    let mut lease_cleanups = Vec::new();
    engine.walk(LEASE_CLEANUPS, |key, value| {
        let cleanup = decode_lease_cleanup(key, value);
        lease_cleanups.push(cleanup.ok_or_else(|| corrupt(LEASE_CLEANUPS, "malformed lease cleanup"))?);
        Ok::<_, StoreError>(())
    })?;
    Ok(lease_cleanups)
}

fn decode_lease_cleanup(key: &[u8], mut value: &[u8]) -> Option<LeaseCleanup> {
    let (revision, lease) = key.split_first_chunk()?;
    let sub_revision = varint::take(&mut value)?.try_into().ok()?;
    Some(LeaseCleanup {
        revision: Revision::new(i64::from_be_bytes(*revision))?,
        lease: LeaseId::new(i64::from_be_bytes(lease.try_into().ok()?))?,
        sub_revision,
        from: Bytes::copy_from_slice(value),
    })
}

pub(crate) fn lease_cleanup_key(cleanup: &LeaseCleanup) -> Vec<u8> {
    [cleanup.revision.get().to_be_bytes(), cleanup.lease.get().to_be_bytes()].concat()
}

pub(crate) fn lease_cleanup_value(cleanup: &LeaseCleanup) -> Vec<u8> {
    let mut value = Vec::new();
    varint::put(&mut value, u64::from(cleanup.sub_revision));
    value.extend_from_slice(&cleanup.from);
    value
}

/// All leases.
pub(crate) fn leases(engine: &impl Read) -> Result<BTreeMap<LeaseId, Lease>, StoreError> {
    let mut leases = BTreeMap::new();
    engine.walk(LEASES, |key, mut value| {
        let id = key.try_into().ok().and_then(|id| LeaseId::new(i64::from_be_bytes(id)));
        let id = id.ok_or_else(|| corrupt(LEASES, "malformed lease id"))?;
        let ttl =
            varint::take(&mut value).map(Duration::from_secs).ok_or_else(|| corrupt(LEASES, "a lease has no TTL"))?;
        let remaining = varint::take(&mut value).map(Duration::from_secs).filter(|remaining| *remaining < ttl);
        let owner = (!value.is_empty()).then(|| String::from_utf8_lossy(value).into());
        leases.insert(id, Lease { id, ttl, remaining, owner });
        Ok::<_, StoreError>(())
    })?;
    Ok(leases)
}

pub(crate) fn lease_key(id: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&id.get().to_be_bytes())
}

pub(crate) fn lease_value(lease: &Lease) -> Vec<u8> {
    let mut value = Vec::new();
    varint::put(&mut value, lease.ttl.as_secs());
    varint::put(&mut value, lease.remaining.unwrap_or(lease.ttl).as_secs());
    value.extend(lease.owner.as_deref().unwrap_or_default().as_bytes());
    value
}

pub(crate) fn attached_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    [&id.get().to_be_bytes(), key].concat()
}

/// The keys attached to a lease, in key order.
pub(crate) fn attached(engine: &impl Read, id: LeaseId) -> Result<Vec<Bytes>, StoreError> {
    attached_from(engine, id, &[], usize::MAX)
}

/// Up to `max` keys attached to a lease, starting at `from`, in key order.
pub(crate) fn attached_from(
    engine: &impl Read,
    id: LeaseId,
    from: &[u8],
    max: usize,
) -> Result<Vec<Bytes>, StoreError> {
    let prefix = id.get().to_be_bytes();
    let mut keys = Vec::new();
    let mut cursor = engine.cursor(ATTACHED)?;
    cursor.seek(&attached_key(id, from));
    while keys.len() < max
        && let Some(key) = cursor.entry().and_then(|(key, _)| key.strip_prefix(&prefix))
    {
        keys.push(Bytes::copy_from_slice(key));
        cursor.next();
    }
    cursor.status()?;
    Ok(keys)
}

/// The latest version of a key before a revision. `None` if there is none, or if it was physically compacted or is a
/// tombstone.
pub(crate) fn version_before(engine: &Engine, key: &Bytes, before: Revision) -> Result<Option<KeyValue>, StoreError> {
    let Some(at) = before.previous() else { return Ok(None) };
    let versions = key_prefix(key);
    let mut cursor = engine.cursor(KEYS)?;
    cursor.seek(&version_key(key, at));
    let newest = cursor.entry().filter(|(row_key, _)| row_key.starts_with(&versions));
    let Some((row_key, row)) = newest else { return Ok(cursor.status().map(|()| None)?) };
    let (_, mod_revision) = split_version(row_key)?;
    let Row::Put(meta, value) = Row::decode(row)? else { return Ok(None) };
    Ok(Some(meta.key_value(key.clone(), Bytes::copy_from_slice(value), mod_revision)))
}

/// Whether a set contains all keys attached to a lease, except those for which `detached` returns `true`.
///
/// Takes one seek for each gap in the set, and does not visit every key.
pub(crate) fn attached_within(
    engine: &Engine,
    id: LeaseId,
    set: &KeySet,
    detached: impl Fn(&[u8]) -> bool,
) -> Result<bool, StoreError> {
    let prefix = id.get().to_be_bytes();
    let mut cursor = engine.cursor(ATTACHED)?;
    cursor.seek(&prefix);
    while let Some(key) = cursor.entry().and_then(|(key, _)| key.strip_prefix(&prefix)) {
        match set.end_of(key) {
            Some(End::Open) => return Ok(true),
            Some(End::Before(end)) => cursor.seek(&attached_key(id, end)),
            None if detached(key) => cursor.next(),
            None => return Ok(false),
        }
    }
    cursor.status()?;
    Ok(true)
}

/// The version of a key at exactly this revision. `None` if there is none, or if it was physically compacted or is a
/// tombstone.
pub(crate) fn version(engine: &Engine, key: &Bytes, revision: Revision) -> Result<Option<KeyValue>, StoreError> {
    let Some(row) = engine.get(KEYS, &version_key(key, revision))? else { return Ok(None) };
    let Row::Put(meta, value) = Row::decode(&row)? else { return Ok(None) };
    Ok(Some(meta.key_value(key.clone(), row.slice_ref(value), revision)))
}
