//! The values of rows in the keyspaces `keys` and `history`.
//!
//! Owns: the binary format of these values.
//!
//! - A version has everything that `HashKV` and watches need, except for key and revision, which are in the row's key.
//! - A history row names the version that it superseded, so that a physical compaction needs no other lookup.

use bytes::{Buf, Bytes};
use types::{LeaseId, Revision};

use super::{HISTORY, KEYS, corrupt, key::version_key_with_capacity};
use crate::{KeyValue, StoreError, varint};

pub(crate) const HISTORY_KEY_BYTES: usize = 12;

const TOMBSTONE: u8 = 0;
const PUT: u8 = 1;
const PUT_WITH_LEASE: u8 = 2;

const DELETED: u8 = 1;
const SUPERSEDES: u8 = 2;

/// A position in history: write number `sub_revision` of a revision, starting at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HistoryPosition {
    pub(crate) revision: Revision,
    pub(crate) sub_revision: u32,
}

/// The metadata of a version, without key, value and revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) sub_revision: u32,
    pub(crate) create_revision: Revision,
    pub(crate) version: i64,
    pub(crate) lease: Option<LeaseId>,
}

impl Meta {
    pub(crate) fn key_value(self, key: Bytes, value: Bytes, mod_revision: Revision) -> KeyValue {
        let Self { create_revision, version, lease, .. } = self;
        KeyValue { key, value, create_revision, mod_revision, version, lease }
    }

    /// Extracts the value from the row that starts with this metadata.
    pub(crate) fn value_in(&self, mut row: Bytes) -> Result<Bytes, StoreError> {
        let length = self.length();
        if row.len() < length {
            return Err(corrupt(KEYS, "malformed version"));
        }
        row.advance(length);
        Ok(row)
    }

    /// Encoded length, which is where the value starts.
    fn length(&self) -> usize {
        let numbers =
            [u64::from(self.sub_revision), self.create_revision.get().cast_unsigned(), self.version.cast_unsigned()];
        1 + numbers.map(varint::length).iter().sum::<usize>() + self.lease.map_or(0, |_| size_of::<i64>())
    }
}

/// A value in the keyspace `keys`: one version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Row<'a> {
    Put(Meta, &'a [u8]),
    Tombstone,
}

impl<'a> Row<'a> {
    fn encode(self, out: &mut Vec<u8>) {
        let Self::Put(meta, value) = self else { return out.push(TOMBSTONE) };
        out.push(if meta.lease.is_some() { PUT_WITH_LEASE } else { PUT });
        varint::put(out, u64::from(meta.sub_revision));
        varint::put(out, meta.create_revision.get().cast_unsigned());
        varint::put(out, meta.version.cast_unsigned());
        if let Some(lease) = meta.lease {
            out.extend(lease.get().to_be_bytes());
        }
        out.extend_from_slice(value);
    }

    pub(crate) fn decode(row: &'a [u8]) -> Result<Self, StoreError> {
        Self::read(row).ok_or_else(|| corrupt(KEYS, "malformed version"))
    }

    fn read(row: &'a [u8]) -> Option<Self> {
        let (&kind, mut rest) = row.split_first()?;
        if kind == TOMBSTONE {
            return rest.is_empty().then_some(Self::Tombstone);
        }
        let sub_revision = varint::take(&mut rest)?.try_into().ok()?;
        let create_revision = Revision::new(varint::take(&mut rest)?.cast_signed())?;
        let version = varint::take(&mut rest)?.cast_signed();
        let lease = match kind {
            PUT => None,
            PUT_WITH_LEASE => {
                let (lease, value) = rest.split_first_chunk()?;
                rest = value;
                Some(LeaseId::new(i64::from_be_bytes(*lease))?)
            }
            _ => return None,
        };
        Some(Self::Put(Meta { sub_revision, create_revision, version, lease }, rest))
    }
}

/// A value in the keyspace `history`: a key was put or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryRow<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) deleted: bool,
    /// The version that this write superseded; `None` if the key did not exist.
    pub(crate) superseded: Option<HistoryPosition>,
}

impl<'a> HistoryRow<'a> {
    fn encode(self, out: &mut Vec<u8>) {
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        out.push(flag(self.deleted, DELETED) | flag(self.superseded.is_some(), SUPERSEDES));
        if let Some(position) = self.superseded {
            varint::put(out, position.revision.get().cast_unsigned());
            varint::put(out, u64::from(position.sub_revision));
        }
        out.extend_from_slice(self.key);
    }

    pub(crate) fn decode(row: &'a [u8]) -> Result<Self, StoreError> {
        Self::read(row).ok_or_else(|| corrupt(HISTORY, "malformed value"))
    }

    fn read(row: &'a [u8]) -> Option<Self> {
        let (&flags, mut key) = row.split_first()?;
        if flags & !(DELETED | SUPERSEDES) != 0 {
            return None;
        }
        let superseded = if flags & SUPERSEDES == 0 {
            None
        } else {
            let revision = Revision::new(varint::take(&mut key)?.cast_signed())?;
            Some(HistoryPosition { revision, sub_revision: varint::take(&mut key)?.try_into().ok()? })
        };
        Some(Self { key, deleted: flags & DELETED != 0, superseded })
    }
}

/// The two rows of one write, in a single buffer.
#[derive(Debug)]
pub(crate) struct EncodedWrite {
    /// Key and value in the keyspace `history`.
    pub(crate) history: (Bytes, Bytes),
    /// Key and value in the keyspace `keys`.
    pub(crate) version: (Bytes, Bytes),
}

impl EncodedWrite {
    /// Encodes the row key in the keyspace `keys`, with capacity for the rest. Callers use it to look up the previous
    /// version first.
    pub(crate) fn version_key(key: &[u8], revision: Revision, value_bytes: usize) -> Vec<u8> {
        // Enough unless the numbers are very large.
        const NUMBERS_BYTES: usize = 36;
        version_key_with_capacity(key, revision, value_bytes + HISTORY_KEY_BYTES + key.len() + NUMBERS_BYTES)
    }

    /// `version_key` comes from [`EncodedWrite::version_key`].
    pub(crate) fn new(version_key: Vec<u8>, row: Row<'_>, position: HistoryPosition, written: HistoryRow<'_>) -> Self {
        let key_end = version_key.len();
        let mut all = version_key;
        row.encode(&mut all);
        let row_end = all.len();
        all.extend(history_key(position));
        written.encode(&mut all);
        let all = Bytes::from(all);
        let history_key_end = row_end + HISTORY_KEY_BYTES;
        Self {
            history: (all.slice(row_end..history_key_end), all.slice(history_key_end..)),
            version: (all.slice(..key_end), all.slice(key_end..row_end)),
        }
    }
}

pub(crate) fn history_key(position: HistoryPosition) -> [u8; HISTORY_KEY_BYTES] {
    let mut key = [0; HISTORY_KEY_BYTES];
    key[..8].copy_from_slice(&position.revision.get().to_be_bytes());
    key[8..].copy_from_slice(&position.sub_revision.to_be_bytes());
    key
}

pub(crate) fn decode_history_key(key: &[u8]) -> Result<HistoryPosition, StoreError> {
    let read = || {
        let (revision, sub_revision) = key.split_first_chunk()?;
        let revision = Revision::new(i64::from_be_bytes(*revision))?;
        Some(HistoryPosition { revision, sub_revision: u32::from_be_bytes(sub_revision.try_into().ok()?) })
    };
    read().ok_or_else(|| corrupt(HISTORY, "malformed key"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn revision() -> impl Strategy<Value = Revision> {
        (1..=i64::MAX).prop_map(|value| Revision::new(value).expect("positive"))
    }

    fn position() -> impl Strategy<Value = HistoryPosition> {
        (revision(), any::<u32>()).prop_map(|(revision, sub_revision)| HistoryPosition { revision, sub_revision })
    }

    proptest! {
        #[test]
        fn a_version_key_round_trips(
            sub_revision: u32, create_revision in revision(), version in 1..=i64::MAX, lease: i64, value: Vec<u8>,
        ) {
            let meta = Meta { sub_revision, create_revision, version, lease: LeaseId::new(lease) };
            let row = Row::Put(meta, &value);
            let mut bytes = Vec::new();
            row.encode(&mut bytes);
            prop_assert_eq!(Row::decode(&bytes).expect("well formed"), row);
            prop_assert_eq!(meta.value_in(bytes.into()).expect("well formed"), value);
        }

        #[test]
        fn a_history_row_round_trips(
            at in position(), key: Vec<u8>, deleted: bool, superseded in proptest::option::of(position()),
        ) {
            let written = HistoryRow { key: &key, deleted, superseded };
            let mut bytes = Vec::new();
            written.encode(&mut bytes);
            prop_assert_eq!(HistoryRow::decode(&bytes).expect("well formed"), written);
            prop_assert_eq!(decode_history_key(&history_key(at)).expect("well formed"), at);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            let _ = (Row::decode(&bytes).is_ok(), HistoryRow::decode(&bytes).is_ok(), decode_history_key(&bytes).is_ok());
        }
    }

    #[test]
    fn a_tombstone_is_one_byte() {
        let mut bytes = Vec::new();
        Row::Tombstone.encode(&mut bytes);
        assert_eq!(bytes, [TOMBSTONE]);
        assert_eq!(Row::decode(&[TOMBSTONE]).expect("well formed"), Row::Tombstone);
    }
}
