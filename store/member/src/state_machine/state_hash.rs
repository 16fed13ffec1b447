//! Hashes a range of the replicated state, as of one entry of the log.
//!
//! - A range begins at a position, and ends after a fixed amount of data. So members with the same state agree on its
//!   hash and on its end, and hashing a large state never keeps a RocksDB snapshot for long.
//! - Every keyspace is hashed, unless it is excluded here or by [`store::visit_replicated_rows`].
//! - Members of two releases compare their hashes. So a change of this function needs a new command.

use std::{hash::Hasher, ops::ControlFlow};

use bytes::Bytes;
use engine::Read;
use store::StoreError;
use twox_hash::XxHash64;

use super::{APPLIED_STATE, RAFT, keyspaces};

/// A range ends with the row that makes it this large.
const RANGE_BYTES: usize = 8 << 20;
/// What a row counts in addition to its key and value, because small rows cost more for each byte.
const ROW_BYTES: usize = 64;
/// Separates the name of a keyspace from a key in a position.
const SEPARATOR: u8 = 0;

/// The result for one range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RangeHash {
    pub(crate) hash: u64,
    /// The position of the next range; empty after the last one.
    pub(crate) next: Bytes,
}

/// Hashes the range that begins at `from`. The first one begins at the empty position. Blocks on the disk.
pub(crate) fn hash_range(state: &impl Read, from: &[u8]) -> Result<RangeHash, StoreError> {
    let mut parts = from.splitn(2, |byte| *byte == SEPARATOR);
    let first_name = parts.next().unwrap_or_default();
    let first_key = parts.next().unwrap_or_default();
    let mut keyspaces = keyspaces();
    keyspaces.sort_unstable();
    let mut hasher = XxHash64::with_seed(0);
    let mut bytes = 0;
    let mut next = Bytes::new();
    for keyspace in keyspaces.into_iter().filter(|keyspace| keyspace.name().as_bytes() >= first_name) {
        let name = keyspace.name().as_bytes();
        let from = if name == first_name { first_key } else { &[] };
        store::visit_replicated_rows(state, keyspace, from, |key, value| {
            if bytes >= RANGE_BYTES {
                next = [name, &[SEPARATOR], key].concat().into();
                return ControlFlow::Break(());
            }
            // Each release encodes Raft's own state in its own way.
            if (keyspace, key) != (RAFT, APPLIED_STATE) {
                for part in [name, key, value] {
                    hasher.write(&(part.len() as u64).to_le_bytes());
                    hasher.write(part);
                }
                bytes += key.len() + value.len() + ROW_BYTES;
            }
            ControlFlow::Continue(())
        })?;
        if !next.is_empty() {
            break;
        }
    }
    Ok(RangeHash { hash: hasher.finish(), next })
}

#[cfg(test)]
mod tests {
    use engine::{Batch, Durability, Engine, Keyspace};

    use super::*;

    fn put(state: &Engine, keyspace: Keyspace, key: &'static [u8], value: Vec<u8>) {
        let mut batch = Batch::new();
        batch.put(keyspace, key, value);
        state.write(batch, Durability::Buffered).expect("memory");
    }

    fn all_ranges(state: &Engine) -> Vec<u64> {
        let first = hash_range(state, &[]).expect("memory");
        let next =
            |range: &RangeHash| (!range.next.is_empty()).then(|| hash_range(state, &range.next).expect("memory"));
        std::iter::successors(Some(first), next).map(|range| range.hash).collect()
    }

    #[test]
    fn a_row_of_any_keyspace_changes_the_hash_of_its_range() {
        // This key is valid in the keyspace of the keys, too.
        const KEY: &[u8] = b"k\0\x01\xff\xff\xff\xff\xff\xff\xff\xfd";
        let state = Engine::in_memory(&keyspaces());
        put(&state, ca::CaLog::KEYSPACES[0], b"a", vec![0; RANGE_BYTES]);
        put(&state, ca::CaLog::KEYSPACES[0], b"b", Vec::new());
        let mut before = all_ranges(&state);
        assert_eq!(before.len(), 2);
        for keyspace in keyspaces() {
            put(&state, keyspace, KEY, vec![1]);
            let after = all_ranges(&state);
            assert!(after[0] == before[0] && after[1] != before[1], "{keyspace:?}");
            before = after;
        }
        put(&state, RAFT, APPLIED_STATE, vec![1]);
        assert_eq!(all_ranges(&state), before);
    }
}
