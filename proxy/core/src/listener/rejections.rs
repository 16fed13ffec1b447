//! Counts rejected connections, and shows them in `meshstore mesh tap`. Their callers see only a closed connection.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use filters::{ResponseFlags, StreamInfo};
use parking_lot::Mutex;
use proto::mesh::Outcome;
use telemetry::{TagsId, TcpKey};
use types::RateLimiter;
use xds::ListenerConfig;

use crate::{downstream::Downstream, worker::ProxyShared};

/// Rejections of one address that are shown within [`PERIOD`], for each listener and worker.
const SHOWN_MAX: u64 = 5;
const PERIOD: Duration = Duration::from_secs(5);
const ADDRESSES_MAX: usize = 256;

/// Why the proxy closes a connection before it has called an endpoint.
pub(super) struct Rejection {
    pub(super) outcome: Outcome,
    /// The reason, as access logs name it.
    pub(super) details: String,
    /// The resource, as `KIND NAMESPACE/NAME`. `None` if no single resource is the cause.
    pub(super) source: Option<String>,
}

/// Rate-limits the rejections that are shown, so that a caller that retries in a loop does not displace other traffic.
pub(super) struct RejectionReporter(Mutex<RateLimiter<IpAddr>>);

impl Default for RejectionReporter {
    fn default() -> Self {
        Self(Mutex::new(RateLimiter::new(SHOWN_MAX, PERIOD, ADDRESSES_MAX)))
    }
}

impl RejectionReporter {
    pub(super) fn report(
        &self,
        shared: &ProxyShared,
        worker: usize,
        config: &ListenerConfig,
        client: &Downstream,
        Rejection { outcome, details, source: reply_source }: Rejection,
    ) {
        let telemetry = &shared.telemetry;
        let snapshot = shared.snapshot.load();
        let cluster = config.workload_cluster().and_then(|name| snapshot.clusters.get(name));
        let destination = cluster.map_or_default(|cluster| cluster.labels.id);
        // The flag is Envoy's for a connection without a filter chain.
        let flags = ResponseFlags::NO_ROUTE_FOUND;
        let direction = config.direction;
        let key = TcpKey { direction, source: client.labels.id, destination, flags, tags: TagsId::default(), outcome };
        let is_recorded = telemetry.shard(worker).tcp_rejected(key);
        let is_shown = telemetry.records_all_requests()
            && self.0.lock().take(&client.info.peer_address.ip(), 1, Instant::now()).is_ok();
        if !is_recorded && !is_shown {
            return;
        }
        let (source, destination) = telemetry.source_and_destination(direction, client.labels.id, destination);
        let begun = StreamInfo::begin(direction, client.info.clone(), None);
        let stream_info =
            StreamInfo { source, destination, flags, rejection: Some(details), outcome, reply_source, ..begun };
        if is_recorded {
            telemetry.record(&stream_info);
        }
        if is_shown {
            telemetry.log(&stream_info, &[]);
        }
    }
}
