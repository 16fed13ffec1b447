//! Records a TCP connection or a UDP session in metrics and logs.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Instant, SystemTime},
};

use filters::{ResponseFlags, StreamInfo};
use proto::mesh::Outcome;
use telemetry::{
    ByteCounters, Call, InFlightId, OpenCall, PeerLabelsId, RequestKey, RequestProtocol, RequestStats, TagsId, TcpKey,
};
use xds::TcpConfig;

use super::{ConnectAttempt, Failure};
use crate::{downstream::Downstream, upstream::Endpoint, worker::ProxyShared};

/// Collects the data of a connection and records it when dropped, so that a connection that is aborted is recorded too.
pub(crate) struct ConnectionReporter<'a> {
    shared: &'a ProxyShared,
    worker: usize,
    config: &'a TcpConfig,
    downstream: &'a Downstream,
    cluster: &'a str,
    started: (SystemTime, Instant),
    key: TcpKey,
    upstream: Option<SocketAddr>,
    pub(crate) counters: Arc<ByteCounters>,
    /// The server has reset the connection before it sent anything.
    pub(super) is_reset: bool,
    open: Option<InFlightId>,
    call: Option<OpenCall>,
}

impl<'a> ConnectionReporter<'a> {
    pub(crate) fn begin(
        shared: &'a ProxyShared,
        worker: usize,
        config: &'a TcpConfig,
        downstream: &'a Downstream,
        cluster: &'a str,
    ) -> Self {
        let source = downstream.labels.id;
        let destination = PeerLabelsId::UNKNOWN;
        let key = TcpKey {
            direction: config.direction,
            source,
            destination,
            flags: ResponseFlags::default(),
            tags: TagsId::default(),
            outcome: Outcome::Answered,
        };
        let started = (SystemTime::now(), Instant::now());
        Self {
            shared,
            worker,
            config,
            downstream,
            cluster,
            started,
            key,
            upstream: None,
            counters: Arc::default(),
            is_reset: false,
            open: None,
            call: None,
        }
    }

    /// Counts the connection. The labels of its metrics do not change from now on.
    pub(super) fn attempted(&mut self, attempt: &ConnectAttempt) {
        self.upstream = attempt.endpoint;
        match &attempt.outcome {
            Ok(upstream) => self.key.destination = upstream.labels,
            Err(error) => {
                self.key.destination = attempt.cluster.as_ref().map_or_default(|cluster| cluster.labels.id);
                self.failed(error);
                let Downstream { info, destination, .. } = self.downstream;
                let peer = info.peer_address;
                tracing::debug!(cluster = self.cluster, %peer, ?destination, %error, "connection not forwarded");
            }
        }
        self.count_open();
        self.call = self.shared.telemetry.calls[self.worker].begin(Call {
            direction: self.config.direction,
            info: &self.downstream.info,
            destination: self.downstream.destination.as_ref().map(|to| &*to.authority),
            cluster: self.cluster,
            request: None,
            api_keys: None,
            is_rejected: attempt.cluster.is_none(),
        });
    }

    /// Counts a UDP session as a connection. It is not recorded as a call, because calls are replayed over TCP.
    pub(crate) fn attempted_udp(&mut self, outcome: Result<&Endpoint, &Failure>) {
        match outcome {
            Ok(endpoint) => {
                self.upstream = Some(endpoint.address);
                self.key.destination = endpoint.labels(None).id;
            }
            Err(failure) => self.failed(failure),
        }
        self.count_open();
    }

    fn failed(&mut self, failure: &Failure) {
        self.key.flags = failure.flags();
        self.key.outcome = failure.outcome();
    }

    fn count_open(&mut self) {
        let telemetry = &self.shared.telemetry;
        if let Some(overrides) = &self.config.metrics {
            self.key.tags = telemetry.tags(overrides, Some(&self.stream_info()));
        }
        self.open = Some(telemetry.shard(self.worker).tcp_opened(self.key, self.counters.clone()));
    }

    /// Also counts the request that a refused connection would have carried. SLOs count only requests, and must not
    /// miss an outage.
    pub(super) fn count_failed_request(&self) {
        let TcpKey { direction, source, destination, flags, tags, outcome } = self.key;
        let key = RequestKey {
            direction,
            source,
            destination,
            protocol: RequestProtocol::Http,
            status: http::StatusCode::SERVICE_UNAVAILABLE.as_u16(),
            grpc_status: None,
            flags,
            tags,
            outcome,
            routes: [0; 2],
        };
        self.shared.telemetry.shard(self.worker).request(None, key, [""; 2], &RequestStats::default());
    }

    fn stream_info(&self) -> StreamInfo {
        let TcpKey { direction, source, destination, flags, outcome, .. } = self.key;
        let (source, destination) = self.shared.telemetry.source_and_destination(direction, source, destination);
        let (bytes_received, bytes_sent) = self.counters.bytes();
        StreamInfo {
            started: self.started.0,
            duration: self.started.1.elapsed(),
            source,
            destination,
            flags,
            outcome,
            bytes_received,
            bytes_sent,
            cluster: self.cluster.to_owned(),
            upstream: self.upstream,
            attempts: u32::from(self.upstream.is_some()),
            ..StreamInfo::begin(direction, self.downstream.info.clone(), None)
        }
    }
}

impl Drop for ConnectionReporter<'_> {
    fn drop(&mut self) {
        let telemetry = &self.shared.telemetry;
        telemetry.calls[self.worker].end(&mut self.call, None);
        if self.is_reset {
            self.key.flags.add(ResponseFlags::UPSTREAM_CONNECTION_TERMINATION);
            self.key.outcome = Outcome::Reset;
        }
        if self.open.take().is_some_and(|open| telemetry.shard(self.worker).tcp_closed(open, self.is_reset)) {
            telemetry.record(&self.stream_info());
        }
        if !self.config.logs.is_empty() || telemetry.records_all_requests() {
            telemetry.log(&self.stream_info(), &self.config.logs);
        }
    }
}
