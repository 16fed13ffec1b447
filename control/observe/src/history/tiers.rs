//! The tiers of the history, and which segments a query reads and a member keeps.
//!
//! - A segment is immutable, and only its origin writes it. So the same name means the same content on every member.
//! - A segment is *covered* by one of a coarser tier with the same origin and time. A query never reads both.
//! - A segment that nothing covers stays for the whole retention: its origin was lost before it could roll it up.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

/// Seconds of the shortest bucket.
pub const RAW_RESOLUTION: u64 = 5;
pub(crate) const MINUTE: u64 = 60;
pub(crate) const HOUR: u64 = 60 * MINUTE;
/// Seconds for which queries get the shortest buckets.
pub(crate) const RAW_RETENTION: u64 = 15 * MINUTE;
/// Seconds for which queries get one-minute buckets.
pub const MINUTES_RETENTION: u64 = 6 * HOUR;
/// How long the members keep traffic.
pub const TRAFFIC_RETENTION: Duration = Duration::from_hours(30 * 24);
/// Seconds for which buckets outlast their retention, for the rounding of time ranges and for running queries.
pub(super) const GRACE: u64 = 3 * MINUTE;
/// A longer time range is read in the coarsest tier. Charts have no more points than it has hours.
const HOURLY_RANGE_MAX: u64 = 180 * HOUR;
/// The suffix of file names, with the version of the format. A member ignores the files of other versions.
const SUFFIX: &str = ".v1";

/// A tier that is rolled up from finer ones. All in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tier {
    pub(super) resolution: u64,
    /// The time in one segment.
    span: u64,
}

/// The tiers that are rolled up, the finest first.
pub(super) const ROLLUPS: [Tier; 3] = [
    Tier { resolution: MINUTE, span: 10 * MINUTE },
    Tier { resolution: HOUR, span: HOUR },
    Tier { resolution: 6 * HOUR, span: 6 * HOUR },
];

/// The seconds of the buckets in which a time range is read. All arguments are seconds of Unix time.
pub(crate) fn resolution(times: &Range<u64>, now: u64) -> u64 {
    let age = now.saturating_sub(times.start);
    if age <= RAW_RETENTION {
        RAW_RESOLUTION
    } else if age <= MINUTES_RETENTION + MINUTE {
        MINUTE
    } else if times.end.saturating_sub(times.start) <= HOURLY_RANGE_MAX {
        HOUR
    } else {
        6 * HOUR
    }
}

/// The ID of one member's history. It is random, so a member with an empty disk begins a new history.
pub(crate) type Origin = u64;

/// The name of a segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{origin:016x}-{start}-{end}-{resolution}{SUFFIX}")]
pub(crate) struct SegmentName {
    pub(super) origin: Origin,
    /// Seconds of Unix time.
    pub(super) start: u64,
    pub(super) end: u64,
    /// Seconds of each bucket.
    pub(super) resolution: u64,
}

impl SegmentName {
    /// `None` for any text that [`Display`](std::fmt::Display) does not write.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_suffix(SUFFIX)?.split('-');
        let origin = Origin::from_str_radix(parts.next()?, 16).ok()?;
        // The bound keeps sums of times from overflowing.
        let mut number = || parts.next()?.parse::<u64>().ok().filter(|number| *number < 1 << 40);
        let name = Self { origin, start: number()?, end: number()?, resolution: number()? };
        let is_in_tier = name.resolution == RAW_RESOLUTION || ROLLUPS.iter().any(|tier| name.within(*tier) == name);
        (is_in_tier && name.start < name.end && name.to_string() == text).then_some(name)
    }

    #[cfg(test)]
    pub(crate) fn resolution(self) -> u64 {
        self.resolution
    }

    /// The segment of `tier` in which this one starts.
    pub(super) fn within(self, tier: Tier) -> Self {
        let start = self.start - self.start % tier.span;
        Self { origin: self.origin, start, end: start + tier.span, resolution: tier.resolution }
    }
}

/// Segments with their sizes in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Inventory(pub(crate) BTreeMap<SegmentName, u64>);

impl Inventory {
    /// Whether a segment with buckets of at most `resolution` covers this one.
    pub(super) fn covers(&self, name: SegmentName, resolution: u64) -> bool {
        let mut coarser = ROLLUPS.iter().filter(|tier| (name.resolution + 1..=resolution).contains(&tier.resolution));
        coarser.any(|tier| self.0.contains_key(&name.within(*tier)))
    }

    /// The coarsest segments of a time range whose buckets are at most `resolution`, by origin and time. Those of one
    /// origin do not overlap.
    pub(super) fn select(&self, times: &Range<u64>, resolution: u64) -> Vec<SegmentName> {
        let in_range = self.0.keys().copied().filter(|name| name.start < times.end && name.end > times.start);
        let mut names: Vec<_> =
            in_range.filter(|name| name.resolution <= resolution && !self.covers(*name, resolution)).collect();
        names.dedup_by(|later, earlier| later.origin == earlier.origin && later.start < earlier.end);
        names
    }

    /// The segments to keep: the newest that have not expired, and fit into `bytes_max`. Covered segments of the two
    /// finest tiers take half of it at most, so that they cannot displace older history.
    pub(super) fn retained(&self, bytes_max: u64, now: u64) -> Self {
        let mut newest_first: Vec<_> = self.0.iter().map(|(name, bytes)| (*name, *bytes)).collect();
        // A segment outlasts those that it covers, or they would be rolled up again.
        newest_first.sort_by_key(|(name, _)| Reverse((name.end, name.resolution)));
        let mut kept = BTreeMap::new();
        let mut all_bytes = 0_u64;
        let mut detail_bytes = 0_u64;
        for (name, bytes) in newest_first {
            let is_detail = name.resolution < HOUR && self.covers(name, u64::MAX);
            let retention = match name.resolution {
                RAW_RESOLUTION if is_detail => RAW_RETENTION,
                MINUTE if is_detail => MINUTES_RETENTION,
                _ => TRAFFIC_RETENTION.as_secs(),
            };
            if name.end + retention + GRACE <= now {
                continue;
            }
            if is_detail {
                detail_bytes = detail_bytes.saturating_add(bytes);
                if detail_bytes > bytes_max / 2 {
                    continue;
                }
            }
            all_bytes = all_bytes.saturating_add(bytes);
            if all_bytes > bytes_max {
                break;
            }
            kept.insert(name, bytes);
        }
        Self(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_segments_are_parsed() {
        let name = SegmentName { origin: 0xab, start: 600, end: 1200, resolution: MINUTE };
        assert_eq!(SegmentName::parse("00000000000000ab-600-1200-60.v1"), Some(name));
        for text in [
            "ab-600-1200-60.v1",
            "00000000000000ab-600-1200-60.v2",
            "00000000000000ab-660-1200-60.v1",
            "00000000000000ab-600-600-5.v1",
            "00000000000000ab-0-18446744073709551615-5.v1",
            "00000000000000ab-600-1200-60-/../../ca.v1",
            "origin",
        ] {
            assert_eq!(SegmentName::parse(text), None, "{text}");
        }
    }
}
