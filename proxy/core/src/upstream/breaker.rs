//! Circuit breakers: limits on connections, requests and retries of a cluster. Source: Envoy's
//! `CircuitBreakers.Thresholds`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use xds::{RetryBudget, Thresholds};

/// What a circuit breaker counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BreakerResource {
    Connections,
    Pending,
    Requests,
    Retries,
}

/// The counts of one cluster, over all workers.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreakers {
    active: [AtomicU32; 4],
    /// The recent requests. They are counted only for a retry budget with an interval.
    recent: Mutex<RecentRequests>,
}

/// Estimates the requests of the last interval. The count decays exponentially, which is exact at a steady rate.
#[derive(Debug, Default)]
struct RecentRequests {
    count: f64,
    counted: Option<Instant>,
}

impl RecentRequests {
    fn at(&self, now: Instant, interval: Duration) -> f64 {
        let passed = self.counted.map_or_default(|counted| now.saturating_duration_since(counted));
        self.count * (-passed.div_duration_f64(interval)).exp()
    }
}

/// One unit of a resource. Dropping it releases the unit.
#[derive(Debug)]
pub(crate) struct Permit {
    breakers: Arc<CircuitBreakers>,
    resource: BreakerResource,
}

impl CircuitBreakers {
    /// Acquires one unit, unless `limit` units are taken already.
    pub(crate) fn acquire(self: &Arc<Self>, resource: BreakerResource, limit: u32) -> Option<Permit> {
        let permit = self.acquire_unchecked(resource);
        (self.active(resource) <= limit).then_some(permit)
    }

    /// Acquires one unit, whatever the limit.
    pub(crate) fn acquire_unchecked(self: &Arc<Self>, resource: BreakerResource) -> Permit {
        self.active[resource as usize].fetch_add(1, Relaxed);
        Permit { breakers: self.clone(), resource }
    }

    /// Counts a request for the retry budget. Its retries do not count.
    pub(crate) fn record_request(&self, thresholds: &Thresholds) {
        if let Some(RetryBudget { interval: Some(interval), .. }) = thresholds.retry_budget {
            let mut recent = self.recent.lock();
            let now = Instant::now();
            *recent = RecentRequests { count: recent.at(now, interval) + 1.0, counted: Some(now) };
        }
    }

    /// Acquires one retry, if the limit or the budget allows it.
    pub(crate) fn acquire_retry(self: &Arc<Self>, thresholds: &Thresholds) -> Option<Permit> {
        let Some(budget) = thresholds.retry_budget else {
            return self.acquire(BreakerResource::Retries, thresholds.retries);
        };
        let requests = match budget.interval {
            Some(interval) => self.recent.lock().at(Instant::now(), interval).round(),
            // The active requests include those that wait for a connection.
            None => self.active(BreakerResource::Requests).into(),
        };
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of a count, saturating")]
        let share = (requests * budget.percent / 100.0) as u32;
        self.acquire(BreakerResource::Retries, share.max(budget.min_concurrency))
    }

    fn active(&self, resource: BreakerResource) -> u32 {
        self.active[resource as usize].load(Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.breakers.active[self.resource as usize].fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_budget_allows_a_percentage_of_the_requests() {
        for (interval, active, finished, expected) in
            [(None, 0, 50, 3), (None, 25, 50, 5), (Some(Duration::from_hours(24)), 0, 50, 10)]
        {
            let retry_budget = Some(RetryBudget { percent: 20.0, min_concurrency: 3, interval });
            let thresholds = Thresholds { connections: 1, pending: 1, requests: 1, retries: 1, retry_budget };
            let breakers = Arc::new(CircuitBreakers::default());
            (0..finished).for_each(|_| breakers.record_request(&thresholds));
            let _active: Vec<_> = (0..active).map(|_| breakers.acquire_unchecked(BreakerResource::Requests)).collect();
            let retries: Vec<_> = std::iter::from_fn(|| breakers.acquire_retry(&thresholds)).collect();
            assert_eq!(retries.len(), expected, "{interval:?}, {active} active");
        }
    }

    #[test]
    fn a_limit_holds_and_dropped_permits_are_released() {
        let breakers = Arc::new(CircuitBreakers::default());
        let first = breakers.acquire(BreakerResource::Requests, 1).expect("free");
        assert!(breakers.acquire(BreakerResource::Requests, 1).is_none());
        assert!(breakers.acquire(BreakerResource::Retries, 1).is_some());
        drop(first);
        assert_eq!(breakers.active(BreakerResource::Requests), 0);
        assert!(breakers.acquire(BreakerResource::Requests, 1).is_some());
        assert!(breakers.acquire(BreakerResource::Requests, 0).is_none());
    }
}
