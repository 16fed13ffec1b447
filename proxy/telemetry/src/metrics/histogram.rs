//! Histograms with the buckets of Istio's metrics.

use types::{
    DurationHistogram,
    prometheus::{Family, Labels},
};

/// Upper bounds of the buckets, for milliseconds and bytes. Reports have the same buckets.
const BUCKET_BOUNDS: [f64; DurationHistogram::MESH.len()] = {
    let mut bounds = [0.0; DurationHistogram::MESH.len()];
    let mut index = 0;
    while index < bounds.len() {
        bounds[index] = DurationHistogram::MESH[index].as_secs_f64() * 1_000.0;
        index += 1;
    }
    bounds
};

/// Counts values by bucket.
#[derive(Clone, Default)]
pub(crate) struct Histogram {
    sum: f64,
    count: u64,
    buckets: [u64; BUCKET_BOUNDS.len()],
}

impl Histogram {
    pub(super) fn observe(&mut self, value: f64) {
        self.sum += value;
        self.count += 1;
        if let Some(bucket) = self.buckets.get_mut(BUCKET_BOUNDS.partition_point(|bound| *bound < value)) {
            *bucket += 1;
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.sum += other.sum;
        self.count += other.count;
        self.buckets.iter_mut().zip(other.buckets).for_each(|(own, other)| *own += other);
    }

    /// The values that were added after it was `before`.
    pub(super) fn since(&self, before: &Self) -> Self {
        let buckets = std::array::from_fn(|index| self.buckets[index] - before.buckets[index]);
        Self { sum: self.sum - before.sum, count: self.count - before.count, buckets }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The sum, as a whole number of bytes.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a sum of sizes")]
    pub(crate) fn total(&self) -> u64 {
        self.sum as u64
    }

    /// The sum of durations, in microseconds.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a sum of durations")]
    pub(crate) fn total_micros(&self) -> u64 {
        (self.sum * 1_000.0).round() as u64
    }

    /// Adds the buckets to `counts`. The last one is `+Inf`.
    pub(crate) fn add_to(&self, counts: &mut Vec<u64>) {
        counts.resize(BUCKET_BOUNDS.len() + 1, 0);
        counts
            .iter_mut()
            .zip(self.buckets.into_iter().chain([self.overflow()]))
            .for_each(|(count, more)| *count += more);
    }

    pub(super) fn write(&self, family: &mut Family<'_>, labels: Labels<'_>) {
        let mut total = 0;
        let buckets = BUCKET_BOUNDS.into_iter().zip(self.buckets).map(|(bound, count)| {
            total += count;
            // `1.0` rather than `1`: the canonical form of OpenMetrics.
            (format!("{bound:?}"), total)
        });
        family.distribution(labels, buckets, self.sum, self.count);
    }

    /// The values above the last bound.
    fn overflow(&self) -> u64 {
        self.count - self.buckets.iter().sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buckets_are_those_of_istio() {
        assert_eq!(BUCKET_BOUNDS[..5], [0.5, 1.0, 5.0, 10.0, 25.0]);
        assert_eq!(BUCKET_BOUNDS.last(), Some(&3_600_000.0));
    }
}
