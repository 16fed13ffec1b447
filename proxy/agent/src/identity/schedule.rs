//! When a certificate is renewed.
//!
//! - Renewal starts near the middle of the certificate's lifetime, by this host's clock. The time by which the CA has
//!   backdated the certificate does not count.
//! - A new certificate that is already past half of its lifetime shows that this host's clock is ahead. Renewal then
//!   backs off exponentially between certificates, by the monotonic clock.

use std::time::{Duration, Instant, SystemTime};

use tls::Validity;
use tokio::time::sleep;

/// Renewal starts earlier or later by up to this fraction of the time until then.
const JITTER: f64 = 0.1;
/// How often the time of the renewal is checked. This host may be suspended, or its clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The first backoff if this host's clock is ahead.
const BACKOFF_MIN: Duration = Duration::from_secs(5);

/// The renewal of the current certificate.
pub(crate) struct RenewalSchedule {
    /// When renewal starts, by this host's clock.
    due: SystemTime,
    /// When the certificate arrived; `None` for one of an earlier run.
    arrived: Option<Instant>,
    /// The minimum interval between two renewals.
    backoff: Duration,
}

impl RenewalSchedule {
    /// The schedule for a certificate of an earlier run, when this host's clock shows `now`.
    pub(super) fn saved(validity: Validity, now: SystemTime) -> Self {
        Self { due: due(validity, now), arrived: None, backoff: Duration::ZERO }
    }

    /// The schedule for a certificate that arrived at `arrived`, when this host's clock showed `now`. `earlier` is the
    /// schedule of the previous certificate.
    pub(crate) fn arrived(validity: Validity, now: SystemTime, arrived: Instant, earlier: Option<&Self>) -> Self {
        let half = validity.lifetime() / 2;
        let left = validity.half_life().duration_since(now).unwrap_or_default();
        let backoff = if left < half / 2 {
            let earlier = earlier.map_or(Duration::ZERO, |earlier| earlier.backoff);
            (earlier * 2).clamp(BACKOFF_MIN.min(half / 2), half)
        } else {
            Duration::ZERO
        };
        Self { due: due(validity, now), arrived: Some(arrived), backoff }
    }

    /// Whether this host's clock is ahead of the CA's.
    pub(super) fn is_clock_ahead(&self) -> bool {
        !self.backoff.is_zero()
    }

    /// Waits until renewal starts.
    pub(crate) async fn due(&self) {
        loop {
            let left = self.left(SystemTime::now(), Instant::now());
            if left.is_zero() {
                return;
            }
            sleep(left.min(CHECK_INTERVAL)).await;
        }
    }

    /// The time until renewal starts.
    pub(super) fn left(&self, now: SystemTime, instant: Instant) -> Duration {
        let backoff = self.arrived.map_or(Duration::ZERO, |arrived| self.backoff.saturating_sub(instant - arrived));
        self.due.duration_since(now).unwrap_or_default().max(backoff)
    }
}

fn due(validity: Validity, now: SystemTime) -> SystemTime {
    // The wait is capped at half of the lifetime. It could be longer only if this host's clock is behind.
    let left = validity.half_life().duration_since(now).unwrap_or_default().min(validity.lifetime() / 2);
    now + left.mul_f64(1.0 + JITTER * (rand::random::<f64>() * 2.0 - 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    /// The seconds between the certificates that a host gets within a day, if its clock is ahead by `ahead`.
    fn intervals(ahead: Duration) -> Vec<u64> {
        let start = SystemTime::UNIX_EPOCH + 1000 * HOUR;
        let mut instant = Instant::now();
        let mut intervals = Vec::new();
        let end = instant + 24 * HOUR;
        let begin = instant;
        let mut schedule = None;
        while instant < end {
            let issued = start + (instant - begin);
            let validity = Validity { not_before: issued, not_after: issued + 24 * HOUR };
            let next = RenewalSchedule::arrived(validity, issued + ahead, instant, schedule.as_ref());
            let left = next.left(issued + ahead, instant);
            intervals.push(left.as_secs());
            instant += left;
            schedule = Some(next);
        }
        intervals
    }

    #[test]
    fn a_clock_that_is_ahead_causes_no_renewal_loop() {
        let right = intervals(Duration::ZERO);
        assert!(right.len() <= 3 && right.iter().all(|backoff| (38_000..48_000).contains(backoff)), "{right:?}");
        let ahead = intervals(14 * HOUR);
        assert_eq!(ahead[..4], [5, 10, 20, 40]);
        assert!(ahead.len() < 20, "{ahead:?}");
    }

    #[test]
    fn backdating_is_not_mistaken_for_clock_skew() {
        let issued = SystemTime::UNIX_EPOCH + 1000 * HOUR;
        let minute = Duration::from_mins(1);
        let validity = Validity { not_before: issued - 3 * minute, not_after: issued + minute };
        for now in [issued, issued - 2 * minute] {
            let instant = Instant::now();
            let schedule = RenewalSchedule::arrived(validity, now, instant, None);
            assert!(!schedule.is_clock_ahead() && (27..=33).contains(&schedule.left(now, instant).as_secs()));
        }
    }

    #[test]
    fn a_saved_certificate_is_renewed_at_once_if_it_is_due() {
        let (now, instant) = (SystemTime::UNIX_EPOCH + 1000 * HOUR, Instant::now());
        let validity = Validity { not_before: now - 20 * HOUR, not_after: now + 4 * HOUR };
        assert_eq!(RenewalSchedule::saved(validity, now).left(now, instant), Duration::ZERO);
    }
}
