//! An in-memory index of all current keys.
//!
//! Owns: the latest version of each key, without its value, in key order.
//! In:   published writes; at the start, the engine's rows.
//! Out:  the rows that a read of the latest revision needs, and the number of keys in a range.
//!
//! - The index has no data of its own. It is rebuilt at each start.
//! - Keys are in sorted blocks of limited size. A lookup takes two binary searches, and counting only visits blocks.

mod run;

use std::sync::Arc;

use bytes::Bytes;
use types::Revision;

use crate::{
    KeyValue, StoreError,
    layout::{HistoryPosition, Meta},
};

use self::run::Run;

/// A block that would exceed this size is split.
const BLOCK_KEYS_MAX: usize = 256;

/// The latest version of a key, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LatestVersion {
    pub(crate) mod_revision: Revision,
    pub(crate) meta: Meta,
}

impl LatestVersion {
    /// The position of this version in history.
    pub(crate) fn position(self) -> HistoryPosition {
        HistoryPosition { revision: self.mod_revision, sub_revision: self.meta.sub_revision }
    }

    /// Builds the key-value from this version and its row. Without a row, the value is empty.
    pub(crate) fn key_value(self, key: Bytes, row: Option<Bytes>) -> Result<KeyValue, StoreError> {
        let value = row.map_or_else(|| Ok(Bytes::new()), |row| self.meta.value_in(row))?;
        Ok(self.meta.key_value(key, value, self.mod_revision))
    }
}

/// An indexed key, by the prefix of its rows: see [`key_prefix`](crate::layout::key_prefix).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) prefix: &'a [u8],
    pub(crate) newest: LatestVersion,
}

/// All current keys in order.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    /// Blocks are never empty. A block's separator key is at most its first key, and greater than all keys of the
    /// previous block.
    blocks: Run<Run<LatestVersion>>,
}

/// A position between keys. The position after a block's last key is normalized to the start of the next block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    block: usize,
    key: usize,
}

impl KeyIndex {
    pub(crate) fn get(&self, prefix: &[u8]) -> Option<LatestVersion> {
        let block = self.block(self.block_of(prefix))?;
        let at = block.search(prefix).ok()?;
        Some(block.entries()[at].value)
    }

    /// Adds a key or replaces its version.
    pub(crate) fn insert(&mut self, prefix: &[u8], newest: LatestVersion) {
        let number = self.block_of(prefix);
        let Some(block) = self.block(number) else {
            let key = Arc::<[u8]>::from(prefix);
            let mut block = Run::default();
            block.insert(0, Arc::clone(&key), newest);
            return self.blocks.insert(0, key, block);
        };
        let found = block.search(prefix);
        let block = self.blocks.value_mut(number);
        let at = match found {
            Ok(at) => return *block.value_mut(at) = newest,
            Err(at) => at,
        };
        let key = Arc::<[u8]>::from(prefix);
        if block.len() < BLOCK_KEYS_MAX {
            block.insert(at, Arc::clone(&key), newest);
            return self.update_first_separator(key);
        }
        // Keys that are inserted in order fill their blocks completely.
        let cut = if at == BLOCK_KEYS_MAX { BLOCK_KEYS_MAX } else { BLOCK_KEYS_MAX / 2 };
        let mut tail = block.split_off(cut);
        if at >= cut {
            tail.insert(at - cut, Arc::clone(&key), newest);
        } else {
            block.insert(at, Arc::clone(&key), newest);
        }
        self.blocks.insert(number + 1, Arc::clone(&tail.entries()[0].key), tail);
        self.update_first_separator(key);
    }

    /// Updates the first block's separator key if `key` is the new first key.
    fn update_first_separator(&mut self, key: Arc<[u8]>) {
        if self.blocks.entries().first().is_some_and(|first| key < first.key) {
            self.blocks.replace_first_key(key);
        }
    }

    /// Removes a key.
    pub(crate) fn remove(&mut self, prefix: &[u8]) {
        let number = self.block_of(prefix);
        let Some(Ok(at)) = self.block(number).map(|block| block.search(prefix)) else { return };
        let block = self.blocks.value_mut(number);
        block.remove(at);
        let left = block.len();
        if left == 0 {
            return self.blocks.remove(number);
        }
        if self.block(number + 1).is_some_and(|next| left + next.len() <= BLOCK_KEYS_MAX / 2) {
            let next = std::mem::take(self.blocks.value_mut(number + 1));
            self.blocks.remove(number + 1);
            self.blocks.value_mut(number).append(next);
        }
    }

    /// The number of keys from `start` (inclusive) to `end` (exclusive); `None` means no end.
    pub(crate) fn count(&self, start: &[u8], end: Option<&[u8]>) -> usize {
        let from = self.position_of(start);
        let to = self.end_of(end);
        let blocks = self.blocks.entries();
        let keys =
            |blocks: &[run::Entry<Run<LatestVersion>>]| blocks.iter().map(|block| block.value.len()).sum::<usize>();
        match blocks.get(from.block..=to.block) {
            _ if from >= to => 0,
            Some([_]) => to.key - from.key,
            Some([first, between @ .., _]) => first.value.len() - from.key + keys(between) + to.key,
            // The range extends to the end of the last block.
            Some([]) | None => keys(&blocks[from.block..]) - from.key,
        }
    }

    /// The keys from `start` on.
    pub(crate) fn from(&self, start: &[u8]) -> impl Iterator<Item = Entry<'_>> {
        let Position { block, key } = self.position_of(start);
        let blocks = self.blocks.entries().get(block..).into_iter().flatten();
        let keys = blocks.flat_map(|block| block.value.entries()).skip(key);
        keys.map(|entry| Entry { prefix: &entry.key, newest: entry.value })
    }

    fn block(&self, number: usize) -> Option<&Run<LatestVersion>> {
        self.blocks.entries().get(number).map(|block| &block.value)
    }

    /// The block that has a key, or that the key belongs to. 0 if there are no blocks.
    fn block_of(&self, prefix: &[u8]) -> usize {
        self.blocks.search(prefix).unwrap_or_else(|after| after.saturating_sub(1))
    }

    /// The position of the first key that is greater than or equal to `prefix`.
    fn position_of(&self, prefix: &[u8]) -> Position {
        let number = self.block_of(prefix);
        let Some(block) = self.block(number) else { return Position { block: number, key: 0 } };
        let key = block.search(prefix).unwrap_or_else(|belongs| belongs);
        if key == block.len() { Position { block: number + 1, key: 0 } } else { Position { block: number, key } }
    }

    fn end_of(&self, end: Option<&[u8]>) -> Position {
        end.map_or(Position { block: self.blocks.len(), key: 0 }, |end| self.position_of(end))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn newest(number: i64) -> LatestVersion {
        let mod_revision = Revision::new(number + 2).expect("positive");
        LatestVersion {
            mod_revision,
            meta: Meta { sub_revision: 0, create_revision: mod_revision, version: 1, lease: None },
        }
    }

    /// Short and long keys, with and without common prefixes and trailing zeros.
    fn key(number: u16) -> Vec<u8> {
        let bytes = number.to_be_bytes();
        match number % 4 {
            0 => bytes.to_vec(),
            1 => format!("/registry/pods/default/{number}").into_bytes(),
            2 => [&vec![0; usize::from(number / 4 % 12)][..], &bytes].concat(),
            _ => [&b"/registry/pods/default/"[..], &bytes].concat(),
        }
    }

    fn check(index: &KeyIndex, model: &BTreeMap<Vec<u8>, LatestVersion>) {
        for block in index.blocks.entries() {
            let block = &block.value;
            assert!((1..=BLOCK_KEYS_MAX).contains(&block.len()));
            assert!(block.capacity() <= block.len() + 2 * run::SPARE_KEYS, "capacity is unused");
        }
        let keys: Vec<_> = index.from(b"").map(|entry| (entry.prefix.to_vec(), entry.newest)).collect();
        assert_eq!(keys, model.clone().into_iter().collect::<Vec<_>>());
    }

    #[test]
    fn keys_in_order_fill_their_blocks() {
        let mut index = KeyIndex::default();
        for number in 0..1000u32 {
            index.insert(&number.to_be_bytes(), newest(number.into()));
        }
        assert_eq!(
            index.blocks.entries().iter().map(|block| block.value.len()).collect::<Vec<_>>(),
            [256, 256, 256, 232]
        );
        assert_eq!(index.count(&[], None), 1000);
    }

    proptest! {
        #[test]
        fn it_is_an_ordered_map_that_counts(
            writes in prop::collection::vec((any::<bool>(), 0u16..2000), 0..4000),
            requested in prop::collection::vec((0u16..2000, prop::option::of(0u16..2000)), 1..20),
        ) {
            let mut index = KeyIndex::default();
            let mut model = BTreeMap::new();
            for (number, &(insert, written)) in writes.iter().enumerate() {
                let key = key(written);
                if insert || number < 1000 {
                    let newest = newest(i64::try_from(number).expect("small"));
                    index.insert(&key, newest);
                    model.insert(key, newest);
                } else {
                    index.remove(&key);
                    model.remove(&key);
                }
            }
            check(&index, &model);
            for (start, end) in requested {
                let start = key(start);
                let end = end.map(key);
                let expected: Vec<_> = model
                    .iter()
                    .filter(|(key, _)| key[..] >= start[..] && end.as_ref().is_none_or(|end| key[..] < end[..]))
                    .collect();
                prop_assert_eq!(index.count(&start, end.as_ref().map(|end| &end[..])), expected.len());
                prop_assert_eq!(index.get(&start), model.get(&start[..]).copied());
                let first = index.from(&start).next().map(|entry| entry.prefix.to_vec());
                prop_assert_eq!(first, model.range(start..).next().map(|(key, _)| key.clone()));
            }
        }
    }
}
