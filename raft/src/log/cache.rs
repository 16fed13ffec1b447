//! The most recent entries of the log in memory, and the sizes of all of them.

use std::{
    collections::VecDeque,
    ops::{Bound, RangeBounds},
};

use openraft::EntryPayload;

use crate::{codec::payload_bytes, types::Entry};

/// Approximate memory that an entry takes in addition to its payload.
const ENTRY_BYTES: usize = 128;
/// Approximate memory that a command takes in addition to its bytes.
const COMMAND_BYTES: usize = 96;

/// Indexes from `start` up to `end`, exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexRange {
    pub(super) start: u64,
    pub(super) end: u64,
}

impl IndexRange {
    pub(super) fn of(range: &impl RangeBounds<u64>) -> Self {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        Self { start, end }
    }

    pub(super) fn is_empty(self) -> bool {
        self.start >= self.end
    }
}

/// An appended entry that does not follow the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry {got} was appended where {expected} belongs")]
pub(super) struct UnexpectedIndex {
    expected: u64,
    got: u64,
}

/// The last entries of the log, without a gap. Holds all entries that are not written yet, and written ones up to
/// `bytes_max`.
#[derive(Debug)]
pub(super) struct LogCache {
    /// The first index that is not purged.
    first: u64,
    /// The index after the last entry.
    end: u64,
    /// The index after the last entry on disk.
    written: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
    /// For each index from `first` to `end`, both inclusive: the total size of the entries before it.
    offsets: VecDeque<u64>,
}

impl LogCache {
    /// A cache for a log whose next entry has index `first`.
    pub(super) fn new(first: u64, bytes_max: usize) -> Self {
        Self {
            first,
            end: first,
            written: first,
            entries: VecDeque::new(),
            bytes: 0,
            bytes_max,
            offsets: VecDeque::from([0]),
        }
    }

    /// Adds the next entry. The first entry of an empty log may have any index.
    pub(super) fn push(&mut self, entry: Entry) -> Result<(), UnexpectedIndex> {
        let got = entry.log_id.index;
        if self.first == self.end && got > self.end {
            *self = Self::new(got, self.bytes_max);
        }
        if got != self.end {
            return Err(UnexpectedIndex { expected: self.end, got });
        }
        let cost = cost(&entry);
        self.offsets.push_back(self.offset(self.end) + cost as u64);
        self.end += 1;
        self.bytes += cost;
        self.entries.push_back(entry);
        Ok(())
    }

    /// Records that all entries before `end` are on disk. Evicts the oldest entries if the cache is too large.
    pub(super) fn written(&mut self, end: u64) {
        self.written = end.min(self.end).max(self.written);
        while self.bytes > self.bytes_max && self.cached() < self.written {
            self.drop_first();
        }
    }

    /// The index after the last entry on disk.
    pub(super) fn written_end(&self) -> u64 {
        self.written
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        while self.end > from {
            self.end -= 1;
            if let Some(entry) = self.entries.pop_back() {
                self.bytes -= cost(&entry);
            }
        }
        self.offsets.truncate(self.position(self.end) + 1);
        self.written = self.written.min(self.end);
    }

    /// Removes the entries up to `upto`, inclusive.
    pub(super) fn purge(&mut self, upto: u64) {
        while self.cached() <= upto && !self.entries.is_empty() {
            self.drop_first();
        }
        self.offsets.drain(..self.position(upto + 1));
        self.first = self.first.max(upto + 1);
        self.end = self.end.max(self.first);
        self.written = self.written.max(self.first);
    }

    /// The cached entries of `range`, and the part of `range` before them that must be read from disk.
    pub(super) fn read(&self, range: IndexRange) -> (Vec<Entry>, IndexRange) {
        let cached = self.cached();
        let start = range.start.max(self.first);
        let end = range.end.min(self.end);
        let missing = IndexRange { start, end: end.min(cached) };
        let offset = |index: u64| usize::try_from(index - cached).unwrap_or(usize::MAX);
        if start.max(cached) >= end {
            return (Vec::new(), missing);
        }
        let entries = self.entries.range(offset(start.max(cached))..offset(end)).cloned().collect();
        (entries, missing)
    }

    /// The approximate size of the entries of `range` that the log has.
    pub(super) fn bytes_of(&self, range: IndexRange) -> u64 {
        self.offset(range.end).saturating_sub(self.offset(range.start))
    }

    /// The first index from which the entries before `end` have at most `bytes`.
    pub(super) fn start_of_last(&self, bytes: u64, end: u64) -> u64 {
        let least = self.offset(end).saturating_sub(bytes);
        self.first + self.offsets.partition_point(|offset| *offset < least) as u64
    }

    fn offset(&self, index: u64) -> u64 {
        self.offsets[self.position(index)]
    }

    /// Where `offsets` has this index, or the nearest one.
    fn position(&self, index: u64) -> usize {
        usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX).min(self.offsets.len() - 1)
    }

    /// The index of the first cached entry, or of the next entry if there is none.
    fn cached(&self) -> u64 {
        self.end - self.entries.len() as u64
    }

    fn drop_first(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= cost(&entry);
        }
    }
}

fn cost(entry: &Entry) -> usize {
    let commands = match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.commands.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    ENTRY_BYTES + commands * COMMAND_BYTES + payload_bytes(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    fn cache(entries: std::ops::Range<u64>, kept: usize) -> LogCache {
        let mut cache = LogCache::new(entries.start, kept * ENTRY_BYTES);
        for index in entries {
            cache.push(Entry { log_id: log_id(1, index), payload: EntryPayload::Blank }).unwrap();
        }
        cache
    }

    fn read(cache: &LogCache, range: impl RangeBounds<u64>) -> (Vec<u64>, (u64, u64)) {
        let (entries, missing) = cache.read(IndexRange::of(&range));
        let missing = if missing.is_empty() { (0, 0) } else { (missing.start, missing.end) };
        (entries.iter().map(|entry| entry.log_id.index).collect(), missing)
    }

    #[test]
    fn sizes_cover_evicted_entries_and_follow_truncations_and_purges() {
        let entries = |cache: &LogCache, range| cache.bytes_of(IndexRange::of(&range)) / ENTRY_BYTES as u64;
        let mut cache = cache(10..20, 1);
        cache.written(20);
        assert_eq!([0..99, 12..15, 15..15].map(|range| entries(&cache, range)), [10, 3, 0]);
        assert_eq!([0, 3, 99].map(|kept| cache.start_of_last(kept * ENTRY_BYTES as u64, 18)), [18, 15, 10]);
        cache.truncate(18);
        cache.purge(11);
        assert_eq!([0..99, 0..13].map(|range| entries(&cache, range)), [6, 1]);
        cache.purge(40);
        cache.push(Entry { log_id: log_id(1, 41), payload: EntryPayload::Blank }).unwrap();
        assert_eq!([0..41, 0..99].map(|range| entries(&cache, range)), [0, 1]);
    }

    #[test]
    fn only_written_entries_are_evicted() {
        let mut cache = cache(0..10, 3);
        assert_eq!(read(&cache, ..), ((0..10).collect(), (0, 0)));
        cache.written(5);
        assert_eq!(read(&cache, ..), ((5..10).collect(), (0, 5)));
        cache.written(10);
        assert_eq!(read(&cache, ..), ((7..10).collect(), (0, 7)));
    }

    #[test]
    fn a_range_is_split_between_disk_and_memory() {
        let mut cache = cache(0..10, 4);
        cache.written(10);
        let cases = [
            (IndexRange { start: 0, end: 3 }, (vec![], (0, 3))),
            (IndexRange { start: 4, end: 8 }, (vec![6, 7], (4, 6))),
            (IndexRange { start: 8, end: 20 }, (vec![8, 9], (0, 0))),
            (IndexRange { start: 12, end: 20 }, (vec![], (0, 0))),
            (IndexRange { start: 5, end: 5 }, (vec![], (0, 0))),
        ];
        for (range, expected) in cases {
            assert_eq!(read(&cache, range.start..range.end), expected, "{range:?}");
        }
    }

    #[test]
    fn truncate_and_purge_keep_the_entries_between_them() {
        let mut cache = cache(3..10, 100);
        cache.written(10);
        cache.truncate(8);
        cache.purge(4);
        assert_eq!(read(&cache, ..), (vec![5, 6, 7], (0, 0)));
        cache.push(Entry { log_id: log_id(2, 8), payload: EntryPayload::Blank }).unwrap();
        cache.purge(20);
        assert_eq!(read(&cache, ..), (vec![], (0, 0)));
        cache.push(Entry { log_id: log_id(2, 21), payload: EntryPayload::Blank }).unwrap();
        assert_eq!(read(&cache, ..), (vec![21], (0, 0)));
        assert_eq!(cache.bytes, ENTRY_BYTES);
    }

    #[test]
    fn an_entry_that_does_not_follow_the_last_one_is_rejected() {
        let mut cache = cache(0..3, 100);
        for index in [2, 4] {
            let entry = Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
            assert_eq!(cache.push(entry), Err(UnexpectedIndex { expected: 3, got: index }));
        }
    }
}
