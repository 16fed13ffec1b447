//! The SLI: counts good requests and total requests.

use std::{collections::BTreeMap, time::Duration};

use proto::mesh::{ObserveRequest, Traffic, TrafficResponse};
use resources::kinds::objective::{Sli, SloSettings};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::{
    Observer,
    counts::{number, requests, slower_than},
    edges,
};

/// The good requests and all requests of a time range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SliCounts {
    pub(super) good: u64,
    pub(super) all: u64,
}

impl SliCounts {
    pub(super) fn add(&mut self, more: Self) {
        self.good = self.good.saturating_add(more.good);
        self.all = self.all.saturating_add(more.all);
    }

    pub(super) fn bad(self) -> u64 {
        self.all.saturating_sub(self.good)
    }

    /// The share of bad requests, from 0 to 1; 0 without requests.
    pub(super) fn error_rate(self) -> f64 {
        number(self.bad()) / number(self.all.max(1))
    }
}

/// Queries all members for the reports about the SLO's service in the `seconds` before `until`, which is 0 for now.
/// Logs a failure.
pub(super) async fn query(
    observe: &Observer,
    settings: &SloSettings,
    until: u64,
    seconds: u64,
) -> Option<TrafficResponse> {
    let request = ObserveRequest {
        service: settings.host.clone(),
        until: until.cast_signed(),
        seconds: u32::try_from(seconds).unwrap_or(u32::MAX),
        step_seconds: 60,
        ..ObserveRequest::default()
    };
    let reports = observe.all_reports(request).await;
    reports.inspect_err(|status| warn!(error = status.message(), "cannot count the requests of an SLO")).ok()
}

/// The requests to a service in each `span` of seconds, by Unix time divided by `span`.
pub(super) fn by_time(reports: TrafficResponse, settings: &SloSettings, span: u64) -> BTreeMap<u64, SliCounts> {
    let edges = edges::deduplicate(reports.edges, &reports.reporting.into_iter().collect());
    let calls = edges
        .iter()
        .filter(|edge| edge.destination.as_ref().is_some_and(|destination| destination.service == settings.host));
    let mut sums = BTreeMap::<_, SliCounts>::new();
    for step in calls.flat_map(|edge| &edge.steps) {
        let time = u64::try_from(step.start).unwrap_or(0) / span;
        if let Some(traffic) = &step.traffic {
            sums.entry(time).or_default().add(counts(traffic, settings.sli));
        }
    }
    sums
}

fn counts(traffic: &Traffic, sli: Sli) -> SliCounts {
    let all = requests(traffic);
    let good = match sli {
        Sli::Availability => traffic.succeeded + traffic.client_errors,
        Sli::Latency(limit) => all.saturating_sub(slower_than(traffic, limit).max(traffic.no_response)),
    };
    SliCounts { good, all }
}

/// Describes an SLO, for example `99.9 % of requests succeed in 30 days`.
pub(super) fn text(settings: &SloSettings) -> String {
    let percent = (settings.target * 1e6).round() / 1e4;
    let good = match settings.sli {
        Sli::Availability => "succeed".to_owned(),
        Sli::Latency(limit) => format!("complete within {limit:?}"),
    };
    format!("{percent} % of requests {good} in {}", window_text(settings.window))
}

/// Formats the window of an SLO, for example `30 days` or `12 hours`.
fn window_text(span: Duration) -> String {
    let hours = span.as_secs() / 3600;
    match (hours, hours.is_multiple_of(24)) {
        (0, _) => format!("{} minutes", span.as_secs() / 60),
        (1, _) => "an hour".to_owned(),
        (24, _) => "a day".to_owned(),
        (_, true) => format!("{} days", hours / 24),
        (_, false) => format!("{hours} hours"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proto::mesh::{Edge, Step, TrafficPeer};

    use super::*;

    fn objective(sli: Sli) -> SloSettings {
        let window = Duration::from_hours(720);
        SloSettings { host: "orders".into(), sli, target: 0.999, window }
    }

    #[test]
    fn an_slo_is_described_by_a_sentence() {
        assert_eq!(text(&objective(Sli::Availability)), "99.9 % of requests succeed in 30 days");
        let latency = objective(Sli::Latency(Duration::from_millis(300)));
        assert_eq!(text(&latency), "99.9 % of requests complete within 300ms in 30 days");
    }

    #[test]
    fn good_requests_are_counted_by_sli() {
        let traffic = Traffic {
            succeeded: 5,
            client_errors: 1,
            server_errors: 2,
            no_response: 2,
            latencies: crate::counts::traffic(&[(4, 0, 1), (3, 0, 3), (3, 0, 5)]).latencies,
            ..Default::default()
        };
        assert_eq!(counts(&traffic, Sli::Availability), SliCounts { good: 6, all: 10 });
        let latency = |ms| counts(&traffic, Sli::Latency(Duration::from_millis(ms))).good;
        assert_eq!([latency(1), latency(3), latency(5)], [4, 7, 8], "two got no response");
    }

    #[test]
    fn only_calls_of_the_service_count() {
        let edge = |service: &str, start| {
            let traffic = Some(Traffic { succeeded: 1, ..Traffic::default() });
            let destination = Some(TrafficPeer { service: service.into(), ..TrafficPeer::default() });
            Edge { destination, steps: vec![Step { start, traffic }], ..Edge::default() }
        };
        let edges = vec![edge("orders", 60), edge("orders", 115), edge("orders", 120), edge("ratings", 60)];
        let minutes = by_time(TrafficResponse { edges, ..Default::default() }, &objective(Sli::Availability), 60);
        let expected = [(1, SliCounts { good: 2, all: 2 }), (2, SliCounts { good: 1, all: 1 })];
        assert_eq!(minutes, expected.into());
    }
}
