//! Steps of time, aligned to Unix time.
//!
//! - Steps of five seconds for a quarter of an hour, and minutes for six hours.
//! - A minute is read from its short steps as long as they are kept.
//! - Above the limit of memory, the oldest steps are dropped, and minutes before short steps.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use proto::mesh::Traffic;

use super::block::{Block, EdgeNumber};
use crate::counts::merge;

/// Seconds of a short step.
pub(crate) const SHORT: u64 = 5;
const MINUTE: u64 = 60;
/// Seconds for which short steps are kept.
const SHORT_KEPT: u64 = 15 * MINUTE;
/// Seconds for which minutes are kept.
const MINUTES_KEPT: u64 = 6 * 60 * MINUTE;

/// The traffic of the last hours.
#[derive(Debug)]
pub(super) struct Steps {
    bytes_max: usize,
    bytes: usize,
    /// Oldest first, as in `minutes`. Steps without traffic are left out.
    short: VecDeque<Arc<Block>>,
    minutes: VecDeque<Arc<Block>>,
    /// The present step.
    start: u64,
    present: BTreeMap<EdgeNumber, Traffic>,
}

impl Steps {
    pub(super) fn new(bytes_max: usize) -> Self {
        let short = VecDeque::new();
        let minutes = VecDeque::new();
        Self { bytes_max, bytes: 0, short, minutes, start: 0, present: BTreeMap::new() }
    }

    /// Adds traffic to the present step. `now`: Unix time.
    pub(super) fn add(&mut self, edge: EdgeNumber, traffic: &Traffic, now: u64) {
        self.advance(now);
        merge(self.present.entry(edge).or_default(), traffic);
    }

    /// Ends the steps before `now`. If the clock jumped backward, the present step continues.
    pub(super) fn advance(&mut self, now: u64) {
        let start = now - now % SHORT;
        if start <= self.start {
            return;
        }
        let ended = std::mem::replace(&mut self.start, start);
        let present = std::mem::take(&mut self.present);
        if !present.is_empty() {
            let block = Block::new(ended, &present);
            self.bytes += block.size();
            self.short.push_back(Arc::new(block));
        }
        if minute(ended) < minute(start) {
            self.end_minute(minute(ended));
        }
        self.drop_old();
    }

    /// Adds up the short steps of a minute.
    fn end_minute(&mut self, minute: u64) {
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

    fn drop_old(&mut self) {
        while self.minutes.front().is_some_and(|block| block.start + MINUTES_KEPT <= self.start) {
            self.drop_minute();
        }
        // Whole minutes, so that no minute is half there.
        while self.short.front().is_some_and(|block| minute(block.start) + MINUTE + SHORT_KEPT <= self.start) {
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

    /// Drops the short steps of the oldest minute.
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

    /// The steps that begin in this time, oldest first.
    pub(super) fn between(&self, from: u64, until: u64) -> Vec<Arc<Block>> {
        let present = Arc::new(Block::new(self.start, &self.present));
        let short_since = self.short.front().map_or(self.start, |block| minute(block.start));
        let minutes = self.minutes.iter().take_while(|block| block.start < short_since);
        let all = minutes.chain(&self.short).chain([&present]);
        all.filter(|block| (from..until).contains(&block.start)).cloned().collect()
    }

    /// The start of the oldest step that is kept.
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

    fn count(steps: &Steps, from: u64, until: u64) -> (usize, u64) {
        let blocks = steps.between(from, until);
        let mut sum = Traffic::default();
        blocks.iter().flat_map(|block| block.edges()).for_each(|(_, counts)| counts.add_to(&mut sum));
        (blocks.len(), sum.succeeded)
    }

    #[test]
    fn hours_are_kept_in_minutes_and_nothing_counts_twice() {
        let mut steps = Steps::new(usize::MAX);
        for second in 0..7 * 3600 {
            steps.add(1, &one(), START + second);
        }
        let now = START + 7 * 3600;
        assert_eq!(count(&steps, now - 60, now), (12, 60), "a minute in steps of five seconds");
        assert_eq!(count(&steps, now - 3600, now).1, 3600);
        assert_eq!(count(&steps, 0, now).1, 6 * 3600, "what is older is gone");
        assert_eq!(count(&steps, now - 3600, now - 3000), (10, 600), "ten minutes");
    }

    #[test]
    fn memory_is_bounded_and_the_oldest_goes_first() {
        let mut steps = Steps::new(8 << 10);
        for second in (0..3600).step_by(5) {
            for edge in 0..20 {
                steps.add(edge, &one(), START + second);
            }
            assert!(steps.bytes <= 8 << 10);
        }
        let now = START + 3600;
        let (_, minute) = count(&steps, now - 60, now);
        assert_eq!(minute, 12 * 20);
        assert!(count(&steps, 0, now).1 < 3600 / 5 * 20);
    }

    #[test]
    fn a_clock_that_is_set_back_loses_nothing() {
        let mut steps = Steps::new(usize::MAX);
        steps.add(1, &one(), START + 100);
        steps.add(1, &one(), START);
        assert_eq!(count(&steps, START, START + 200).1, 2);
    }
}
