//! Rates, error ratios and health, computed from counters.
//!
//! The thresholds are Kiali's: <https://kiali.io/docs/configuration/health/>

use std::time::Duration;

use proto::mesh::Traffic;

use super::types::{Health, TrafficStats};
use crate::counts::{error_percent, quantile, requests};

/// Percent of failed requests from which a service is degraded, and above which it is failing.
const ERRORS: [f64; 2] = [1.0, 10.0];
/// The same for 4xx responses.
const CLIENT_ERRORS: [f64; 2] = [10.0, 20.0];

impl TrafficStats {
    /// `seconds`: the length of the time range.
    #[expect(clippy::cast_precision_loss, reason = "rates and percentages for display")]
    pub(crate) fn new(traffic: &Traffic, seconds: f64) -> Self {
        let seconds = if seconds > 0.0 { seconds } else { 1.0 };
        let all = requests(traffic);
        let rate = |count: u64| rounded(count as f64 / seconds);
        let percent = |count: u64| rounded(100.0 * count as f64 / all.max(1) as f64);
        let milliseconds = |fraction| quantile(&traffic.durations, fraction).map(milliseconds);
        Self {
            requests_per_second: rate(all),
            error_percent: error_percent(traffic).map_or(0.0, rounded),
            client_error_percent: percent(traffic.client_errors),
            p50_ms: milliseconds(0.5),
            p99_ms: milliseconds(0.99),
            connections_per_second: rate(traffic.connections),
            request_bytes_per_second: rate(traffic.request_bytes),
            response_bytes_per_second: rate(traffic.response_bytes),
        }
    }
}

/// Rounds to three decimal places.
fn rounded(number: f64) -> f64 {
    (number * 1000.0).round() / 1000.0
}

pub(crate) fn milliseconds(span: Duration) -> f64 {
    rounded(span.as_secs_f64() * 1000.0)
}

/// Health, with the reason if it is degraded or worse.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HealthStatus {
    pub(crate) health: Health,
    pub(crate) reason: Option<String>,
}

impl HealthStatus {
    pub(crate) fn new(health: Health, reason: impl Into<String>) -> Self {
        Self { health, reason: Some(reason.into()) }
    }

    /// The health that the requests of a time range show.
    pub(crate) fn of(traffic: &Traffic) -> Self {
        let stats = TrafficStats::new(traffic, 1.0);
        let mostly_no_response = traffic.no_response * 2 > traffic.server_errors + traffic.no_response;
        let failed = if mostly_no_response { "get no response" } else { "fail" };
        let checks = [
            (stats.error_percent, ERRORS, failed),
            (stats.client_error_percent, CLIENT_ERRORS, "fail with a 4xx status"),
        ];
        let statuses = checks.map(|(percent, [degraded, failing], what)| {
            let text = || format!("{} of the requests {what}", format_percent(percent));
            match percent {
                _ if percent > failing => Self::new(Health::Failing, text()),
                _ if percent >= degraded => Self::new(Health::Degraded, text()),
                _ => Self::healthy(requests(traffic) + traffic.connections > 0),
            }
        });
        let [errors, client_errors] = statuses;
        errors.or_worse(client_errors)
    }

    fn healthy(is_used: bool) -> Self {
        Self { health: if is_used { Health::Healthy } else { Health::Idle }, reason: None }
    }

    /// The worse of both.
    #[must_use]
    pub(crate) fn or_worse(self, other: Self) -> Self {
        if other.health > self.health { other } else { self }
    }
}

/// Formats `12 %`.
fn format_percent(percent: f64) -> String {
    if percent < 10.0 { format!("{percent:.1} %") } else { format!("{percent:.0} %") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_error_rate_decides() {
        let health_status = |succeeded, client_errors, server_errors, no_response| {
            let HealthStatus { health, reason } = HealthStatus::of(&Traffic {
                succeeded,
                client_errors,
                server_errors,
                no_response,
                ..Traffic::default()
            });
            (health, reason.unwrap_or_default())
        };
        let client_error_reason = "15 % of the requests fail with a 4xx status";
        for (counts, health, reason) in [
            ([0, 0, 0, 0], Health::Idle, ""),
            ([1000, 5, 5, 0], Health::Healthy, ""),
            ([95, 0, 5, 0], Health::Degraded, "5.0 % of the requests fail"),
            ([85, 15, 0, 0], Health::Degraded, client_error_reason),
            ([80, 15, 5, 0], Health::Degraded, "5.0 % of the requests fail"),
            ([70, 30, 0, 0], Health::Failing, "30 % of the requests fail with a 4xx status"),
            ([50, 0, 10, 40], Health::Failing, "50 % of the requests get no response"),
        ] {
            assert_eq!(
                health_status(counts[0], counts[1], counts[2], counts[3]),
                (health, reason.to_owned()),
                "{counts:?}"
            );
        }
    }
}
