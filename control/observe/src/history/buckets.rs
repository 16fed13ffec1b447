//! The five-second buckets of the last 15 minutes, in memory, aligned to Unix time.
//!
//! - Each bucket has the keys of its edges, so evicting an edge does not erase its history.
//! - Above the memory limit, the oldest buckets are evicted. Queries then read them from disk.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use proto::mesh::Traffic;

use super::{
    EdgeId, EdgeKey,
    block::Block,
    segment::Segment,
    tiers::{MINUTE, RAW_RESOLUTION, RAW_RETENTION},
};

/// The traffic of the last minutes.
#[derive(Debug, Default)]
pub(super) struct TimeBuckets {
    bytes_max: usize,
    bytes: usize,
    /// Oldest first, each with its size in bytes. Buckets without traffic are left out.
    closed: VecDeque<(Arc<Segment>, usize)>,
    /// The current bucket.
    start: u64,
    since: Duration,
    current: BTreeMap<EdgeId, (Arc<EdgeKey>, Traffic)>,
    /// The last edge of the closed buckets.
    last_id: EdgeId,
}

impl TimeBuckets {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Adds traffic to the current bucket. `since`: see [`Block::since_millis`].
    pub(super) fn add(&mut self, id: EdgeId, key: &Arc<EdgeKey>, traffic: &Traffic, since: Duration) {
        if self.current.is_empty() {
            self.since = since;
        }
        self.current.entry(id).or_insert_with(|| (Arc::clone(key), Traffic::default())).1.add(traffic);
    }

    /// Closes the buckets before `now`. If the clock jumped backward, the current bucket continues.
    pub(super) fn advance(&mut self, now: u64) {
        let start = now - now % RAW_RESOLUTION;
        if start <= self.start {
            return;
        }
        if let Some(segment) = self.current_segment() {
            // Buckets share the keys of their edges, so the memory of a key counts only for the first bucket that has
            // it.
            let new_keys = self.current.range(self.last_id + 1..).map(|(_, (key, _))| key);
            let bytes = new_keys.map(|key| size_of::<EdgeKey>() + key.name_bytes()).sum::<usize>()
                + size_of_val(&*segment.keys)
                + segment.blocks.iter().map(Block::size).sum::<usize>();
            self.last_id = self.current.keys().copied().fold(self.last_id, EdgeId::max);
            self.bytes += bytes;
            self.closed.push_back((segment, bytes));
        }
        self.current.clear();
        self.start = start;
        while self.bytes > self.bytes_max {
            self.drop_oldest();
        }
    }

    /// Drops the buckets that are too old. It is apart from [`advance`](Self::advance), so that they can be saved
    /// before, even if the member was paused or its clock jumped forward.
    pub(super) fn expire(&mut self) {
        while self.oldest() + RAW_RETENTION + MINUTE <= self.start {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        self.bytes -= self.closed.pop_front().map_or(0, |(_, bytes)| bytes);
    }

    fn current_segment(&self) -> Option<Arc<Segment>> {
        let keys: Vec<_> = self.current.values().map(|(key, _)| Arc::clone(key)).collect();
        let since_millis = u64::try_from(self.since.as_millis()).unwrap_or(u64::MAX);
        let block = Block::new(self.start, since_millis, self.current.values().map(|(_, traffic)| traffic).enumerate());
        (!keys.is_empty()).then(|| Arc::new(Segment { keys, blocks: vec![block] }))
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.bytes
    }

    /// The buckets that start in this time range, oldest first.
    pub(super) fn between(&self, times: &Range<u64>) -> Vec<Arc<Segment>> {
        let closed = self.closed.iter().map(|(segment, _)| segment).filter(|segment| times.contains(&segment.start()));
        closed.cloned().chain(times.contains(&self.start).then(|| self.current_segment()).flatten()).collect()
    }

    /// The start of the current bucket.
    pub(super) fn start(&self) -> u64 {
        self.start
    }

    /// The start of the oldest bucket that is kept.
    pub(super) fn oldest(&self) -> u64 {
        self.closed.front().map_or(self.start, |(segment, _)| segment.start())
    }
}
