//! Traffic over time, for charts.

use std::time::Duration;

use proto::mesh::{ObserveRequest, Traffic, TrafficResponse};

use super::{health::milliseconds, types::Series};
use crate::{
    aggregate::range,
    counts::{merge, quantile},
    report::unix_time,
};

/// Maximum number of points of a chart.
const POINTS: u32 = 180;

/// The time axis of a chart: `count` steps of `length` seconds, as in a Prometheus range query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Steps {
    start: u64,
    length: u64,
    count: usize,
}

/// Sets the request's step for a chart. The current step is omitted, because its counts are incomplete.
pub(super) fn steps(request: ObserveRequest) -> (ObserveRequest, Steps) {
    let now = unix_time();
    let request = ObserveRequest { step_seconds: request.seconds.div_ceil(POINTS).max(1), ..request };
    let range = range(&request, now);
    let start = range.from.next_multiple_of(range.step);
    // Proxies report once a second.
    let end = range.until.min(now.saturating_sub(Duration::from_secs(1))).as_secs();
    let count = usize::try_from(end.saturating_sub(start) / range.step).unwrap_or_default();
    let step_seconds = u32::try_from(range.step).unwrap_or(u32::MAX);
    (ObserveRequest { step_seconds, ..request }, Steps { start, length: range.step, count })
}

/// The requests that a service received.
pub(super) fn series(traffic: &TrafficResponse, host: &str, steps: Steps) -> Series {
    let Steps { start, length, count } = steps;
    let mut sums = vec![Traffic::default(); count];
    let is_callee = |traffic_peer: &proto::mesh::TrafficPeer| traffic_peer.service == host;
    let received = traffic.edges.iter().filter(|edge| edge.destination.as_ref().is_some_and(is_callee));
    for step in received.flat_map(|edge| &edge.steps) {
        let index = u64::try_from(step.start).ok().and_then(|at| at.checked_sub(start)).map(|after| after / length);
        let sum = index.and_then(|index| sums.get_mut(usize::try_from(index).ok()?));
        if let (Some(sum), Some(traffic)) = (sum, &step.traffic) {
            merge(sum, traffic);
        }
    }
    let counts = |count: fn(&Traffic) -> u64| sums.iter().map(count).collect();
    let quantiles = |fraction| sums.iter().map(|sum| quantile(&sum.durations, fraction).map(milliseconds)).collect();
    Series {
        start,
        step_seconds: length,
        succeeded: counts(|sum| sum.succeeded),
        client_errors: counts(|sum| sum.client_errors),
        server_errors: counts(|sum| sum.server_errors),
        no_response: counts(|sum| sum.no_response),
        p50_ms: quantiles(0.5),
        p99_ms: quantiles(0.99),
    }
}

#[cfg(test)]
mod tests {
    use proto::mesh::{Edge, Step, TrafficPeer};

    use super::*;

    #[test]
    fn steps_without_traffic_are_zero() {
        let step = |start, succeeded| {
            let traffic = Some(Traffic { succeeded, durations: vec![0, 0, succeeded], ..Traffic::default() });
            Step { start, traffic }
        };
        let edge = |service: &str, steps| Edge {
            destination: Some(TrafficPeer { service: service.to_owned(), ..TrafficPeer::default() }),
            steps,
            ..Edge::default()
        };
        let edges = vec![
            edge("orders", vec![step(95, 9), step(100, 1), step(110, 2), step(115, 9)]),
            edge("orders", vec![step(110, 3)]),
            edge("other", vec![step(105, 9)]),
        ];
        let traffic = TrafficResponse { edges, ..TrafficResponse::default() };
        let found = series(&traffic, "orders", Steps { start: 100, length: 5, count: 3 });
        assert_eq!(found.succeeded, [1, 0, 5]);
        assert_eq!(found.p50_ms, [Some(3.0), None, Some(3.0)]);
    }

    #[test]
    fn a_chart_has_a_bounded_number_of_points() {
        for (seconds, length, at_least) in [(60, 5, 10), (900, 5, 178), (3600, 60, 58), (21600, 120, 178)] {
            let (_, steps) = steps(ObserveRequest { seconds, ..ObserveRequest::default() });
            assert_eq!(steps.length, length, "{seconds}");
            assert!((at_least..=180).contains(&steps.count), "{seconds}: {steps:?}");
        }
    }
}
