//! Sums, quantiles and error rates of traffic counters.

use std::time::Duration;

use proto::mesh::Traffic;
use types::DurationHistogram;

/// The latency at a quantile from 0 to 1. `durations`: the counts of [`Traffic`]. Within a bucket it is linearly
/// interpolated.
#[expect(clippy::cast_precision_loss, reason = "an estimate")]
pub fn quantile(durations: &[u64], fraction: f64) -> Option<Duration> {
    let rank = durations.iter().sum::<u64>() as f64 * fraction;
    let mut below = 0.0;
    let mut lower = Duration::ZERO;
    for (index, count) in durations.iter().enumerate().filter(|(_, count)| **count > 0) {
        lower = index
            .checked_sub(1)
            .and_then(|before| DurationHistogram::MESH.get(before))
            .copied()
            .unwrap_or(Duration::ZERO);
        let Some(upper) = DurationHistogram::MESH.get(index) else { break };
        if below + *count as f64 >= rank {
            let part = ((rank - below) / *count as f64).clamp(0.0, 1.0);
            return Some(lower + upper.saturating_sub(lower).mul_f64(part));
        }
        below += *count as f64;
    }
    (rank > 0.0).then_some(lower)
}

/// Adds `more` to `counts`.
pub fn merge(counts: &mut Traffic, more: &Traffic) {
    for (count, more) in [
        (&mut counts.succeeded, more.succeeded),
        (&mut counts.client_errors, more.client_errors),
        (&mut counts.server_errors, more.server_errors),
        (&mut counts.no_response, more.no_response),
        (&mut counts.request_bytes, more.request_bytes),
        (&mut counts.response_bytes, more.response_bytes),
        (&mut counts.connections, more.connections),
        (&mut counts.closed_connections, more.closed_connections),
        (&mut counts.duration_micros, more.duration_micros),
    ] {
        *count = count.saturating_add(more);
    }
    for (counts, more) in [
        (&mut counts.durations, &more.durations),
        (&mut counts.request_sizes, &more.request_sizes),
        (&mut counts.response_sizes, &more.response_sizes),
    ] {
        if counts.len() < more.len() {
            counts.resize(more.len(), 0);
        }
        counts.iter_mut().zip(more).for_each(|(count, more)| *count = count.saturating_add(*more));
    }
}

/// All counts together.
pub(crate) fn sum<'a>(all: impl Iterator<Item = &'a Traffic>) -> Traffic {
    let mut total = Traffic::default();
    all.for_each(|traffic| merge(&mut total, traffic));
    total
}

/// All requests, with and without a response.
pub fn requests(traffic: &Traffic) -> u64 {
    let Traffic { succeeded, client_errors, server_errors, no_response, .. } = traffic;
    [*client_errors, *server_errors, *no_response].into_iter().fold(*succeeded, u64::saturating_add)
}

/// The percentage of requests without a response, or with a server error. `None` without requests.
#[expect(clippy::cast_precision_loss, reason = "a percentage for display")]
pub fn error_percent(traffic: &Traffic) -> Option<f64> {
    let all = requests(traffic);
    (all > 0).then(|| 100.0 * traffic.server_errors.saturating_add(traffic.no_response) as f64 / all as f64)
}

/// Whether a connection to the peer was established.
pub fn was_connected(traffic: &Traffic) -> bool {
    traffic.succeeded > 0 || traffic.client_errors > 0 || traffic.connections > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_of_different_lengths_add_up() {
        let mut counts = Traffic { durations: vec![1], ..Traffic::default() };
        merge(&mut counts, &Traffic { durations: vec![1, 2], response_bytes: 7, ..Traffic::default() });
        assert_eq!((counts.durations, counts.response_bytes), (vec![2, 2], 7));
    }

    #[test]
    fn quantiles_are_interpolated_within_buckets() {
        let ms = |durations: &[u64], fraction| quantile(durations, fraction).map(|span| span.as_secs_f64() * 1000.0);
        assert_eq!(ms(&[], 0.5), None);
        assert_eq!(ms(&[0, 0, 10], 0.5), Some(3.0), "half way from 1 to 5 ms");
        assert_eq!(ms(&[10, 10], 0.5), Some(0.5));
        let mut slow = vec![0; 20];
        slow[19] = 1;
        assert_eq!(ms(&slow, 0.99), Some(3_600_000.0), "the last bucket has no upper bound");
    }
}
