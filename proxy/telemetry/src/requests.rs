//! Streams access log entries to the control plane: those for a telemetry backend, and those that a tap matches.

use std::{sync::Arc, time::Duration};

use agent::{Config, ServerConnection, ServerConnections, node};
use filters::{Direction, HttpInfo, PeerLabels, StreamInfo};
use futures_util::{Stream, stream};
use proto::mesh::{
    AccessLogEntries, AccessLogEntry, ReportedCall, TapConfig, TrafficPeer, observe_client::ObserveClient,
};
use tonic::{Request, Status, metadata::MetadataValue};
use types::{micros, unix_micros};

use super::{Telemetry, edges::traffic_peer};

/// Backoff after the stream has closed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Entries for the flight recorder in one report.
const RECORDED_MAX: usize = 100;

impl Telemetry {
    /// Streams access log entries to the control plane, and receives its tap configuration.
    pub async fn send_entries(self: &Arc<Self>, config: &Config, mut connections: ServerConnections) {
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
        let mut grpc_request = Request::new(batches(self.clone()));
        if let Ok(node) = MetadataValue::try_from(node) {
            grpc_request.metadata_mut().insert("x-meshstore-node", node);
        }
        let mut tap_configs =
            ObserveClient::new(connection.channel.clone()).log_requests(grpc_request).await?.into_inner();
        while let Some(config) = tap_configs.message().await? {
            self.taps.set(config);
        }
        Ok(())
    }

    /// Keeps a request or connection for the flight recorder.
    pub fn record(&self, stream_info: &StreamInfo) {
        let mut entry = log_entry(stream_info);
        entry.redact();
        for text in [&mut entry.method, &mut entry.authority, &mut entry.path, &mut entry.request_id] {
            text.truncate(text.floor_char_boundary(ReportedCall::TEXT_BYTES_MAX));
        }
        let mut recorded = self.recorded.lock();
        // Without a connection to the control plane, no report takes the entries. The oldest are dropped, because the
        // newest matter most.
        if recorded.len() == RECORDED_MAX {
            recorded.drain(..RECORDED_MAX / 2);
        }
        recorded.push(entry);
    }

    /// The entries for the flight recorder since the last call.
    pub fn recorded_since_last(&self) -> Vec<AccessLogEntry> {
        std::mem::take(&mut self.recorded.lock())
    }

    /// Queues an access log entry for the telemetry `backends`, and for open taps.
    pub(crate) fn send(&self, stream_info: &StreamInfo, backends: Vec<String>) {
        let mut entry = log_entry(stream_info);
        let is_tapped = self.taps.is_active().then(|| self.taps.should_send(&entry)).flatten();
        if is_tapped == Some(false) {
            self.log_entries.count_dropped(1);
        }
        if is_tapped == Some(true) || !backends.is_empty() {
            entry.providers = backends;
            self.log_entries.push(entry);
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

fn log_entry(stream_info: &StreamInfo) -> AccessLogEntry {
    let connection = AccessLogEntry {
        time: i64::try_from(unix_micros(stream_info.started)).unwrap_or(i64::MAX),
        source: Some(traffic_peer(&stream_info.source)),
        destination: Some(destination_peer(&stream_info.destination)),
        mutual_tls: stream_info.mutual_tls(),
        inbound: stream_info.direction == Direction::Inbound,
        protocol: stream_info.protocol().unwrap_or("TCP").to_owned(),
        response_flags: stream_info.flags.text(),
        duration_micros: micros(stream_info.duration),
        request_bytes: stream_info.bytes_received,
        response_bytes: stream_info.bytes_sent,
        upstream: stream_info.upstream.map_or_default(|address| address.to_string()),
        attempts: stream_info.attempts,
        details: stream_info.rejection.clone().unwrap_or_default(),
        outcome: stream_info.outcome.into(),
        denial_source: stream_info.reply_source.clone().unwrap_or_default(),
        ..AccessLogEntry::default()
    };
    match &stream_info.http {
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
        denial_reason: http.denial.as_ref().map_or_default(|denial| denial.reason.to_string()),
        route: http.route.clone(),
        request_id: http.request_id.clone(),
        trace_id: http.trace_id.clone(),
        span_id: http.span_id.clone(),
        user_agent: http.user_agent.clone(),
        stream_latency_micros: http.stream_latency.map(micros),
        ..connection
    }
}

fn destination_peer(labels: &PeerLabels) -> TrafficPeer {
    TrafficPeer { service: labels.service.host.clone(), ..traffic_peer(labels) }
}
