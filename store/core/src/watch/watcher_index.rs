//! Finds the watchers of a key.
//!
//! Owns: an index from keys and ranges to subscribers. Single keys are in a hash map, ranges in an interval tree.
//!
//! - The cost of a lookup depends on the number of matches, not on the number of watchers.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use types::KeyRange;

use super::interval_tree::IntervalTree;
use crate::key_set::{End, Interval, interval};

#[derive(Debug)]
pub(super) struct WatcherIndex<T> {
    keys: HashMap<Bytes, BTreeSet<T>>,
    ranges: IntervalTree<T>,
}

impl<T> Default for WatcherIndex<T> {
    fn default() -> Self {
        Self { keys: HashMap::new(), ranges: IntervalTree::default() }
    }
}

impl<T: Ord + Copy> WatcherIndex<T> {
    /// Adds a subscriber of a range. Returns whether this exact range had none before.
    pub(super) fn insert(&mut self, keys: &KeyRange, subscriber: T) -> bool {
        if !matches!(keys, KeyRange::One(_)) {
            return self.ranges.insert(interval(keys), subscriber);
        }
        let watching = self.keys.entry(keys.start().clone()).or_default();
        let first = watching.is_empty();
        watching.insert(subscriber);
        first
    }

    /// Removes a subscriber of a range. Returns whether this exact range has none left.
    pub(super) fn remove(&mut self, keys: &KeyRange, subscriber: T) -> bool {
        if !matches!(keys, KeyRange::One(_)) {
            return self.ranges.remove(&interval(keys), subscriber);
        }
        let Some(watching) = self.keys.get_mut(keys.start()) else { return false };
        let last = watching.remove(&subscriber) && watching.is_empty();
        if last {
            self.keys.remove(keys.start());
        }
        last
    }

    /// Calls `visit` for each subscriber of `key`; more than once if several of its ranges contain the key.
    pub(super) fn matches(&self, key: &[u8], mut visit: impl FnMut(T)) {
        if let Some(watching) = self.keys.get(key) {
            watching.iter().copied().for_each(&mut visit);
        }
        self.ranges.stab(key, &mut visit);
    }

    /// Whether `key` has any subscriber.
    pub(super) fn has_match(&self, key: &[u8]) -> bool {
        let mut found = self.keys.contains_key(key);
        if !found {
            self.ranges.stab(key, &mut |_| found = true);
        }
        found
    }

    /// All ranges with subscribers.
    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        let keys = self.keys.keys().cloned().map(KeyRange::One);
        let ranges = self.ranges.all().into_iter().map(|Interval { start, end }| match end {
            End::Before(end) => KeyRange::Between(start, end),
            End::Open => KeyRange::FromKey(start),
        });
        keys.chain(ranges).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn key() -> impl Strategy<Value = Bytes> {
        vec(0..4_u8, 0..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        (key(), key()).prop_map(|(start, end)| KeyRange::from_wire(start, end))
    }

    proptest! {
        #[test]
        fn it_finds_exactly_the_ranges_that_contain_the_key(
            steps in vec((any::<bool>(), range(), 0..4_u8), 1..80), keys in vec(key(), 8),
        ) {
            let mut interest = WatcherIndex::default();
            let mut model = BTreeSet::new();
            let watched = |model: &BTreeSet<(_, u8)>, range: &_| model.iter().any(|(other, _)| other == range);
            for (add, range, subscriber) in steps {
                let wire = range.to_wire();
                let had = watched(&model, &wire);
                if add {
                    prop_assert_eq!(interest.insert(&range, subscriber), !had);
                    model.insert((wire, subscriber));
                } else {
                    let removed = model.remove(&(wire.clone(), subscriber));
                    prop_assert_eq!(interest.remove(&range, subscriber), removed && !watched(&model, &wire));
                }
            }
            let holds = |(start, end): &(Bytes, Bytes), key| KeyRange::from_wire(start.clone(), end.clone()).contains(key);
            for key in &keys {
                let mut found = Vec::new();
                interest.matches(key, |subscriber| found.push(subscriber));
                found.sort_unstable();
                let mut expected: Vec<_> =
                    model.iter().filter(|(range, _)| holds(range, key)).map(|&(_, subscriber)| subscriber).collect();
                expected.sort_unstable();
                prop_assert_eq!(interest.has_match(key), !expected.is_empty());
                prop_assert_eq!(found, expected);
            }
            prop_assert_eq!(interest.ranges().len(), model.iter().map(|(range, _)| range).collect::<BTreeSet<_>>().len());
        }
    }
}
