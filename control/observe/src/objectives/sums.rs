//! Request counts, aggregated by minute and hour.
//!
//! - The last six hours are kept per minute. They may change until they are closed, because proxies report a little
//!   later.
//! - Earlier times are kept per hour. Each minute is added to its hour once.
//! - Late samples, from a member that was down, are backfilled by setting their hour to its new total. So they never
//!   count twice.

use std::{collections::BTreeMap, time::Duration};

use super::sli::SliCounts;

/// The retention of the per-minute counts, in minutes.
pub(super) const MINUTES: u64 = 6 * 60;

#[derive(Debug, Default)]
pub(super) struct RequestSums {
    minutes: BTreeMap<u64, SliCounts>,
    hours: BTreeMap<u64, SliCounts>,
    /// The first minute that is not in `hours`.
    open_from: u64,
    /// The first hour with unsaved changes.
    unsaved_from: u64,
}

impl RequestSums {
    /// The sums that were stored.
    pub(super) fn stored(hours: BTreeMap<u64, SliCounts>, open_from: u64) -> Self {
        Self { minutes: BTreeMap::new(), hours, open_from, unsaved_from: open_from / 60 }
    }

    /// Sets the counts of these minutes.
    pub(super) fn set(&mut self, from: u64, minutes: BTreeMap<u64, SliCounts>) {
        self.minutes.retain(|minute, _| *minute < from);
        self.minutes.extend(minutes.into_iter().filter(|(minute, _)| *minute >= from));
    }

    /// Adds all minutes before `minute` to their hours, and drops what is older than `window`.
    pub(super) fn close(&mut self, minute: u64, window: Duration) {
        for (at, counts) in self.minutes.range(self.open_from..minute.max(self.open_from)) {
            self.hours.entry(at / 60).or_default().add(*counts);
        }
        self.open_from = self.open_from.max(minute);
        let mut totals = BTreeMap::<_, SliCounts>::new();
        for (at, counts) in self.minutes.range(..self.open_from) {
            totals.entry(at / 60).or_default().add(*counts);
        }
        self.backfill(totals);
        self.minutes = self.minutes.split_off(&minute.saturating_sub(MINUTES));
        self.hours = self.hours.split_off(&(minute.saturating_sub(window.as_secs() / 60) / 60));
    }

    /// Replaces the hours that have fewer requests than these totals, which must lack the open minutes.
    pub(super) fn backfill(&mut self, totals: impl IntoIterator<Item = (u64, SliCounts)>) {
        for (hour, total) in totals {
            if self.hours.get(&hour).is_none_or(|known| known.all < total.all) {
                self.hours.insert(hour, total);
                self.unsaved_from = self.unsaved_from.min(hour);
            }
        }
    }

    /// The first minute that is in no hour.
    pub(super) fn open_from(&self) -> u64 {
        self.open_from
    }

    /// The oldest hour with requests.
    pub(super) fn first_hour(&self) -> Option<u64> {
        self.hours.first_key_value().map(|(hour, _)| *hour)
    }

    /// The hours that changed since the last call of [`saved`](Self::saved).
    pub(super) fn unsaved(&self) -> impl Iterator<Item = (u64, SliCounts)> + '_ {
        self.hours.range(self.unsaved_from..).map(|(hour, counts)| (*hour, *counts))
    }

    /// All hours are stored.
    pub(super) fn saved(&mut self) {
        self.unsaved_from = self.open_from / 60;
    }

    /// The requests within `window` before the end of `minute`.
    pub(super) fn within(&self, minute: u64, window: Duration) -> SliCounts {
        let from = minute.saturating_sub(window.as_secs() / 60);
        let mut total = SliCounts::default();
        if minute - from <= MINUTES {
            self.minutes.range(from..=minute).for_each(|(_, counts)| total.add(*counts));
        } else {
            self.hours.range(from / 60..).for_each(|(_, counts)| total.add(*counts));
            self.minutes.range(self.open_from..).for_each(|(_, counts)| total.add(*counts));
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn minutes(range: std::ops::Range<u64>) -> BTreeMap<u64, SliCounts> {
        range.map(|minute| (minute, SliCounts { good: 1, all: 2 })).collect()
    }

    #[test]
    fn each_minute_is_added_once() {
        let mut sums = RequestSums::default();
        sums.set(6000, minutes(6000..6100));
        sums.close(6090, HOUR * 720);
        sums.close(6090, HOUR * 720);
        sums.set(6098, minutes(6098..6101));
        assert_eq!(sums.within(6100, HOUR * 24), SliCounts { good: 101, all: 202 });
        assert_eq!(sums.within(6100, Duration::from_mins(5)), SliCounts { good: 6, all: 12 });
        assert_eq!(
            sums.unsaved().collect::<Vec<_>>(),
            [(100, SliCounts { good: 60, all: 120 }), (101, SliCounts { good: 30, all: 60 })]
        );
        sums.saved();
        assert_eq!(sums.unsaved().count(), 1, "the last hour is still open");
    }

    #[test]
    fn late_samples_count_once() {
        let mut sums = RequestSums::default();
        sums.set(6000, minutes(6000..6010));
        sums.close(6070, HOUR * 24);
        sums.saved();
        for found in [6000..6020, 6000..6020, 6000..6005] {
            sums.set(6000, minutes(found));
            sums.close(6070, HOUR * 24);
            assert_eq!(sums.within(6070, HOUR * 24), SliCounts { good: 20, all: 40 });
        }
        assert_eq!(sums.unsaved().collect::<Vec<_>>(), [(100, SliCounts { good: 20, all: 40 })]);
    }

    #[test]
    fn another_member_resumes_from_the_stored_sums() {
        let stored = BTreeMap::from([(100, SliCounts { good: 50, all: 160 }), (101, SliCounts { good: 5, all: 30 })]);
        let mut sums = RequestSums::stored(stored, 6070);
        sums.set(6000, minutes(6000..6081)); // What members have in their history.
        sums.close(6080, HOUR * 24);
        assert_eq!(sums.within(6080, HOUR * 24), SliCounts { good: 50 + 5 + 11, all: 160 + 30 + 22 });
        sums.close(6000 + 24 * 60 + 60, HOUR * 24);
        assert_eq!(
            sums.within(6000 + 24 * 60 + 60, HOUR * 24),
            SliCounts { good: 5 + 11, all: 30 + 22 },
            "an hour is too old"
        );
    }
}
