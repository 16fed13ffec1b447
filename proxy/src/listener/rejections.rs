//! Shows rejected connections in `meshstore mesh tap`. Their callers see only a closed connection.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use types::RateLimiter;
use xds::{ListenerConfig, Record, ResponseFlags};

use crate::{downstream::Downstream, worker::ProxyShared};

/// Rejections of one address that are shown within [`PERIOD`], for each listener and worker.
const SHOWN_MAX: u64 = 5;
const PERIOD: Duration = Duration::from_secs(5);
const ADDRESSES_MAX: usize = 256;

/// Rate-limits the rejections that are shown, so that a caller that retries in a loop does not displace other traffic.
pub(super) struct RejectionReporter(Mutex<RateLimiter<IpAddr>>);

impl Default for RejectionReporter {
    fn default() -> Self {
        Self(Mutex::new(RateLimiter::new(SHOWN_MAX, PERIOD, ADDRESSES_MAX)))
    }
}

impl RejectionReporter {
    pub(super) fn report(&self, shared: &ProxyShared, config: &ListenerConfig, client: &Downstream, reason: String) {
        let telemetry = &shared.telemetry;
        if !telemetry.records_all() || self.0.lock().take(&client.info.peer_address.ip(), 1, Instant::now()).is_err() {
            return;
        }
        let snapshot = shared.snapshot.load();
        let cluster = config.workload_cluster().and_then(|name| snapshot.clusters.get(name));
        let service = cluster.map(|cluster| cluster.labels).unwrap_or_default();
        let (source, destination) = telemetry.source_and_destination(config.direction, client.labels, service);
        let begun = Record::begin(config.direction, client.info.clone(), None);
        // The flag is Envoy's for a connection without a filter chain. A tap counts only flagged connections as failed.
        telemetry.log(
            &Record { source, destination, flags: ResponseFlags::NO_ROUTE, rejection: Some(reason), ..begun },
            &[],
        );
    }
}
