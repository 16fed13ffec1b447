//! Parses the circuit breakers and the outlier detection of a cluster.

use std::{mem, time::Duration};

use filters::protobuf::{XdsError, flag, number, optional_duration, reject_unread_fields};
use proto::{
    envoy::config::cluster::v3::{
        CircuitBreakers, OutlierDetection as WireOutlierDetection,
        circuit_breakers::{Thresholds as WireThresholds, thresholds::RetryBudget as WireBudget},
    },
    google::protobuf::UInt32Value,
};

/// Envoy's default limits of circuit breakers.
const CONNECTIONS_MAX: u32 = 1_024;
const RETRIES_MAX: u32 = 3;

/// Circuit breakers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Thresholds {
    /// Open connections.
    pub connections: u32,
    /// Requests that wait for a connection.
    pub pending: u32,
    /// Requests in flight.
    pub requests: u32,
    /// Retries in flight.
    pub retries: u32,
    /// A retry budget, which replaces the fixed limit `retries`.
    pub retry_budget: Option<RetryBudget>,
}

/// Limits the retries in flight to a percentage of the requests.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RetryBudget {
    /// The percentage, from 0 to 100.
    pub percent: f64,
    /// This many concurrent retries are always allowed.
    pub min_concurrency: u32,
    /// The requests that began within this time count. `None`: those in flight.
    pub interval: Option<Duration>,
}

/// Outlier detection: when a failing endpoint is ejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutlierDetection {
    /// Consecutive 5xx responses that eject an endpoint.
    pub consecutive_5xx: Option<u32>,
    /// Consecutive responses with status 502, 503 or 504 that eject an endpoint.
    pub consecutive_gateway: Option<u32>,
    /// Requests without a response count for `consecutive_local`, and not as gateway errors.
    pub splits_local_origin: bool,
    /// Consecutive local-origin failures that eject an endpoint.
    pub consecutive_local: Option<u32>,
    /// The percentage of failed requests in one interval that ejects an endpoint.
    pub failure_percentage: Option<u32>,
    /// Time between two ejection sweeps.
    pub interval: Duration,
    /// The base ejection time.
    pub base_ejection: Duration,
    /// The maximum ejection time.
    pub max_ejection: Duration,
    /// The maximum percentage of the endpoints that is ejected.
    pub max_ejection_percent: u32,
    /// Whether one endpoint may be ejected regardless of `max_ejection_percent`.
    pub always_eject_one: bool,
}

pub(super) fn thresholds(wire: Option<CircuitBreakers>) -> Result<Thresholds, XdsError> {
    let mut breakers = wire.unwrap_or_default();
    let mut wire = match breakers.thresholds.len() {
        0 => WireThresholds::default(),
        1 => breakers.thresholds.remove(0),
        _ => return Err(XdsError::Unsupported("circuit breaker thresholds for more than one priority".to_owned())),
    };
    reject_unread_fields(&breakers)?;
    let thresholds = Thresholds {
        connections: number(wire.max_connections.take()).unwrap_or(CONNECTIONS_MAX),
        pending: number(wire.max_pending_requests.take()).unwrap_or(CONNECTIONS_MAX),
        requests: number(wire.max_requests.take()).unwrap_or(CONNECTIONS_MAX),
        retries: number(wire.max_retries.take()).unwrap_or(RETRIES_MAX),
        retry_budget: wire.retry_budget.take().map(retry_budget).transpose()?,
    };
    wire.track_remaining = false;
    reject_unread_fields(&wire)?;
    Ok(thresholds)
}

fn retry_budget(wire: WireBudget) -> Result<RetryBudget, XdsError> {
    Ok(RetryBudget {
        percent: wire.budget_percent.map_or(20.0, |percent| percent.value),
        min_concurrency: number(wire.min_retry_concurrency).unwrap_or(3),
        interval: optional_duration("budget_interval", wire.budget_interval)?,
    })
}

pub(super) fn outlier(mut wire: WireOutlierDetection) -> Result<OutlierDetection, XdsError> {
    let detector = |count, enforcing, by_default| match number(enforcing).unwrap_or(by_default) {
        0 => Ok(None),
        100 => Ok(Some(number(count).unwrap_or(5)).filter(|count| *count > 0)),
        _ => Err(XdsError::Unsupported("an enforcing percentage of outlier detection other than 0 and 100".to_owned())),
    };
    // The proxy lacks success rate ejection, and does not uneject after a health check. So these fields are accepted
    // only if they turn those features off.
    wire.enforcing_success_rate.take_if(|percent| percent.value == 0);
    wire.enforcing_local_origin_success_rate.take_if(|percent| percent.value == 0);
    wire.successful_active_health_check_uneject_host.take_if(|is_on| !is_on.value);
    let seconds = |wire: Option<_>, field, default| {
        optional_duration(field, wire).map(|given| given.unwrap_or(Duration::from_secs(default)))
    };
    let base_ejection = seconds(wire.base_ejection_time.take(), "base_ejection_time", 30)?;
    let outlier = OutlierDetection {
        consecutive_5xx: detector(wire.consecutive_5xx.take(), wire.enforcing_consecutive_5xx.take(), 100)?,
        consecutive_gateway: detector(
            wire.consecutive_gateway_failure.take(),
            wire.enforcing_consecutive_gateway_failure.take(),
            0,
        )?,
        splits_local_origin: mem::take(&mut wire.split_external_local_origin_errors),
        consecutive_local: detector(
            wire.consecutive_local_origin_failure.take(),
            wire.enforcing_consecutive_local_origin_failure.take(),
            100,
        )?,
        failure_percentage: detector(
            wire.failure_percentage_threshold.take().or(Some(UInt32Value { value: 85 })),
            wire.enforcing_failure_percentage.take(),
            0,
        )?,
        interval: seconds(wire.interval.take(), "interval", 10)?,
        base_ejection,
        max_ejection: seconds(wire.max_ejection_time.take(), "max_ejection_time", 300)?.max(base_ejection),
        max_ejection_percent: number(wire.max_ejection_percent.take()).unwrap_or(10),
        always_eject_one: flag(wire.always_eject_one_host.take()),
    };
    reject_unread_fields(&wire)?;
    Ok(outlier)
}
