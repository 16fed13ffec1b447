//! Sets of keys.
//!
//! Owns: the union of key ranges, and whether it contains a range.
//!
//! - The intervals are sorted and not empty, and do not overlap or touch. So a contained range is within a single
//!   interval.

use bytes::Bytes;
use types::KeyRange;

/// A union of key ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeySet(Vec<Interval>);

/// The keys from `start` (inclusive) to `end` (exclusive). Ordered by start, then by end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Interval {
    pub(crate) start: Bytes,
    pub(crate) end: End,
}

/// The end of an interval. `Open` is the greatest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum End {
    /// The interval ends before this key.
    Before(Bytes),
    /// No end.
    Open,
}

impl End {
    /// Whether `key` is below this end.
    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Open => true,
        }
    }

    /// Whether an interval that starts at `start` overlaps or touches one with this end.
    fn reaches(&self, start: &[u8]) -> bool {
        match self {
            Self::Before(end) => start <= &end[..],
            Self::Open => true,
        }
    }
}

impl KeySet {
    /// Creates the union of ranges. Ignores empty ones.
    pub(crate) fn union<'a>(ranges: impl IntoIterator<Item = &'a KeyRange>) -> Self {
        let mut intervals: Vec<Interval> = ranges.into_iter().filter(|keys| !keys.is_empty()).map(interval).collect();
        intervals.sort_by(|one, other| one.start.cmp(&other.start));
        let mut union: Vec<Interval> = Vec::new();
        for next in intervals {
            match union.last_mut() {
                Some(last) if last.end.reaches(&next.start) => {
                    if last.end < next.end {
                        last.end = next.end;
                    }
                }
                _ => union.push(next),
            }
        }
        Self(union)
    }

    /// Whether the set contains all keys of a range. For an empty range, whether it contains the start.
    pub(crate) fn contains(&self, keys: &KeyRange) -> bool {
        let Some(end) = self.end_of(keys.start()) else { return false };
        match keys {
            KeyRange::One(_) => true,
            KeyRange::Between(_, last) => end.reaches(last),
            KeyRange::FromKey(_) => *end == End::Open,
        }
    }

    /// The end of the interval that contains a key; `None` if the set does not contain the key.
    pub(crate) fn end_of(&self, key: &[u8]) -> Option<&End> {
        let after = self.0.partition_point(|interval| &interval.start[..] <= key);
        let interval = &self.0[after.checked_sub(1)?];
        interval.end.is_after(key).then_some(&interval.end)
    }
}

/// The interval with the same keys as a range.
pub(crate) fn interval(keys: &KeyRange) -> Interval {
    let end = match keys {
        KeyRange::One(key) => End::Before([&key[..], &[0]].concat().into()),
        KeyRange::Between(_, end) => End::Before(end.clone()),
        KeyRange::FromKey(_) => End::Open,
    };
    Interval { start: keys.start().clone(), end }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    fn range(key: &str, end: &str) -> KeyRange {
        KeyRange::from_wire(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(end.as_bytes()))
    }

    #[test]
    fn a_range_is_contained_in_a_union_that_covers_it() {
        let set =
            KeySet::union(&[range("a", "c"), range("c", "e"), range("g", ""), range("g\0", "h"), range("x", "\0")]);
        let cases = [
            ("a", "e", true),
            ("a", "", true),
            ("b", "d", true),
            ("e", "", false),
            ("a", "f", false),
            ("0", "b", false),
            ("d", "h", false),
            ("g", "h", true),
            ("g", "h\0", false),
            ("x", "\0", true),
            ("y", "zz", true),
            ("w", "\0", false),
            ("a", "\0", false),
            ("b", "a", true),
            ("f", "a", false),
        ];
        for (key, end, contained) in cases {
            assert_eq!(set.contains(&range(key, end)), contained, "{key:?} {end:?}");
        }
        assert!(!KeySet::default().contains(&range("a", "")));
    }

    /// All keys of up to three bytes from 0 to 2. They distinguish all ranges whose bounds have up to two bytes.
    fn keys() -> Vec<Vec<u8>> {
        let digits = |len: u32| {
            (0..3_usize.pow(len)).map(move |n| {
                (0..len).map(|at| u8::try_from(n / 3_usize.pow(at) % 3).expect("below 3")).collect::<Vec<_>>()
            })
        };
        (1..4).flat_map(digits).collect()
    }

    fn any_range() -> impl Strategy<Value = KeyRange> {
        (vec(0_u8..3, 1..3), vec(0_u8..3, 0..3)).prop_map(|(key, end)| KeyRange::from_wire(key.into(), end.into()))
    }

    proptest! {
        #[test]
        fn it_agrees_with_checking_each_key(ranges in vec(any_range(), 0..6), requested in any_range()) {
            let set = KeySet::union(&ranges);
            let within = |key: &[u8]| ranges.iter().any(|range| range.contains(key));
            for key in keys() {
                prop_assert_eq!(set.end_of(&key).is_some(), within(&key), "{:?}", key);
            }
            if !requested.is_empty() {
                // A key beyond all generated bounds.
                let far: &[u8] = &[9];
                let open = !matches!(requested, KeyRange::FromKey(_)) || within(far);
                let all = open && keys().iter().filter(|key| requested.contains(key)).all(|key| within(key));
                prop_assert_eq!(set.contains(&requested), all, "{:?} in {:?}", requested, ranges);
            }
        }
    }
}
