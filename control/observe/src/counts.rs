//! Sums, quantiles and error rates of traffic counters.

use std::{collections::BTreeMap, time::Duration};

use proto::mesh::{Outcome, Traffic};

/// The z-score from which a difference is significant. It is high because each comparison is repeated many times.
pub const Z: f64 = 3.0;

/// The latency at a quantile from 0 to 1, within 3.2 %. `None` without requests.
pub fn quantile(traffic: &Traffic, fraction: f64) -> Option<Duration> {
    let rank = number(latency_sample_count(traffic)) * fraction;
    let mut below = 0.0;
    let (micros, _) = traffic.latencies.iter().find(|(_, count)| {
        below += number(**count);
        below >= rank
    })?;
    Some(Duration::from_micros(*micros))
}

/// The mean latency, within 3.2 %. `None` without requests.
pub fn mean_latency(traffic: &Traffic) -> Option<Duration> {
    let total =
        traffic.latencies.iter().map(|(micros, count)| micros.saturating_mul(*count)).fold(0, u64::saturating_add);
    total.checked_div(latency_sample_count(traffic)).map(Duration::from_micros)
}

/// The requests in the histogram.
pub fn latency_sample_count(traffic: &Traffic) -> u64 {
    traffic.latencies.values().copied().fold(0, u64::saturating_add)
}

/// The requests that took longer than `limit`. Those in its own bucket do not count.
pub fn slower_than(traffic: &Traffic, limit: Duration) -> u64 {
    let bucket = proto::latency_bucket(u64::try_from(limit.as_micros()).unwrap_or(u64::MAX));
    traffic.latencies.range(bucket + 1..).map(|(_, count)| *count).fold(0, u64::saturating_add)
}

/// All counts together.
pub fn sum<'a>(all: impl Iterator<Item = &'a Traffic>) -> Traffic {
    let mut total = Traffic::default();
    all.for_each(|traffic| total.add(traffic));
    total
}

/// All requests for the backend, with and without a response. Replies of the mesh are not among them.
pub fn requests(traffic: &Traffic) -> u64 {
    let Traffic { succeeded, client_errors, server_errors, no_response, .. } = traffic;
    [*client_errors, *server_errors, *no_response].into_iter().fold(*succeeded, u64::saturating_add)
}

/// The requests without a response, or with a server error.
pub fn failures(traffic: &Traffic) -> u64 {
    traffic.server_errors.saturating_add(traffic.no_response)
}

/// The connections that reached no endpoint, or were reset in place of a response.
pub fn refused_connections(traffic: &Traffic) -> u64 {
    traffic.failed_connections.min(traffic.connections)
}

/// The established connections, if clients have sent data and the server none at all.
pub(crate) fn connections_without_response(traffic: &Traffic) -> u64 {
    let is_silent = traffic.tcp_received_bytes > 0 && traffic.tcp_sent_bytes == 0;
    if is_silent { traffic.connections - refused_connections(traffic) } else { 0 }
}

/// The percentage of requests without a response or with a server error, and of refused connections. `None` without
/// both.
pub fn error_percent(traffic: &Traffic) -> Option<f64> {
    let all = requests(traffic).saturating_add(traffic.connections);
    (all > 0).then(|| 100.0 * number(failures(traffic).saturating_add(refused_connections(traffic))) / number(all))
}

/// Whether any request or connection has completed, or is open.
pub(crate) fn is_used(traffic: &Traffic) -> bool {
    [requests(traffic), traffic.connections, traffic.open_connections, traffic.active_requests] != [0; 4]
}

/// Whether the application has answered a request, or has accepted a connection. Without that, an edge that lacks
/// mutual TLS has carried no plaintext.
pub fn has_answers(traffic: &Traffic) -> bool {
    let unanswered = traffic.outcomes.values().copied().fold(0, u64::saturating_add) - traffic.replies();
    // A connection that began before the time range is not among its `connections`.
    requests(traffic).saturating_add(traffic.connections) > unanswered
        || traffic.tcp_sent_bytes > 0
        || traffic.open_connections > 0
}

/// Removes up to `count` requests that were counted as the backend's 4xx, although a proxy has rejected them. Returns
/// how many it has removed.
pub(crate) fn remove_rejected_requests(traffic: &mut Traffic, count: u64) -> u64 {
    let removed = take_up_to(&mut traffic.client_errors, count);
    let mut left = removed;
    for (statuses, of_rejections) in
        [(&mut traffic.statuses, [403, 401, 429]), (&mut traffic.grpc_statuses, [7, 16, 8])]
    {
        for status in of_rejections {
            left -= take_from(statuses, status, left);
        }
    }
    forget_latencies_without_requests(traffic);
    removed
}

/// As [`remove_rejected_requests`], for requests whose clients have left before a response.
pub(crate) fn remove_abandoned_requests(traffic: &mut Traffic, count: u64) {
    let removed = take_from(&mut traffic.outcomes, Outcome::ClientLeft.key(), count);
    take_up_to(&mut traffic.no_response, removed);
    take_from(&mut traffic.statuses, 0, removed);
    forget_latencies_without_requests(traffic);
}

/// While other requests remain, the histogram does not show which latencies are those of the removed ones.
fn forget_latencies_without_requests(traffic: &mut Traffic) {
    if requests(traffic) == 0 {
        traffic.latencies.clear();
    }
}

/// As [`remove_rejected_requests`], for connections. A caller sees most rejections as resets.
pub(crate) fn remove_rejected_connections(traffic: &mut Traffic, count: u64) -> u64 {
    let removed = take_up_to(&mut traffic.connections, count);
    take_up_to(&mut traffic.closed_connections, removed);
    let failed = take_up_to(&mut traffic.failed_connections, removed);
    let reset = take_from(&mut traffic.outcomes, Outcome::Reset.key(), failed);
    take_from(&mut traffic.outcomes, Outcome::Unknown.key(), failed - reset);
    removed
}

/// Subtracts up to `count` from the counter of `key`, and returns how much that was. It leaves no counter at 0.
pub(crate) fn take_from(counters: &mut BTreeMap<u64, u64>, key: u64, count: u64) -> u64 {
    let taken = counters.get_mut(&key).map_or(0, |counter| take_up_to(counter, count));
    counters.retain(|_, counter| *counter > 0);
    taken
}

fn take_up_to(counter: &mut u64, count: u64) -> u64 {
    let taken = count.min(*counter);
    *counter -= taken;
    taken
}

/// A count as a floating point number, for metrics and statistics.
#[expect(clippy::cast_precision_loss, reason = "metrics are floating point numbers")]
pub fn number(count: u64) -> f64 {
    count as f64
}

/// A count per second. It is 0 if no time has passed.
pub fn rate(count: u64, seconds: f64) -> f64 {
    if seconds > 0.0 { number(count) / seconds } else { 0.0 }
}

/// The percentage that `part` is of `all`, [`rounded`]. It is at most 100, and 0 if both are 0.
pub fn percent(part: u64, all: u64) -> f64 {
    rounded(100.0 * number(part) / number(all.max(part).max(1)))
}

/// Rounds to three decimal places.
pub fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}

/// A share of requests from 0 to 1, with its confidence interval.
#[derive(Clone, Copy)]
pub struct Proportion {
    /// The observed share.
    pub value: f64,
    lower: f64,
    upper: f64,
}

impl Proportion {
    /// A share that is certainly 0.
    pub const ZERO: Self = Self { value: 0.0, lower: 0.0, upper: 0.0 };

    /// Source: the Wilson score interval, which also holds for few requests and for shares near 0.
    pub fn new(part: u64, traffic: &Traffic) -> Self {
        let all = number(requests(traffic).max(part));
        let value = number(part) / all.max(1.0);
        let center = (number(part) + Z * Z / 2.0) / (all + Z * Z);
        let radius = Z * (all * value * (1.0 - value) + Z * Z / 4.0).sqrt() / (all + Z * Z);
        Self { value, lower: center - radius, upper: center + radius }
    }

    /// Whether it significantly exceeds `baseline` by more than `tolerance`. Source: Newcombe's interval for the
    /// difference of two proportions.
    pub fn exceeds(self, baseline: Self, tolerance: f64) -> bool {
        self.value - baseline.value - tolerance > (self.value - self.lower).hypot(baseline.upper - baseline.value)
    }
}

/// Traffic of `parts`: requests, how many of them fail, and their latency in milliseconds.
#[cfg(any(test, feature = "testing"))]
pub fn traffic(parts: &[(u64, u64, u64)]) -> Traffic {
    let mut traffic = Traffic::default();
    for (all, failed, millis) in parts {
        traffic.succeeded += all - failed;
        traffic.server_errors += failed;
        traffic.duration_micros += all * millis * 1000;
        proto::add_latency(&mut traffic.latencies, millis * 1000, *all);
    }
    traffic
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_within_five_percent() {
        assert_eq!(quantile(&Traffic::default(), 0.5), None);
        for (p50, p99) in [(22, 603), (112, 118), (262, 266), (1102, 1108)] {
            let traffic = traffic(&[(980, 0, p50), (20, 0, p99)]);
            for (fraction, truth) in [(0.5, p50), (0.99, p99)] {
                let found = quantile(&traffic, fraction).expect("there are requests").as_secs_f64() * 1000.0;
                assert!((found / number(truth) - 1.0).abs() < 0.05, "{truth} ms is shown as {found}");
            }
        }
    }

    #[test]
    fn neither_a_reply_of_the_mesh_nor_a_failed_attempt_is_an_answer() {
        let mut traffic = Traffic { server_errors: 3, connections: 4, failed_connections: 4, ..Traffic::default() };
        traffic.add_outcome(Outcome::Limited, 25);
        traffic.add_outcome(Outcome::NoEndpoint, 7);
        assert!(!has_answers(&traffic));
        assert!(has_answers(&Traffic { server_errors: 4, ..traffic }), "the application has sent one 500");
    }
}
