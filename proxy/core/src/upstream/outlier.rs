//! Outlier detection: passive health checking of endpoints. Source: Envoy's `OutlierDetection`.
//!
//! - An endpoint is ejected for some time after consecutive errors, or for its failure percentage in an interval, if
//!   the cluster's settings say so.
//! - An endpoint that cannot be reached is deprioritized for some time. This needs no settings.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use http::StatusCode;
use types::millis;
use xds::OutlierDetection;

/// The failures and ejections of one endpoint. Times are milliseconds since `epoch`.
#[derive(Debug)]
pub(crate) struct OutlierState {
    epoch: Instant,
    failures_5xx: AtomicU32,
    failures_gateway: AtomicU32,
    failures_local: AtomicU32,
    /// When the endpoint was added or last swept. The next two fields count from then on, if a failure percentage is
    /// configured.
    swept_at: AtomicU64,
    interval_requests: AtomicU32,
    interval_failures: AtomicU32,
    /// The endpoint's failures in the last interval, if they have reached the failure percentage.
    failures_swept: AtomicU32,
    ejections: AtomicU32,
    /// The errors for which it was ejected last.
    ejected_after: AtomicU32,
    /// When the endpoint's last ejection ends. 0 if it was never ejected.
    ejected_until: AtomicU64,
    /// Until when the endpoint is deprioritized as unreachable. 0 if the last attempt has reached it.
    unreachable_until: AtomicU64,
}

/// How long an endpoint is deprioritized after it has refused a connection. The time is short, because its process may
/// be restarting.
pub(crate) const REFUSED_BACKOFF: Duration = Duration::from_secs(1);
/// A host that does not respond stays in the mesh for this time at least, until its registration expires.
pub(crate) const TIMEOUT_BACKOFF: Duration = Duration::from_secs(10);

/// A failure percentage counts only for an endpoint with this many requests in the interval. Source: Envoy's default
/// `failure_percentage_request_volume`.
const REQUEST_VOLUME_MIN: u32 = 50;
/// A failure percentage counts only if this many endpoints have that volume. Source: Envoy's default
/// `failure_percentage_minimum_hosts`.
const HOSTS_MIN: usize = 5;

/// The result of a request, as outlier detection sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestResult {
    Success,
    /// Status 502, 503 or 504.
    GatewayError,
    /// Any other status that counts as an error.
    ServerError,
    /// A failed connection, a reset or a timeout.
    NoResponse,
}

impl RequestResult {
    /// `errors`: the statuses that count as errors, instead of 500 to 599.
    pub(super) fn of_response(head: &message::ResponseHead, errors: Option<&[StatusCode]>) -> Self {
        let by_status = if matches!(head.status.as_u16(), 502..=504) { Self::GatewayError } else { Self::ServerError };
        match (errors, head.headers.get(message::known::GRPC_STATUS)) {
            (Some(errors), _) if errors.contains(&head.status) => by_status,
            // Status 508 is no error of the endpoint, because a client can provoke it by `x-meshstore-hops`.
            (None, _) if head.status == StatusCode::LOOP_DETECTED => Self::Success,
            (None, _) if head.status.is_server_error() => by_status,
            // DEADLINE_EXCEEDED, UNAVAILABLE
            (None, Some(b"4" | b"14")) => Self::GatewayError,
            // UNKNOWN, UNIMPLEMENTED, INTERNAL, DATA_LOSS
            (None, Some(b"2" | b"12" | b"13" | b"15")) => Self::ServerError,
            _ => Self::Success,
        }
    }
}

impl OutlierState {
    pub(crate) fn new(epoch: Instant) -> Self {
        Self {
            epoch,
            failures_5xx: AtomicU32::new(0),
            failures_gateway: AtomicU32::new(0),
            failures_local: AtomicU32::new(0),
            swept_at: AtomicU64::new(millis(Instant::now().saturating_duration_since(epoch))),
            interval_requests: AtomicU32::new(0),
            interval_failures: AtomicU32::new(0),
            failures_swept: AtomicU32::new(0),
            ejections: AtomicU32::new(0),
            ejected_after: AtomicU32::new(0),
            ejected_until: AtomicU64::new(0),
            unreachable_until: AtomicU64::new(0),
        }
    }

    /// Whether the endpoint is ejected at the moment.
    pub(crate) fn is_ejected(&self, now: Instant) -> bool {
        let deadline = self.ejected_until.load(Relaxed);
        deadline != 0 && deadline > self.millis(now)
    }

    /// When its ejection expires, if it is ejected.
    pub(super) fn ejected_until(&self, now: Instant) -> Option<Instant> {
        self.is_ejected(now).then(|| self.epoch + Duration::from_millis(self.ejected_until.load(Relaxed)))
    }

    /// Resets its ejection count, because the outlier detection settings have changed.
    pub(super) fn uneject(&self) {
        self.ejected_until.store(0, Relaxed);
        self.ejections.store(0, Relaxed);
    }

    /// Whether the endpoint could not be reached a short time ago.
    pub(crate) fn is_unreachable(&self, now: Instant) -> bool {
        let deadline = self.unreachable_until.load(Relaxed);
        deadline != 0 && deadline > self.millis(now)
    }

    /// Why the endpoint is unhealthy at the moment, if it is.
    pub(crate) fn reason(&self, now: Instant) -> Option<String> {
        if self.is_ejected(now) {
            return Some(format!("ejected after {} errors", self.ejected_after.load(Relaxed)));
        }
        self.is_unreachable(now).then(|| "cannot be reached".to_owned())
    }

    /// Prefers other endpoints for this time.
    pub(crate) fn mark_unreachable(&self, time: Duration) {
        let deadline = self.millis(Instant::now()).saturating_add(millis(time));
        self.unreachable_until.fetch_max(deadline, Relaxed);
    }

    /// The endpoint has responded.
    pub(crate) fn mark_reachable(&self) {
        // Usually it is 0 already. Not writing it then keeps the cache line shared between cores.
        if self.unreachable_until.load(Relaxed) != 0 {
            self.unreachable_until.store(0, Relaxed);
        }
    }

    /// Records a result. Returns true if the endpoint has failed often enough to be ejected.
    pub(crate) fn record_result(&self, outlier: &OutlierDetection, result: RequestResult) -> bool {
        // Requests that were in flight at the ejection must not make it longer.
        if result != RequestResult::Success && self.is_ejected(Instant::now()) {
            return false;
        }
        let over = |failed: bool, count: &AtomicU32, limit: Option<u32>| match (failed, limit) {
            (true, Some(limit)) => count.fetch_add(1, Relaxed).saturating_add(1) >= limit,
            (true, None) => false,
            (false, _) => {
                // Usually the count is 0 already. Not writing it then keeps the cache line shared between cores.
                if count.load(Relaxed) != 0 {
                    count.store(0, Relaxed);
                }
                false
            }
        };
        let is_local = outlier.splits_local_origin && result == RequestResult::NoResponse;
        let by_local = over(is_local, &self.failures_local, outlier.consecutive_local);
        if is_local {
            return by_local;
        }
        if outlier.failure_percentage.is_some() {
            self.interval_requests.fetch_add(1, Relaxed);
            self.interval_failures.fetch_add((result != RequestResult::Success).into(), Relaxed);
        }
        let gateway = matches!(result, RequestResult::GatewayError | RequestResult::NoResponse);
        let by_5xx = over(result != RequestResult::Success, &self.failures_5xx, outlier.consecutive_5xx);
        over(gateway, &self.failures_gateway, outlier.consecutive_gateway) || by_5xx
    }

    /// Whether its cluster needs a [`sweep`]. Requests ask this, so that an idle cluster needs no timer.
    pub(super) fn is_sweep_due(&self, outlier: &OutlierDetection, now: Instant) -> bool {
        self.millis(now).saturating_sub(self.swept_at.load(Relaxed)) >= millis(outlier.interval)
    }

    /// Starts a new interval. Returns whether the last one has reached the failure percentage, or `None` if it has had
    /// too few requests.
    fn end_interval(&self, outlier: &OutlierDetection, now: Instant) -> Option<bool> {
        let now = self.millis(now);
        let elapsed = now.saturating_sub(self.swept_at.swap(now, Relaxed));
        let requests = self.interval_requests.swap(0, Relaxed);
        let failures = self.interval_failures.swap(0, Relaxed);
        // After an idle time, the ejection that a timely sweep would have started has already expired.
        let is_recent = elapsed < millis(outlier.interval.saturating_add(outlier.base_ejection));
        let has_volume = is_recent && requests >= REQUEST_VOLUME_MIN;
        let is_over = u64::from(failures) * 100 >= u64::from(outlier.failure_percentage?) * u64::from(requests);
        self.failures_swept.store(if has_volume && is_over { failures } else { 0 }, Relaxed);
        has_volume.then_some(is_over)
    }

    /// Ejects the endpoint for the base ejection time multiplied by its ejections so far. Each interval without an
    /// ejection reduces that number by one. Source: Envoy's ejection algorithm.
    pub(crate) fn eject(&self, outlier: &OutlierDetection, now: Instant) {
        let now = self.millis(now);
        let since = now.saturating_sub(self.ejected_until.load(Relaxed));
        let interval = millis(outlier.interval).max(1);
        let decrement = u32::try_from(since / interval).unwrap_or(u32::MAX);
        let count = self.ejections.load(Relaxed).saturating_sub(decrement) + 1;
        let time = outlier.base_ejection.saturating_mul(count).min(outlier.max_ejection);
        self.ejections.store(count, Relaxed);
        let counts = [&self.failures_5xx, &self.failures_gateway, &self.failures_local, &self.failures_swept];
        let errors = counts.iter().map(|count| count.swap(0, Relaxed)).max().unwrap_or(0);
        self.ejected_after.store(errors, Relaxed);
        self.ejected_until.store(now.saturating_add(millis(time)).max(1), Relaxed);
    }

    fn millis(&self, now: Instant) -> u64 {
        millis(now.saturating_duration_since(self.epoch))
    }
}

/// Starts a new interval for all `endpoints` of a cluster. Returns those that have reached the failure percentage in
/// the last one, and are not ejected yet.
pub(super) fn sweep<'a, E>(
    outlier: &OutlierDetection,
    endpoints: impl Iterator<Item = (E, &'a OutlierState)>,
    now: Instant,
) -> Vec<E> {
    let with_volume = endpoints.filter_map(|(endpoint, state)| {
        let is_over = state.end_interval(outlier, now)?;
        (!state.is_ejected(now)).then_some((endpoint, is_over))
    });
    let with_volume: Vec<_> = with_volume.collect();
    if with_volume.len() < HOSTS_MIN {
        return Vec::new();
    }
    with_volume.into_iter().filter_map(|(endpoint, is_over)| is_over.then_some(endpoint)).collect()
}

/// Whether another of `total` endpoints may be ejected while `ejected` already are. Source: Envoy's
/// `max_ejection_percent`.
pub(crate) fn may_eject(outlier: &OutlierDetection, ejected: usize, total: usize) -> bool {
    let within = (ejected + 1) * 100 <= usize::try_from(outlier.max_ejection_percent).unwrap_or(100) * total;
    within || (outlier.always_eject_one && ejected == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outlier() -> OutlierDetection {
        OutlierDetection {
            consecutive_5xx: Some(3),
            consecutive_gateway: Some(2),
            splits_local_origin: false,
            consecutive_local: Some(2),
            failure_percentage: None,
            interval: Duration::from_secs(10),
            base_ejection: Duration::from_secs(30),
            max_ejection: Duration::from_mins(5),
            max_ejection_percent: 50,
            always_eject_one: false,
        }
    }

    #[test]
    fn only_consecutive_failures_count() {
        let health = OutlierState::new(Instant::now());
        let outlier = outlier();
        let status = |code| {
            RequestResult::of_response(
                &http::Response::builder().status::<u16>(code).body(()).unwrap().into_parts().0.into(),
                None,
            )
        };
        let results = [(500, false), (200, false), (500, false), (500, false), (500, true)];
        for (code, over) in results {
            assert_eq!(health.record_result(&outlier, status(code)), over, "{code}");
        }
        health.eject(&outlier, Instant::now());
        assert_eq!(health.reason(Instant::now()).as_deref(), Some("ejected after 3 errors"));
        assert!(
            (0..5).all(|_| !health.record_result(&outlier, status(503))),
            "failures during an ejection do not count"
        );
        health.uneject();
        assert!(!health.record_result(&outlier, RequestResult::NoResponse));
        assert!(health.record_result(&outlier, status(503)));
    }

    #[test]
    fn local_origin_failures_can_be_counted_separately() {
        use RequestResult::{NoResponse, ServerError};
        let health = OutlierState::new(Instant::now());
        let outlier = OutlierDetection { splits_local_origin: true, ..outlier() };
        let over = [ServerError, NoResponse, ServerError, NoResponse, NoResponse]
            .map(|result| health.record_result(&outlier, result));
        assert_eq!(over, [false, false, false, false, true]);
    }

    #[test]
    fn a_sweep_finds_the_endpoints_at_the_failure_percentage() {
        let outlier = OutlierDetection { failure_percentage: Some(50), ..outlier() };
        // With an epoch in the future, each first interval starts exactly at the epoch.
        let start = Instant::now() + Duration::from_hours(1);
        let at = |seconds| start + Duration::from_secs(seconds);
        for (case, hosts, requests, seconds, expected) in [
            ("enough of all", 5, 50, 10, &[0][..]),
            ("too few endpoints", 4, 50, 10, &[]),
            ("too few requests", 5, 48, 10, &[]),
            ("an old interval", 5, 50, 40, &[]),
        ] {
            let states: Vec<_> = (0..hosts).map(|_| OutlierState::new(start)).collect();
            // The first endpoint fails every second request, the next one every third, and so on.
            for (period, state) in (2..).zip(&states) {
                for request in 0..requests {
                    let fails = request % period == 0;
                    let result = if fails { RequestResult::ServerError } else { RequestResult::Success };
                    assert!(!state.record_result(&outlier, result), "no errors are consecutive");
                }
            }
            assert!(!states[0].is_sweep_due(&outlier, at(9)) && states[0].is_sweep_due(&outlier, at(10)));
            assert_eq!(sweep(&outlier, states.iter().enumerate(), at(seconds)), expected, "{case}");
            assert!(!states[1].is_sweep_due(&outlier, at(seconds + 9)));
            for index in expected {
                states[*index].eject(&outlier, at(seconds));
                assert_eq!(states[*index].reason(at(seconds)).as_deref(), Some("ejected after 25 errors"));
            }
        }
    }

    #[test]
    fn ejections_get_longer_and_shorter_again() {
        let start = Instant::now();
        let outlier = outlier();
        let health = OutlierState::new(start);
        let at = |seconds| start + Duration::from_secs(seconds);
        health.eject(&outlier, at(1));
        assert!(health.is_ejected(at(30)) && !health.is_ejected(at(31)));
        health.eject(&outlier, at(31));
        assert!(health.is_ejected(at(90)) && !health.is_ejected(at(91)));
        health.eject(&outlier, at(91 + 25));
        assert!(!health.is_ejected(at(91 + 25 + 30)));
    }

    #[test]
    fn an_endpoint_is_unreachable_until_it_responds() {
        let health = OutlierState::new(Instant::now());
        health.mark_unreachable(TIMEOUT_BACKOFF);
        health.mark_unreachable(REFUSED_BACKOFF);
        let later = Instant::now() + REFUSED_BACKOFF * 2;
        assert!(health.is_unreachable(later) && !health.is_unreachable(later + TIMEOUT_BACKOFF));
        health.mark_reachable();
        assert!(!health.is_unreachable(later));
    }

    #[test]
    fn ejections_are_bounded_by_max_ejection_percent() {
        let mut outlier = outlier();
        assert!(may_eject(&outlier, 0, 2) && !may_eject(&outlier, 1, 2) && !may_eject(&outlier, 0, 1));
        outlier.always_eject_one = true;
        assert!(may_eject(&outlier, 0, 1) && !may_eject(&outlier, 1, 3));
    }
}
