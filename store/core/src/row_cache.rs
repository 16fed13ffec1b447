//! A cache of recently read rows.
//!
//! Owns: rows in memory, up to a size limit.
//! In:   the latest versions of keys, when they are read, or when they replace a cached version.
//! Out:  the same rows, without reading the engine.
//!
//! - A version never changes, so no cached row is ever stale.
//! - A key that is written but never read takes no space.
//! - The cache only affects speed. Missing rows are read from the engine.

use bytes::Bytes;
use quick_cache::{Weighter, sync::Cache};

use crate::layout::HistoryPosition;

/// Estimated overhead of a row.
const OVERHEAD_BYTES: u64 = 96;
/// Initial capacity. The cache grows as needed.
const INITIAL_CAPACITY: usize = 1024;

/// Rows by their position in history.
#[derive(Debug)]
pub(crate) struct RowCache(Cache<HistoryPosition, Bytes, RowWeighter>);

#[derive(Clone, Debug)]
struct RowWeighter;

impl Weighter<HistoryPosition, Bytes> for RowWeighter {
    fn weight(&self, _: &HistoryPosition, row: &Bytes) -> u64 {
        row.len() as u64 + OVERHEAD_BYTES
    }
}

impl RowCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self(Cache::with_weighter(INITIAL_CAPACITY, bytes_max as u64, RowWeighter))
    }

    pub(crate) fn get(&self, position: HistoryPosition) -> Option<Bytes> {
        self.0.get(&position)
    }

    pub(crate) fn has(&self, position: HistoryPosition) -> bool {
        self.0.contains_key(&position)
    }

    /// Caches `row`. It must not be a slice of a larger buffer, which would stay in memory too.
    pub(crate) fn insert(&self, position: HistoryPosition, row: Bytes) {
        self.0.insert(position, row);
    }

    pub(crate) fn remove(&self, position: HistoryPosition) {
        self.0.remove(&position);
    }
}

#[cfg(test)]
mod tests {
    use types::Revision;

    use super::*;

    #[test]
    fn it_stays_within_its_capacity() {
        let cache = RowCache::new(64 << 10);
        let position =
            |number: i64| HistoryPosition { revision: Revision::new(number + 1).expect("positive"), sub_revision: 0 };
        for number in 0..10_000 {
            cache.insert(position(number), Bytes::from(vec![0; 256]));
        }
        let held = (0..10_000).filter_map(|number| cache.get(position(number))).map(|row| row.len()).sum::<usize>();
        assert!((1..=64 << 10).contains(&held), "{held} bytes");
    }
}
