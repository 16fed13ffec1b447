//! Histograms of durations, for metrics.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// A histogram of durations. It uses no lock; any thread can record and read.
#[derive(Debug)]
pub struct DurationHistogram {
    /// Upper bounds of the buckets, ascending. One more bucket is `+Inf`.
    bounds: &'static [Duration],
    counts: Box<[AtomicU64]>,
    sum_nanos: AtomicU64,
}

/// The counts of a [`DurationHistogram`] at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistogramSnapshot {
    /// For each bound, ascending, the number of durations up to it.
    pub cumulative: Vec<(Duration, u64)>,
    /// The number of durations.
    pub count: u64,
    /// The sum of the durations.
    pub sum: Duration,
}

impl DurationHistogram {
    /// Bounds for disk operations: from 1 ms to 8.192 s, doubling. Source: etcd's `wal_fsync_duration_seconds`.
    pub const DISK: &'static [Duration] = &exponential_buckets::<14>(Duration::from_millis(1));
    /// Bounds for requests: from 5 ms to 10 s. Source: Prometheus' default buckets.
    pub const REQUEST: &'static [Duration] = &[
        Duration::from_millis(5),
        Duration::from_millis(10),
        Duration::from_millis(25),
        Duration::from_millis(50),
        Duration::from_millis(100),
        Duration::from_millis(250),
        Duration::from_millis(500),
        Duration::from_secs(1),
        Duration::from_millis(2500),
        Duration::from_secs(5),
        Duration::from_secs(10),
    ];

    /// Bounds for requests in the mesh: from 0.5 ms to one hour. Source: Istio's metrics. Proxies report by these
    /// bounds, so they never change.
    pub const MESH: &'static [Duration] = &[
        Duration::from_micros(500),
        Duration::from_millis(1),
        Duration::from_millis(5),
        Duration::from_millis(10),
        Duration::from_millis(25),
        Duration::from_millis(50),
        Duration::from_millis(100),
        Duration::from_millis(250),
        Duration::from_millis(500),
        Duration::from_secs(1),
        Duration::from_millis(2_500),
        Duration::from_secs(5),
        Duration::from_secs(10),
        Duration::from_secs(30),
        Duration::from_mins(1),
        Duration::from_mins(5),
        Duration::from_mins(10),
        Duration::from_mins(30),
        Duration::from_hours(1),
    ];

    /// Bounds for round trips between members: from 0.1 ms to 3.2768 s, doubling. Source: etcd's
    /// `peer_round_trip_time_seconds`.
    pub const NETWORK: &'static [Duration] = &exponential_buckets::<16>(Duration::from_micros(100));

    /// An empty histogram. `bounds`: ascending upper bounds, inclusive.
    pub fn new(bounds: &'static [Duration]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum_nanos: AtomicU64::new(0) }
    }

    /// Adds a duration.
    pub fn record(&self, duration: Duration) {
        let bucket = self.bounds.partition_point(|bound| *bound < duration);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.sum_nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Adds the counts of `other`, which must have the same bounds.
    pub fn add(&self, other: &Self) {
        for (bucket, more) in self.counts.iter().zip(&other.counts) {
            bucket.fetch_add(more.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        self.sum_nanos.fetch_add(other.sum_nanos.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// The current counts.
    pub fn snapshot(&self) -> HistogramSnapshot {
        let mut count = 0;
        let mut add = |bucket: &AtomicU64| {
            count += bucket.load(Ordering::Relaxed);
            count
        };
        let cumulative = self.bounds.iter().zip(&self.counts).map(|(bound, bucket)| (*bound, add(bucket))).collect();
        let unbounded = self.counts.last().map_or(0, &mut add);
        let sum = Duration::from_nanos(self.sum_nanos.load(Ordering::Relaxed));
        HistogramSnapshot { cumulative, count: unbounded, sum }
    }
}

impl Default for DurationHistogram {
    /// With the bounds of [`DurationHistogram::DISK`].
    fn default() -> Self {
        Self::new(Self::DISK)
    }
}

/// `N` bounds, each twice the one before.
const fn exponential_buckets<const N: usize>(first: Duration) -> [Duration; N] {
    let mut bounds = [first; N];
    let mut at = 1;
    while at < N {
        bounds[at] = bounds[at - 1].saturating_mul(2);
        at += 1;
    }
    bounds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_belongs_to_its_bucket() {
        const BOUNDS: &[Duration] = &[Duration::from_millis(1), Duration::from_millis(10)];
        let durations = DurationHistogram::new(BOUNDS);
        for micros in [0, 1_000, 1_001, 10_000, 10_001] {
            durations.record(Duration::from_micros(micros));
        }
        let snapshot = durations.snapshot();
        assert_eq!(snapshot.cumulative, [(BOUNDS[0], 2), (BOUNDS[1], 4)]);
        assert_eq!((snapshot.count, snapshot.sum), (5, Duration::from_micros(22_002)));
        durations.add(&durations);
        assert_eq!(durations.snapshot().count, 10);
    }

    #[test]
    fn the_bounds_ascend() {
        for bounds in [DurationHistogram::DISK, DurationHistogram::REQUEST, DurationHistogram::NETWORK] {
            assert!(bounds.is_sorted());
        }
    }
}
