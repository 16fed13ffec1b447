//! The refresh interval of a DNS name.

use std::time::Duration;

use tasks::Backoff;
use xds::DnsRefresh;

/// The refresh interval of one name.
pub(super) struct RefreshInterval {
    refresh: DnsRefresh,
    /// The backoff after failed lookups. With `None`, they are repeated at the refresh rate.
    backoff: Option<Backoff>,
}

impl RefreshInterval {
    pub(super) fn new(refresh: DnsRefresh) -> Self {
        Self { refresh, backoff: refresh.failure.map(|(base, max)| Backoff::new(base, max)) }
    }

    /// The interval after a successful lookup. A TTL of 0 has no influence on it.
    pub(super) fn responded(&mut self, ttl: Duration) -> Duration {
        self.backoff.iter_mut().for_each(Backoff::reset);
        let use_ttl = self.refresh.respect_ttl && !ttl.is_zero();
        self.jittered(if use_ttl { ttl } else { self.refresh.rate })
    }

    /// The backoff after a failed lookup. Its bound doubles with each failure, and the delay is random in the upper
    /// half.
    pub(super) fn failed(&mut self) -> Duration {
        let wait = self.backoff.as_mut().map_or(self.refresh.rate, Backoff::next_delay);
        self.jittered(wait)
    }

    fn jittered(&self, wait: Duration) -> Duration {
        wait.saturating_add(self.refresh.jitter.mul_f64(rand::random()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn refresh() -> DnsRefresh {
        DnsRefresh { rate: 5 * SECOND, respect_ttl: true, jitter: Duration::ZERO, failure: Some((SECOND, 6 * SECOND)) }
    }

    #[test]
    fn the_ttl_is_respected_only_where_configured() {
        let mut by_ttl = RefreshInterval::new(refresh());
        assert_eq!(by_ttl.responded(300 * SECOND), 300 * SECOND);
        assert_eq!(by_ttl.responded(Duration::ZERO), 5 * SECOND);
        let mut regular = RefreshInterval::new(DnsRefresh { respect_ttl: false, ..refresh() });
        assert_eq!(regular.responded(300 * SECOND), 5 * SECOND);
    }

    #[test]
    fn the_backoff_grows_with_each_failure_and_resets_after_a_success() {
        let mut interval = RefreshInterval::new(refresh());
        for ceiling in [1, 2, 4, 6, 6] {
            let wait = interval.failed();
            assert!((ceiling * SECOND / 2..=ceiling * SECOND).contains(&wait), "{wait:?} is not near {ceiling} s");
        }
        interval.responded(SECOND);
        assert!(interval.failed() <= SECOND);
    }

    #[test]
    fn without_a_failure_refresh_rate_the_refresh_rate_applies() {
        let mut interval = RefreshInterval::new(DnsRefresh { failure: None, ..refresh() });
        assert_eq!([interval.failed(), interval.failed()], [5 * SECOND; 2]);
    }

    #[test]
    fn jitter_only_adds() {
        let mut interval = RefreshInterval::new(DnsRefresh { jitter: SECOND, ..refresh() });
        let wait = interval.responded(2 * SECOND);
        assert!((2 * SECOND..=3 * SECOND).contains(&wait), "{wait:?}");
    }
}
