//! Streams access log entries to the control plane: those for a telemetry backend, and those that a tap matches.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use agent::{Config, ServerConnection, ServerConnections, node};
use futures_util::{Stream, stream};
use proto::mesh::{
    AccessLogEntries, AccessLogEntry, ReportedCall, TapConfig, TrafficPeer, observe_client::ObserveClient,
};
use tonic::{Request, Status, metadata::MetadataValue};
use xds::{Direction, HttpInfo, PeerLabels, StreamInfo};

use super::{Telemetry, edges::traffic_peer};

/// Backoff after the stream has closed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Entries for the flight recorder in one report.
const RECORDED_MAX: usize = 100;

impl Telemetry {
    /// Streams access log entries to the control plane, and receives its tap configuration.
    pub(crate) async fn send_entries(self: &Arc<Self>, config: &Config, mut connections: ServerConnections) {
        loop {
            let connection = connections.next().await;
            let node = node(config, config.advertise_address(connection.address)).id;
            let lost = connection.lost.clone();
            lost.run_until_cancelled(self.send_to(&connection, &node)).await;
            // Without the stream, no tap is open.
            self.taps.set(TapConfig::default());
        }
    }

    async fn send_to(self: &Arc<Self>, connection: &ServerConnection, node: &str) {
        loop {
            if let Err(status) = self.exchange(connection, node).await {
                tracing::debug!(error = net::call_error(&status), "the access log stream to the control plane closed");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn exchange(self: &Arc<Self>, connection: &ServerConnection, node: &str) -> Result<(), Status> {
        let mut request = Request::new(batches(self.clone()));
        if let Ok(node) = MetadataValue::try_from(node) {
            request.metadata_mut().insert("x-meshstore-node", node);
        }
        let mut tap_configs = ObserveClient::new(connection.channel.clone()).log_requests(request).await?.into_inner();
        while let Some(config) = tap_configs.message().await? {
            self.taps.set(config);
        }
        Ok(())
    }

    /// Keeps a request or connection for the flight recorder.
    pub(crate) fn record(&self, record: &StreamInfo) {
        let mut request = log_entry(record);
        request.redact();
        for text in [&mut request.method, &mut request.authority, &mut request.path, &mut request.request_id] {
            text.truncate(text.floor_char_boundary(ReportedCall::TEXT_BYTES_MAX));
        }
        let mut recorded = self.recorded.lock();
        // Without a connection to the control plane nothing drains them, and the newest matter most.
        if recorded.len() == RECORDED_MAX {
            recorded.drain(..RECORDED_MAX / 2);
        }
        recorded.push(request);
    }

    /// The entries for the flight recorder since the last call.
    pub(crate) fn recorded_since_last(&self) -> Vec<AccessLogEntry> {
        std::mem::take(&mut self.recorded.lock())
    }

    /// Queues an access log entry for those backends, and for open taps.
    pub(super) fn send(&self, record: &StreamInfo, backends: Vec<String>) {
        let mut request = log_entry(record);
        let is_tapped = self.taps.is_active().then(|| self.taps.admits(&request)).flatten();
        if is_tapped == Some(false) {
            self.log_entries.count_dropped(1);
        }
        if is_tapped == Some(true) || !backends.is_empty() {
            request.providers = backends;
            self.log_entries.push(request);
        }
    }
}

fn batches(telemetry: Arc<Telemetry>) -> impl Stream<Item = AccessLogEntries> + Send {
    let before = telemetry.log_entries.dropped();
    stream::unfold((telemetry, before), |(telemetry, before)| async move {
        let requests = telemetry.log_entries.next().await;
        let dropped = telemetry.log_entries.dropped();
        Some((AccessLogEntries { requests, dropped: dropped - before }, (telemetry, dropped)))
    })
}

fn log_entry(record: &StreamInfo) -> AccessLogEntry {
    let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let time = record.started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let connection = AccessLogEntry {
        time: i64::try_from(time.as_micros()).unwrap_or(i64::MAX),
        source: Some(traffic_peer(&record.source)),
        destination: Some(destination_peer(&record.destination)),
        mutual_tls: record.mutual_tls(),
        inbound: record.direction == Direction::Inbound,
        protocol: record.protocol().unwrap_or("TCP").to_owned(),
        response_flags: record.flags.text(),
        duration_micros: micros(record.duration),
        request_bytes: record.bytes_received,
        response_bytes: record.bytes_sent,
        upstream: record.upstream.map(|address| address.to_string()).unwrap_or_default(),
        attempts: record.attempts,
        details: record.rejection.clone().unwrap_or_default(),
        ..AccessLogEntry::default()
    };
    match &record.http {
        Some(http) => with_http(connection, http),
        None => connection,
    }
}

fn with_http(connection: AccessLogEntry, http: &HttpInfo) -> AccessLogEntry {
    AccessLogEntry {
        method: http.method.clone(),
        authority: http.authority.clone(),
        path: http.path.clone(),
        response_code: http.status.into(),
        grpc_status: http.grpc_status,
        details: http.details.clone().unwrap_or_default(),
        route: http.route.clone(),
        request_id: http.request_id.clone(),
        trace_id: http.trace_id.clone(),
        span_id: http.span_id.clone(),
        user_agent: http.user_agent.clone(),
        ..connection
    }
}

fn destination_peer(labels: &PeerLabels) -> TrafficPeer {
    TrafficPeer { service: labels.service.host.clone(), ..traffic_peer(labels) }
}
