//! Access log entries and spans of proxies.
//!
//! Owns: the open taps, the flight recorder, and the services that proxies send access log entries and spans to.
//! In:   access log entries of our proxies, Envoy's access log service, and OTLP's trace service.
//! Out:  entries to the open taps; entries and spans to the backends that they name.
//!
//! - While no tap is open, proxies send only the entries for backends.
//! - Entries are dropped for a slow subscriber, which receives their count.
//! - The identity that a proxy reports for itself is replaced by that of its certificate.

mod access;
mod cluster;
mod correlator;
pub(crate) mod envoy;
mod envoy_entry;
mod log;
mod reasons;
mod recorder;
mod spans;
mod taps;
mod traces;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use control::StreamLimiter;
use parking_lot::Mutex;
use types::{RateLimiter, SpiffeId};

use self::{envoy::EnvoyServiceAccounts, recorder::FlightRecorder, taps::Taps, traces::TraceStore};
use crate::Limits;

/// Service accounts that the rate limiter tracks.
const SERVICE_ACCOUNTS_MAX: usize = 10_000;

/// What a member needs to receive access log entries and spans.
pub(crate) struct RequestTelemetry {
    log_streams: StreamLimiter,
    envoy_streams: StreamLimiter,
    taps: Arc<Taps>,
    pub(crate) recorder: Mutex<FlightRecorder>,
    traces: Mutex<TraceStore>,
    /// The service accounts whose traffic is known from Envoys.
    pub(crate) envoys: EnvoyServiceAccounts,
    /// Bytes for backends, by service account or host.
    rates: Mutex<RateLimiter<SpiffeId>>,
}

impl RequestTelemetry {
    pub(crate) fn new(log_streams: StreamLimiter, envoy_streams: StreamLimiter, limits: &Limits) -> Self {
        let rates = RateLimiter::new(limits.account_telemetry_bytes_max, Duration::from_mins(1), SERVICE_ACCOUNTS_MAX);
        Self {
            log_streams,
            envoy_streams,
            taps: Arc::new(Taps::new(limits.taps_max, limits.user_taps_max, limits.tap_rate_max)),
            recorder: Mutex::new(FlightRecorder::new(limits.recorder_bytes_max)),
            traces: Mutex::new(TraceStore::new(limits.recorder_bytes_max)),
            envoys: EnvoyServiceAccounts::default(),
            rates: Mutex::new(rates),
        }
    }

    /// Runs `export`, unless `quota_identity` has sent too much to backends. It returns the encoded bytes, which may be
    /// a hundred times those on the wire.
    fn export(&self, quota_identity: &SpiffeId, export: impl FnOnce() -> usize) -> bool {
        let is_allowed = self.rates.lock().take(quota_identity, 0, Instant::now()).is_ok();
        if is_allowed {
            let bytes = export();
            self.rates.lock().charge(quota_identity, bytes as u64, Instant::now());
        }
        is_allowed
    }
}
