//! The filters of the open taps (`meshstore mesh tap`).

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use proto::mesh::{AccessLogEntry, TapConfig, TapFilter};

/// The last tap configuration from the control plane. Without one, a request costs one read of a flag.
#[derive(Default)]
pub(crate) struct Taps {
    is_active: AtomicBool,
    config: Mutex<ActiveTaps>,
}

#[derive(Default)]
struct ActiveTaps {
    filters: Vec<TapFilter>,
    rate_max: u32,
    /// The start of the current rate limit window, and the access log entries that were sent in it.
    window_start: Option<Instant>,
    sent: u32,
}

impl Taps {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    pub(crate) fn set(&self, config: TapConfig) {
        let TapConfig { filters, rate_max } = config;
        let is_active = !filters.is_empty() && rate_max > 0;
        *self.config.lock() = ActiveTaps { filters, rate_max, ..ActiveTaps::default() };
        self.is_active.store(is_active, Relaxed);
    }

    /// Whether an access log entry is sent: `None` if no filter matches, `Some(false)` if it is rate-limited.
    pub(crate) fn should_send(&self, entry: &AccessLogEntry) -> Option<bool> {
        let mut config = self.config.lock();
        if !config.filters.iter().any(|filter| filter.matches(entry)) {
            return None;
        }
        let now = Instant::now();
        if config.window_start.is_none_or(|window_start| now.duration_since(window_start) >= Duration::from_secs(1)) {
            (config.window_start, config.sent) = (Some(now), 0);
        }
        config.sent = config.sent.saturating_add(1);
        Some(config.sent <= config.rate_max)
    }
}

#[cfg(test)]
mod tests {
    use proto::mesh::TrafficPeer;

    use super::*;

    fn entry(path: &str, response_code: u32) -> AccessLogEntry {
        let destination = TrafficPeer {
            service: "reviews.default.svc.cluster.local".to_owned(),
            workload: "reviews-v1".to_owned(),
            ..TrafficPeer::default()
        };
        AccessLogEntry {
            method: "GET".to_owned(),
            path: path.to_owned(),
            response_code,
            destination: Some(destination),
            ..AccessLogEntry::default()
        }
    }

    #[test]
    fn an_entry_is_sent_if_a_filter_matches_and_the_rate_allows_it() {
        let taps = Taps::default();
        assert!(!taps.is_active());
        let failed = TapFilter { path_prefix: "/a".to_owned(), failed: true, ..TapFilter::default() };
        let workload = TapFilter { workload: "ratings".to_owned(), ..TapFilter::default() };
        taps.set(TapConfig { filters: vec![failed, workload], rate_max: 2 });
        assert!(taps.is_active());
        for (path, status, expected) in [
            ("/ab", 503, Some(true)),
            ("/ab", 200, None),
            ("/b", 503, None),
            ("/a", 0, Some(true)),
            ("/a", 404, Some(false)),
        ] {
            assert_eq!(taps.should_send(&entry(path, status)), expected, "{path} {status}");
        }
        taps.set(TapConfig::default());
        assert!(!taps.is_active());
    }
}
