//! The time buckets of the history, aligned to Unix time.
//!
//! - Five-second buckets are kept for 15 minutes, and one-minute buckets for six hours.
//! - A minute is read from its short buckets as long as they are kept.
//! - Above the memory limit, the oldest buckets are evicted, and minutes before short buckets.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use proto::mesh::Traffic;

use super::block::{Block, EdgeId};

/// Seconds of a short bucket.
pub(crate) const SHORT: u64 = 5;
pub(crate) const MINUTE: u64 = 60;
/// Seconds for which short buckets are kept. Older traffic is kept in one-minute buckets.
pub(crate) const SHORT_RETENTION: u64 = 15 * MINUTE;
/// Seconds for which minutes are kept.
const MINUTES_RETENTION: u64 = 6 * 60 * MINUTE;

/// The traffic of the last hours.
#[derive(Debug)]
pub(super) struct TimeBuckets {
    bytes_max: usize,
    bytes: usize,
    /// Oldest first, as in `minutes`. Buckets without traffic are left out.
    short: VecDeque<Arc<Block>>,
    minutes: VecDeque<Arc<Block>>,
    /// The current bucket.
    start: u64,
    current: BTreeMap<EdgeId, Traffic>,
}

impl TimeBuckets {
    pub(super) fn new(bytes_max: usize) -> Self {
        let short = VecDeque::new();
        let minutes = VecDeque::new();
        Self { bytes_max, bytes: 0, short, minutes, start: 0, current: BTreeMap::new() }
    }

    /// Adds traffic to the current bucket. `now`: Unix time.
    pub(super) fn add(&mut self, edge: EdgeId, traffic: &Traffic, now: u64) {
        self.advance(now);
        self.current.entry(edge).or_default().add(traffic);
    }

    /// Closes the buckets before `now`. If the clock jumped backward, the current bucket continues.
    pub(super) fn advance(&mut self, now: u64) {
        let start = now - now % SHORT;
        if start <= self.start {
            return;
        }
        let closed = std::mem::replace(&mut self.start, start);
        let current = std::mem::take(&mut self.current);
        if !current.is_empty() {
            let block = Block::new(closed, &current);
            self.bytes += block.size();
            self.short.push_back(Arc::new(block));
        }
        if minute(closed) < minute(start) {
            self.roll_up_minute(minute(closed));
        }
        self.enforce_retention();
    }

    /// Rolls up the short buckets of a minute.
    fn roll_up_minute(&mut self, minute: u64) {
        let mut sum = BTreeMap::<_, Traffic>::new();
        for block in self.short.iter().rev().take_while(|block| block.start >= minute) {
            block.edges().for_each(|(edge, counts)| counts.add_to(sum.entry(edge).or_default()));
        }
        if !sum.is_empty() {
            let block = Block::new(minute, &sum);
            self.bytes += block.size();
            self.minutes.push_back(Arc::new(block));
        }
    }

    fn enforce_retention(&mut self) {
        while self.minutes.front().is_some_and(|block| block.start + MINUTES_RETENTION <= self.start) {
            self.drop_minute();
        }
        // Whole minutes, so that no minute is partly evicted.
        while self.short.front().is_some_and(|block| minute(block.start) + MINUTE + SHORT_RETENTION <= self.start) {
            self.drop_short();
        }
        while self.bytes > self.bytes_max && self.drop_minute() {}
        while self.bytes > self.bytes_max && self.drop_short() {}
    }

    fn drop_minute(&mut self) -> bool {
        let dropped = self.minutes.pop_front();
        self.bytes -= dropped.as_ref().map_or(0, |block| block.size());
        dropped.is_some()
    }

    /// Drops the short buckets of the oldest minute.
    fn drop_short(&mut self) -> bool {
        let Some(oldest) = self.short.front().map(|block| minute(block.start)) else { return false };
        while let Some(block) = self.short.pop_front_if(|block| minute(block.start) == oldest) {
            self.bytes -= block.size();
        }
        true
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.bytes
    }

    /// The buckets that begin in this time range, oldest first.
    pub(super) fn between(&self, from: u64, until: u64) -> Vec<Arc<Block>> {
        let current = Arc::new(Block::new(self.start, &self.current));
        let short_since = self.short.front().map_or(self.start, |block| minute(block.start));
        let minutes = self.minutes.iter().take_while(|block| block.start < short_since);
        let all = minutes.chain(&self.short).chain([&current]);
        all.filter(|block| (from..until).contains(&block.start)).cloned().collect()
    }

    /// The start of the oldest bucket that is kept.
    pub(super) fn oldest(&self) -> u64 {
        let first = |blocks: &VecDeque<Arc<Block>>| blocks.front().map_or(self.start, |block| block.start);
        first(&self.short).min(first(&self.minutes))
    }
}

fn minute(time: u64) -> u64 {
    time - time % MINUTE
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of a minute.
    const START: u64 = 1_800_000_000;

    fn one() -> Traffic {
        Traffic { succeeded: 1, durations: vec![0, 1], ..Traffic::default() }
    }

    fn count(buckets: &TimeBuckets, from: u64, until: u64) -> (usize, u64) {
        let blocks = buckets.between(from, until);
        let mut sum = Traffic::default();
        blocks.iter().flat_map(|block| block.edges()).for_each(|(_, counts)| counts.add_to(&mut sum));
        (blocks.len(), sum.succeeded)
    }

    #[test]
    fn hours_are_kept_in_minutes_and_nothing_counts_twice() {
        let mut buckets = TimeBuckets::new(usize::MAX);
        for second in 0..7 * 3600 {
            buckets.add(1, &one(), START + second);
        }
        let now = START + 7 * 3600;
        assert_eq!(count(&buckets, now - 60, now), (12, 60), "a minute in buckets of five seconds");
        assert_eq!(count(&buckets, now - 3600, now).1, 3600);
        assert_eq!(count(&buckets, 0, now).1, 6 * 3600, "older buckets are dropped");
        assert_eq!(count(&buckets, now - 3600, now - 3000), (10, 600), "ten minutes");
    }

    #[test]
    fn memory_is_bounded_and_the_oldest_is_evicted_first() {
        let mut buckets = TimeBuckets::new(8 << 10);
        for second in (0..3600).step_by(5) {
            for edge in 0..20 {
                buckets.add(edge, &one(), START + second);
            }
            assert!(buckets.bytes <= 8 << 10);
        }
        let now = START + 3600;
        let (_, minute) = count(&buckets, now - 60, now);
        assert_eq!(minute, 12 * 20);
        assert!(count(&buckets, 0, now).1 < 3600 / 5 * 20);
    }

    #[test]
    fn a_clock_that_jumps_backward_loses_nothing() {
        let mut buckets = TimeBuckets::new(usize::MAX);
        buckets.add(1, &one(), START + 100);
        buckets.add(1, &one(), START);
        assert_eq!(count(&buckets, START, START + 200).1, 2);
    }
}
