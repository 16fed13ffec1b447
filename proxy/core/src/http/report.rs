//! Records a request in metrics, logs and traces, when it has completed.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use http::{Extensions, HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, Version, header, request::Parts};
use telemetry::{
    ActiveRequest, Call, ClientSpans, InFlightId, OpenCall, PeerLabelsId, RequestKey, RequestProtocol, RequestStats,
    StreamKey, TagsId, Telemetry, Trace, UploadProgress, trace_of,
};
use types::rate::ApiCall;
use xds::{AuditedRules, DryRun, HttpInfo, RequestView, ResponseFlags, Route, StreamInfo, is_grpc};

use super::{
    connection::HttpConnection,
    exchange::AttemptStats,
    headers::{X_REQUEST_ID, client_address},
    limits::usage_status,
    reply::Failure,
};
use crate::body::{BodyStats, GrpcMessages};

/// A client that disconnects after it has waited this long for the rest of a response has timed out.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Collects the data of a request and records it when dropped, so that a request whose client disconnects is recorded
/// too.
pub(crate) struct RequestReporter {
    connection: Arc<HttpConnection>,
    started: Instant,
    source: PeerLabelsId,
    grpc: bool,
    status: u16,
    grpc_status: Option<u32>,
    flags: ResponseFlags,
    destination: PeerLabelsId,
    bytes_sent: u64,
    messages_sent: GrpcMessages,
    /// Bytes that a tunnel received from the client.
    bytes_tunnelled: u64,
    body_stats: Option<Arc<BodyStats>>,
    complete: bool,
    /// More data is expected: the rest of a declared length, or the first message of a gRPC call with a deadline. Other
    /// streams may be idle.
    is_body_due: bool,
    /// Since when the proxy has waited for that.
    stalled: Option<Instant>,
    _active: net::ActiveRequestGuard,
    /// Only if a log, a trace or a tap needs it.
    record: Option<Box<StreamInfo>>,
    trace: Option<Box<Trace>>,
    client_spans: Option<ClientSpans>,
    /// Only for a gRPC call of an API client, whose status comes at the end of the response.
    api_call: Option<Box<ApiCall>>,
    call: Option<OpenCall>,
    /// Set once it has a destination.
    in_flight: Option<InFlightId>,
    summary: RequestSummary,
}

/// What the flight recorder needs of a request. Unlike a [`StreamInfo`], it allocates nothing.
#[derive(Default)]
struct RequestSummary {
    method: Method,
    uri: Uri,
    version: Version,
    request_id: Option<HeaderValue>,
    route: Option<Arc<str>>,
    upstream: Option<SocketAddr>,
    attempts: u32,
    details: Option<String>,
}

impl RequestReporter {
    pub(crate) fn begin<B>(
        connection: &Arc<HttpConnection>,
        request: &Request<B>,
        active: net::ActiveRequestGuard,
    ) -> Box<Self> {
        let mut report = Box::new(Self {
            connection: connection.clone(),
            started: Instant::now(),
            source: connection.downstream.labels,
            grpc: is_grpc(request.headers()),
            status: 0,
            grpc_status: None,
            flags: ResponseFlags::default(),
            destination: PeerLabelsId::UNKNOWN,
            bytes_sent: 0,
            messages_sent: GrpcMessages::default(),
            bytes_tunnelled: 0,
            body_stats: None,
            complete: false,
            is_body_due: request.headers().keys().any(|name| name.as_str() == "grpc-timeout"),
            stalled: None,
            _active: active,
            record: None,
            trace: None,
            client_spans: None,
            api_call: None,
            call: None,
            in_flight: None,
            summary: RequestSummary::default(),
        });
        if connection.config.records_requests() || report.telemetry().records_all_requests() {
            report.record(request.method(), request.uri(), request.version(), request.headers());
        }
        report
    }

    pub(super) fn started(&self) -> Instant {
        self.started
    }

    fn telemetry(&self) -> &Arc<Telemetry> {
        &self.connection.shared.telemetry
    }

    fn record(&mut self, method: &Method, uri: &Uri, version: Version, headers: &HeaderMap) {
        let text = |name| {
            let value = headers.get(name).map(|value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()));
            value.unwrap_or_default().into_owned()
        };
        let http = HttpInfo {
            method: method.to_string(),
            path: uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
            authority: uri.authority().map_or_else(|| text(header::HOST), ToString::to_string),
            version,
            user_agent: text(header::USER_AGENT),
            grpc: self.grpc,
            ..HttpInfo::default()
        };
        let direction = self.connection.config.direction;
        let info = self.connection.downstream.info.clone();
        self.record = Some(Box::new(StreamInfo::begin(direction, info, Some(http))));
    }

    fn http(&mut self) -> Option<&mut HttpInfo> {
        self.record.as_mut()?.http.as_mut()
    }

    /// Records the client from its peer metadata.
    pub(crate) fn sent_by(&mut self, client: PeerLabelsId) {
        self.source = client;
    }

    /// Records the request after normalization, when it has an ID, and begins or continues its trace.
    pub(crate) fn accepted(&mut self, head: &mut Parts, body_stats: Option<&Arc<BodyStats>>) {
        self.body_stats = body_stats.cloned();
        let RequestSummary { method, uri, version, request_id, .. } = &mut self.summary;
        (*method, *uri, *version) = (head.method.clone(), head.uri.clone(), head.version);
        *request_id = head.headers.get(&X_REQUEST_ID).cloned();
        self.trace = Trace::begin(&self.connection.config, &mut head.headers).map(Box::new);
        if self.trace.is_some() && self.record.is_none() {
            self.record(&head.method, &head.uri, head.version, &head.headers);
        }
        self.record_head(head);
    }

    /// Keeps a record of the request from now on, for the command operators in headers.
    pub(crate) fn ensure_record(&mut self, head: &Parts) {
        if self.record.is_none() {
            self.record(&head.method, &head.uri, head.version, &head.headers);
            self.record_head(head);
        }
    }

    /// The record so far, with the request's headers as they are now.
    pub(crate) fn with_request(&mut self, headers: &HeaderMap) -> Option<&StreamInfo> {
        self.http()?.headers.clone_from(headers);
        self.record.as_deref()
    }

    /// The record so far, with the head of the response.
    pub(crate) fn with_response(&mut self, status: StatusCode, headers: &HeaderMap) -> Option<&StreamInfo> {
        self.responded(status, headers);
        let record = self.record.take()?;
        self.record = Some(Box::new(self.finish(*record, &self.request_stats())));
        self.record.as_deref()
    }

    /// Records that the request is a gRPC call, although it did not come as one.
    pub(crate) fn translated_to_grpc(&mut self) {
        self.grpc = true;
        if let Some(http) = self.http() {
            http.grpc = true;
        }
    }

    fn record_head(&mut self, head: &Parts) {
        if self.record.is_none() {
            return;
        }
        let client = client_address(&head.headers, &self.connection.config, &self.connection.downstream);
        let local_context = self.trace.as_ref().map(|trace| (trace.id, trace.server_span_id));
        let Some(http) = self.http() else { return };
        http.headers = head.headers.clone();
        http.client = client;
        let id = head.headers.get(&X_REQUEST_ID).and_then(|id| id.to_str().ok());
        http.request_id = id.map(str::to_owned).unwrap_or_default();
        let trace_context = local_context.or_else(|| trace_of(&head.headers).map(|(trace, span)| (trace, Some(span))));
        if let Some((trace, span)) = trace_context {
            http.trace_id = format!("{trace:032x}");
            http.span_id = span.map(|span| format!("{span:016x}")).unwrap_or_default();
        }
    }

    /// What the attempts begin with.
    pub(crate) fn initial_attempt_stats(&self) -> AttemptStats {
        let spans = self.trace.as_ref().and_then(|trace| trace.client_spans());
        AttemptStats { spans, in_flight: self.in_flight, ..AttemptStats::default() }
    }

    /// Records what could be parsed of a malformed request: its method and target.
    pub(crate) fn malformed(&mut self, (method, path): (String, String)) {
        if let Some(http) = self.http() {
            (http.method, http.path) = (method, path);
        }
    }

    /// Records the route and the cluster.
    pub(crate) fn routed(&mut self, route: &Route, cluster: &str, destination: PeerLabelsId) {
        self.destination = destination;
        self.summary.route = (!route.label.is_empty()).then(|| route.label.clone());
        if self.in_flight.is_none() {
            let upload = self.body_stats.clone().map(|stats| stats as Arc<dyn UploadProgress>);
            let active = ActiveRequest::new(self.stream_key(), self.started, upload);
            let in_flight = self.telemetry().shard(self.connection.worker).request_began(active);
            self.in_flight = Some(in_flight);
        }
        if let Some(record) = &mut self.record {
            cluster.clone_into(&mut record.cluster);
        }
        if let Some(http) = self.http() {
            (*route.name).clone_into(&mut http.route);
        }
    }

    fn stream_key(&self) -> StreamKey {
        let HttpConnection { config, tags, .. } = &*self.connection;
        StreamKey { direction: config.direction, source: self.source, destination: self.destination, tags: *tags }
    }

    /// Shows scrapes and reports that the response has begun, and its gRPC messages so far.
    fn update_active(&self) {
        if let Some(in_flight) = self.in_flight {
            let messages = self.grpc.then(|| self.messages_sent.count());
            let mut shard = self.telemetry().shard(self.connection.worker);
            shard.response_began(in_flight, self.stream_key(), messages, self.stalled);
        }
    }

    /// Counts the request among the distinct calls, once its filters have decided.
    pub(crate) fn count_call(&mut self, head: &Parts, cluster: &str, is_rejected: bool) {
        let HttpConnection { shared, worker, config, downstream, .. } = &*self.connection;
        let request = Some(RequestView::new(head, &downstream.info));
        let destination = downstream.destination.as_ref().map(|to| &*to.authority);
        let call =
            Call { direction: config.direction, info: &downstream.info, destination, cluster, request, is_rejected };
        self.call = shared.telemetry.calls[*worker].begin(call);
    }

    /// Records the result of the attempts.
    pub(crate) fn attempted(&mut self, stats: AttemptStats) {
        self.flags.add(stats.flags);
        self.destination = stats.labels.unwrap_or(self.destination);
        self.client_spans = stats.spans;
        (self.summary.upstream, self.summary.attempts) = (stats.upstream, stats.attempts);
        for destination in stats.retried {
            self.telemetry().shard(self.connection.worker).retried(StreamKey { destination, ..self.stream_key() });
        }
        if let Some(record) = &mut self.record {
            (record.upstream, record.attempts) = (stats.upstream, stats.attempts);
        }
        if let Some(http) = self.http() {
            http.upstream_time = stats.upstream_time;
        }
    }

    /// Records why the request was rejected.
    pub(crate) fn set_response_code_details(&mut self, details: Option<&str>) {
        self.summary.details = details.map(str::to_owned);
        if let Some(http) = self.http() {
            http.details = details.map(str::to_owned);
        }
    }

    /// Records the filter state of the request: that a dry-run policy would have denied it, and which ones
    /// audit it.
    pub(crate) fn record_filter_state(&mut self, filter_state: &Extensions) {
        let audited = filter_state.get::<AuditedRules>();
        if audited.is_some() {
            self.telemetry().proxy_stats.audited.add();
        }
        if let Some(http) = self.http() {
            http.dry_run = filter_state.get().map(|DryRun(details)| details.clone());
            http.audit = audited.map(|AuditedRules(rules)| rules.join(", "));
        }
    }

    /// Takes the call of an API client if it is a gRPC call, and counts it by its gRPC status when it completes.
    pub(super) fn take_grpc_call(&mut self, call: &mut Option<&ApiCall>) {
        if self.grpc {
            self.api_call = call.take().cloned().map(Box::new);
        }
    }

    pub(crate) fn flag(&mut self, flags: ResponseFlags) {
        self.flags.add(flags);
    }

    /// Records the response's head.
    pub(crate) fn responded(&mut self, status: StatusCode, headers: &HeaderMap) {
        self.status = status.as_u16();
        self.grpc_status(headers);
        self.is_body_due = if self.grpc { self.is_body_due } else { headers.contains_key(header::CONTENT_LENGTH) };
        self.update_active();
        let started = self.started;
        if let Some(http) = self.http() {
            (http.response_time, http.response_headers) = (Some(started.elapsed()), headers.clone());
        }
    }

    pub(crate) fn trailers(&mut self, trailers: &HeaderMap) {
        self.grpc_status(trailers);
        if let Some(http) = self.http() {
            http.response_trailers = trailers.clone();
        }
    }

    fn grpc_status(&mut self, headers: &HeaderMap) {
        if self.grpc
            && let Some(status) = headers.get("grpc-status")
        {
            self.grpc_status = status.to_str().ok().and_then(|status| status.parse().ok());
        }
    }

    pub(crate) fn sent(&mut self, data: &[u8]) {
        self.bytes_sent += data.len() as u64;
        if self.grpc {
            self.messages_sent.read(data);
            self.is_body_due &= self.messages_sent.count() == 0;
        }
        if self.stalled.take().is_some() || self.grpc {
            self.update_active();
        }
    }

    /// Records that the client would take more of the body, but the endpoint has sent none.
    pub(crate) fn awaits_body(&mut self) {
        if self.is_body_due && self.stalled.is_none() {
            self.stalled = Some(Instant::now());
            self.update_active();
        }
    }

    /// Records the bytes from and to the client after a protocol upgrade.
    pub(crate) fn tunnelled(&mut self, received: u64, sent: u64) {
        self.bytes_tunnelled = received;
        self.bytes_sent += sent;
        self.complete = true;
    }

    /// Records that a new policy has aborted the request after its response began.
    pub(super) fn denied(&mut self, denial: &Failure) {
        self.flags.add(denial.flags());
        self.set_response_code_details(denial.details());
        self.trailers(&denial.grpc_trailers());
        self.complete = true;
    }

    pub(crate) fn timed_out(&mut self) {
        self.flags.add(ResponseFlags::UPSTREAM_REQUEST_TIMEOUT);
        self.complete = true;
    }

    pub(crate) fn terminated(&mut self) {
        self.flags.add(ResponseFlags::UPSTREAM_CONNECTION_TERMINATION);
        self.complete = true;
    }

    pub(crate) fn complete(&mut self) {
        self.complete = true;
    }
}

impl Drop for RequestReporter {
    fn drop(&mut self) {
        self.connection.shared.telemetry.calls[self.connection.worker].end(&mut self.call);
        if let Some(call) = self.api_call.take() {
            self.connection.shared.usage.count(*call, usage_status(self.grpc_status));
        }
        if !self.complete {
            self.flags.add(ResponseFlags::DOWNSTREAM_CONNECTION_TERMINATION);
            let awaits_client = self.body_stats.as_ref().is_some_and(|body| body.awaits_client());
            if !awaits_client && self.stalled.is_some_and(|since| since.elapsed() >= STALL_TIMEOUT_MIN) {
                self.flags.add(ResponseFlags::UPSTREAM_REQUEST_TIMEOUT);
            }
        }
        let request_stats = self.request_stats();
        let record = self.record.take().map(|record| self.finish(*record, &request_stats));
        let key = RequestKey {
            direction: self.connection.config.direction,
            source: self.source,
            destination: self.destination,
            protocol: if self.grpc { RequestProtocol::Grpc } else { RequestProtocol::Http },
            status: self.status,
            grpc_status: self.grpc_status,
            flags: self.flags,
            tags: self.tags(record.as_ref()),
            is_denied: self.summary.details.as_deref().is_some_and(proto::is_denial),
            routes: [0; 2],
        };
        let route = self.summary.route.as_deref().unwrap_or_default();
        let exists = self.grpc_status.is_some_and(proto::method_exists) && self.summary.attempts > 0;
        let method = if exists { self.summary.uri.path() } else { "" };
        let in_flight = self.in_flight.take();
        if self.telemetry().shard(self.connection.worker).request(in_flight, key, [route, method], &request_stats) {
            match &record {
                Some(record) => self.telemetry().record(record),
                None => self.telemetry().record(&self.finish(self.summarized(), &request_stats)),
            }
        }
        if let Some(record) = record {
            self.publish(&record);
        }
    }
}

impl RequestReporter {
    /// A record from the summary.
    fn summarized(&self) -> StreamInfo {
        let RequestSummary { method, uri, version, request_id, route, upstream, attempts, details } = &self.summary;
        let http = HttpInfo {
            method: method.to_string(),
            path: uri.path().to_owned(),
            version: *version,
            grpc: self.grpc,
            request_id: request_id.as_ref().and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned(),
            route: route.as_deref().unwrap_or_default().to_owned(),
            details: details.clone(),
            ..HttpInfo::default()
        };
        let HttpConnection { config, downstream, .. } = &*self.connection;
        let begun = StreamInfo::begin(config.direction, downstream.info.clone(), Some(http));
        let started = SystemTime::now() - self.started.elapsed();
        StreamInfo { started, upstream: *upstream, attempts: *attempts, ..begun }
    }

    fn request_stats(&self) -> RequestStats {
        RequestStats {
            duration: self.started.elapsed(),
            received: self.body_stats.as_ref().map_or(0, |body_stats| body_stats.bytes()) + self.bytes_tunnelled,
            sent: self.bytes_sent,
            request_messages: self.body_stats.as_ref().map_or(0, |body_stats| body_stats.messages()),
            response_messages: self.messages_sent.count(),
        }
    }

    fn finish(&self, record: StreamInfo, request_stats: &RequestStats) -> StreamInfo {
        let direction = self.connection.config.direction;
        let (source, destination) = self.telemetry().source_and_destination(direction, self.source, self.destination);
        let status = self.status;
        let grpc_status = self.grpc_status;
        StreamInfo {
            source,
            destination,
            duration: request_stats.duration,
            flags: self.flags,
            bytes_received: request_stats.received,
            bytes_sent: request_stats.sent,
            http: record.http.map(|http| HttpInfo { status, grpc_status, ..http }),
            ..record
        }
    }

    /// The labels that the listener adds to metrics.
    fn tags(&self, record: Option<&StreamInfo>) -> TagsId {
        match &self.connection.config.metrics {
            Some(overrides) if overrides.has_values() => self.telemetry().tags(overrides, record),
            _ => self.connection.tags,
        }
    }

    /// Logs the request and sends its spans.
    fn publish(&self, record: &StreamInfo) {
        let telemetry = self.telemetry();
        let config = &self.connection.config;
        telemetry.log(record, &config.logs);
        if let (Some(trace), Some(tracing)) = (&self.trace, &config.tracing) {
            telemetry.trace(tracing, record, trace, self.client_spans.as_ref());
        }
    }
}
