//! The one record of a request, which feeds metrics, logs and traces when the request has completed.

use std::{
    mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use codecs::http1::OpenRequest;
use filters::{AuditedRules, Denial, DryRun, HttpInfo, ResponseFlags, StreamInfo, is_grpc};
use http::{HeaderMap, Method, StatusCode, Uri, Version};
use message::{
    Headers, RequestHead,
    known::{CONTENT_LENGTH, CONTENT_TYPE, GRPC_STATUS, GRPC_TIMEOUT, HOST, USER_AGENT, X_REQUEST_ID},
};
use proto::mesh::Outcome;
use telemetry::{
    ActiveRequest, Call, ClientSpans, InFlightId, OpenCall, PeerLabelsId, RequestKey, RequestProtocol, RequestStats,
    StreamKey, TagsId, Telemetry, Trace, UploadProgress, trace_of,
};
use types::rate::ApiCall;
use xds::Route;

use super::{
    connection::HttpConnection,
    failure::Failure,
    limits::{CLIENT_CLOSED, usage_status},
};
use crate::{
    body::{BodyError, BodyStats, GrpcMessages},
    concurrency::ConcurrencyPermit,
    in_box::in_box,
    overload,
};

/// A client that disconnects after it has waited this long for the rest of a response has timed out.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A client that leaves sooner has only cancelled its request. That says nothing about the provider it has waited for.
const PROVIDER_WAIT_MIN: Duration = Duration::from_millis(500);

/// Collects the data of a request and records it when dropped, so that a request whose client disconnects is recorded
/// too.
pub(super) struct RequestRecord {
    pub(super) connection: Arc<HttpConnection>,
    pub(super) started: Instant,
    /// The client's workload.
    pub(super) source: PeerLabelsId,
    /// The client's address. `None` at a sidecar, unless a trusted proxy has forwarded the request.
    pub(super) client: Option<IpAddr>,
    /// Whether the request is a gRPC call, or has been translated to one.
    pub(super) grpc: bool,
    /// Counts the bytes of the request's body. `None` without a body.
    pub(super) body_stats: Option<Arc<BodyStats>>,
    pub(super) attempts: Attempts,
    /// Whether an endpoint or a proxy has answered, and why. A request that is dropped before it has a response counts
    /// as abandoned by its client.
    pub(super) outcome: Outcome,
    status: u16,
    grpc_status: Option<u32>,
    flags: ResponseFlags,
    destination: PeerLabelsId,
    bytes_sent: u64,
    messages_sent: GrpcMessages,
    /// Bytes that a tunnel received from the client.
    bytes_tunnelled: u64,
    complete: bool,
    /// More data is expected: the rest of a declared length, or the first message of a gRPC call with a deadline. Other
    /// streams may be idle.
    is_body_due: bool,
    /// Since when the proxy has waited for the response data that is due.
    stalled: Option<Instant>,
    /// The time until the head of a response that may be a stream. For gRPC, the time until its first data, if it has
    /// any.
    stream_latency: Option<Duration>,
    _active: net::ActiveRequestGuard,
    _open: OpenRequest,
    pub(super) reserved: overload::RequestReservation,
    pub(super) client_version: Version,
    /// The permit that counts the request against its client's concurrency limit, if the route has such a limit.
    pub(super) concurrency: Option<Box<ConcurrencyPermit>>,
    /// The full details of the request, with copies of its heads. They are kept only if a log, a trace, a tap or a
    /// command operator needs them.
    details: Option<Box<StreamInfo>>,
    trace: Option<Box<Trace>>,
    /// The call of an API client, until it is counted.
    api_call: Option<Box<ApiCall>>,
    call: Option<OpenCall>,
    summary: RequestSummary,
}

/// What telemetry reports about the attempts of a request.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    pub(super) flags: ResponseFlags,
    pub(super) count: u32,
    /// The address and the labels of the last attempt's endpoint.
    pub(super) upstream: Option<SocketAddr>,
    pub(super) labels: Option<PeerLabelsId>,
    pub(super) session_key: u64,
    /// The request's entry among the requests in flight. By this entry, a hung or abandoned request counts for its
    /// endpoint.
    pub(super) in_flight: Option<InFlightId>,
    /// The endpoints of the attempts before the last.
    pub(super) retried: Vec<PeerLabelsId>,
    /// The time from the start of the last attempt to its response's head.
    pub(super) upstream_time: Option<Duration>,
    /// The client spans, if the request's trace is sampled.
    pub(super) spans: Option<ClientSpans>,
}

/// What the flight recorder needs of a request. It costs much less than a [`StreamInfo`].
#[derive(Default)]
struct RequestSummary {
    method: Method,
    uri: Uri,
    version: Version,
    request_id: Box<[u8]>,
    route: Option<Arc<str>>,
    response_code_details: Option<String>,
    denial: Option<Box<Denial>>,
    /// The route that has caused a local reply.
    replying_route: Option<Arc<Route>>,
}

impl RequestRecord {
    pub(super) fn begin(
        connection: Arc<HttpConnection>,
        account: &net::Account,
        head: &RequestHead,
        body_stats: Option<Arc<BodyStats>>,
    ) -> Box<Self> {
        in_box(|| Self {
            started: Instant::now(),
            source: connection.downstream.labels.id,
            client: None,
            grpc: is_grpc(&head.headers),
            body_stats,
            attempts: Attempts::default(),
            outcome: Outcome::ClientLeft,
            status: 0,
            grpc_status: None,
            flags: ResponseFlags::default(),
            destination: PeerLabelsId::UNKNOWN,
            bytes_sent: 0,
            messages_sent: GrpcMessages::default(),
            bytes_tunnelled: 0,
            complete: false,
            is_body_due: head.headers.contains(GRPC_TIMEOUT),
            stalled: None,
            stream_latency: None,
            _active: connection.activity.begin(),
            _open: OpenRequest::begin(),
            reserved: overload::RequestReservation::new(account, head),
            client_version: head.version,
            concurrency: None,
            details: None,
            trace: None,
            api_call: None,
            call: None,
            summary: RequestSummary::default(),
            connection,
        })
    }

    fn telemetry(&self) -> &Arc<Telemetry> {
        &self.connection.shared.telemetry
    }

    fn http(&mut self) -> Option<&mut HttpInfo> {
        self.details.as_mut()?.http.as_mut()
    }

    /// Records the target and the host as the client has sent them, if the request will be logged.
    pub(super) fn arrived(&mut self, head: &RequestHead) {
        if self.connection.config.records_requests() || self.telemetry().records_all_requests() {
            self.begin_details(head);
        }
    }

    fn begin_details(&mut self, head @ RequestHead { method, uri, version, headers, .. }: &RequestHead) {
        let text = |value: Option<&[u8]>| String::from_utf8_lossy(value.unwrap_or_default()).into_owned();
        let http = HttpInfo {
            method: method.to_string(),
            path: filters::OriginalPath::target_of(head).path_and_query().map_or_default(ToString::to_string),
            authority: uri.authority().map_or_else(|| text(headers.get(HOST)), ToString::to_string),
            version: *version,
            user_agent: text(headers.get(USER_AGENT)),
            grpc: self.grpc,
            ..HttpInfo::default()
        };
        let direction = self.connection.config.direction;
        let info = self.connection.downstream.info.clone();
        self.details = Some(Box::new(StreamInfo::begin(direction, info, Some(http))));
    }

    /// Records the request after normalization, when it has an ID, and begins or continues its trace.
    pub(super) fn accepted(&mut self, head: &mut RequestHead) {
        self.summary.method = head.method.clone();
        self.summary.uri = head.uri.clone();
        self.summary.version = head.version;
        self.summary.request_id = head.headers.get(X_REQUEST_ID).unwrap_or_default().into();
        self.trace = Trace::begin(&self.connection.config, &mut head.headers).map(Box::new);
        if let Some(trace) = &self.trace {
            self.attempts.spans = trace.client_spans();
            self.keep_details(head);
        }
        self.copy_head(head);
    }

    /// Keeps the details of the request from now on, even if it will not be logged.
    pub(super) fn keep_details(&mut self, head: &RequestHead) {
        if self.details.is_none() {
            self.begin_details(head);
            self.copy_head(head);
        }
    }

    fn copy_head(&mut self, RequestHead { headers, .. }: &RequestHead) {
        let Some(http) = self.details.as_mut().and_then(|details| details.http.as_mut()) else { return };
        http.headers = headers.clone();
        http.client = self.client;
        headers.get_str(X_REQUEST_ID).unwrap_or_default().clone_into(&mut http.request_id);
        let own_context = self.trace.as_ref().map(|trace| (trace.id, trace.server_span_id));
        if let Some((trace, span)) = own_context.or_else(|| trace_of(headers).map(|(trace, span)| (trace, Some(span))))
        {
            http.trace_id = format!("{trace:032x}");
            http.span_id = span.map_or_default(|span| format!("{span:016x}"));
        }
    }

    /// The details so far, with the request's headers as they are now.
    pub(super) fn with_request(&mut self, headers: &Headers) -> Option<&StreamInfo> {
        self.http()?.headers.clone_from(headers);
        self.details.as_deref()
    }

    /// The details so far, with the head of the response.
    pub(super) fn with_response(&mut self, status: StatusCode, headers: &Headers) -> Option<&StreamInfo> {
        self.responded(status, headers);
        let details = self.details.take()?;
        self.details = Some(Box::new(self.finish(*details, &self.request_stats())));
        self.details.as_deref()
    }

    /// Records that the request is a gRPC call, although it did not come as one.
    pub(super) fn translated_to_grpc(&mut self) {
        self.grpc = true;
        if let Some(http) = self.http() {
            http.grpc = true;
        }
    }

    /// Records what could be parsed of a malformed request.
    pub(super) fn malformed(&mut self, method: String, target: String) {
        if let Some(http) = self.http() {
            (http.method, http.path) = (method, target);
        }
    }

    /// Records the route and the cluster. From now on, the request counts as in flight.
    pub(super) fn routed(&mut self, route: &Route, cluster: &str, destination: PeerLabelsId) {
        self.destination = destination;
        self.summary.route = (!route.label.is_empty()).then(|| route.label.clone());
        if self.attempts.in_flight.is_none() {
            let upload = self.body_stats.clone().map(|stats| stats as Arc<dyn UploadProgress>);
            let active = ActiveRequest::new(self.stream_key(), self.started, upload);
            let in_flight = self.telemetry().shard(self.connection.worker).request_began(active);
            self.attempts.in_flight = Some(in_flight);
        }
        if let Some(details) = &mut self.details {
            cluster.clone_into(&mut details.cluster);
        }
        if let Some(http) = self.http() {
            (*route.name).clone_into(&mut http.route);
        }
    }

    /// Records that the local reply is the work of this route.
    pub(super) fn replied_by(&mut self, route: &Arc<Route>) {
        self.summary.replying_route = Some(Arc::clone(route));
    }

    /// Waits for an authorizer or an identity provider. If the client leaves meanwhile, the backend is not at fault.
    pub(super) async fn await_provider<T>(&mut self, call: impl Future<Output = T>) -> T {
        self.outcome = Outcome::ProviderFailed;
        let result = call.await;
        self.outcome = Outcome::ClientLeft;
        result
    }

    fn stream_key(&self) -> StreamKey {
        let HttpConnection { config, tags, .. } = &*self.connection;
        StreamKey { direction: config.direction, source: self.source, destination: self.destination, tags: *tags }
    }

    /// Shows scrapes and reports that the response has begun, and its gRPC messages so far.
    fn update_active(&self) {
        if let Some(in_flight) = self.attempts.in_flight {
            let messages = self.grpc.then(|| self.messages_sent.count());
            let mut shard = self.telemetry().shard(self.connection.worker);
            shard.response_began(in_flight, self.stream_key(), messages, self.stalled);
        }
    }

    /// Records the verdict of the filters, and counts the request among the distinct calls.
    pub(super) fn filtered(&mut self, head: &RequestHead, cluster: &str, is_rejected: bool) {
        let HttpConnection { shared, worker, config, downstream, .. } = &*self.connection;
        let destination = downstream.destination.as_ref().map(|to| &*to.authority);
        self.api_call = head.extensions.get().cloned().map(Box::new);
        // With unknown keys, any client could make each of its requests a distinct call.
        let api_keys = self.api_call.as_ref().and_then(|_| head.extensions.get());
        let call = Call {
            direction: config.direction,
            info: &downstream.info,
            destination,
            cluster,
            request: Some(head),
            api_keys,
            is_rejected,
        };
        self.call = shared.telemetry.calls[*worker].begin(call);
        let audited = head.extensions.get::<AuditedRules>();
        if audited.is_some() {
            shared.telemetry.proxy_stats.audited.add();
        }
        if let Some(http) = self.http() {
            http.dry_run = head.extensions.get().map(|DryRun(details)| details.clone());
            http.audit = audited.map(|AuditedRules(rules)| rules.join(", "));
        }
    }

    /// Records that the attempts have ended.
    pub(super) fn attempted(&mut self) {
        self.flags.add(self.attempts.flags);
        self.destination = self.attempts.labels.unwrap_or(self.destination);
        for destination in mem::take(&mut self.attempts.retried) {
            self.telemetry().shard(self.connection.worker).retried(StreamKey { destination, ..self.stream_key() });
        }
    }

    /// Records why the request gets a local reply, or is aborted.
    pub(super) fn failed(&mut self, failure: &Failure) {
        self.outcome = failure.outcome();
        self.flags.add(failure.flags());
        self.summary.response_code_details = failure.details().map(str::to_owned);
        self.summary.denial = failure.denial();
    }

    /// Counts the call of an API client by its status. A gRPC call that an endpoint serves has its status at the end of
    /// the response, so it is counted then.
    pub(super) fn count_api_call(&mut self, outcome: Result<StatusCode, &Failure>) {
        let Some(call) = self.api_call.take() else { return };
        let status = match outcome {
            Ok(StatusCode::OK) if self.grpc => return self.api_call = Some(call),
            Ok(status) => status.as_u16(),
            Err(Failure::DeadlineExceeded) => CLIENT_CLOSED,
            Err(failure) => failure.status_and_text().0.as_u16(),
        };
        self.connection.shared.usage.count(*call, status);
    }

    pub(super) fn flag(&mut self, flags: ResponseFlags) {
        self.flags.add(flags);
    }

    /// Records the response's head.
    pub(super) fn responded(&mut self, status: StatusCode, headers: &Headers) {
        self.reserved.cover_head(headers.http1_bytes_max());
        self.status = status.as_u16();
        self.read_grpc_status(headers);
        self.is_body_due = if self.grpc { self.is_body_due } else { headers.contains(CONTENT_LENGTH) };
        let may_stream = self.grpc || begins_stream(&self.summary.method, status, headers);
        self.stream_latency = may_stream.then(|| self.started.elapsed());
        self.update_active();
        let started = self.started;
        if let Some(http) = self.http() {
            (http.response_time, http.response_headers) = (Some(started.elapsed()), headers.clone());
        }
    }

    pub(super) fn trailers(&mut self, trailers: &HeaderMap) {
        let trailers = Headers::from(trailers);
        self.read_grpc_status(&trailers);
        if let Some(http) = self.http() {
            http.response_trailers = trailers;
        }
    }

    fn read_grpc_status(&mut self, headers: &Headers) {
        if self.grpc && headers.contains(GRPC_STATUS) {
            self.grpc_status = headers.get_number(GRPC_STATUS);
        }
    }

    pub(super) fn sent(&mut self, data: &[u8]) {
        // A gRPC server may send the head before it begins to work on the call.
        if self.grpc && self.bytes_sent == 0 {
            self.stream_latency = Some(self.started.elapsed());
        }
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
    pub(super) fn awaits_body(&mut self) {
        if self.is_body_due && self.stalled.is_none() {
            self.stalled = Some(Instant::now());
            self.update_active();
        }
    }

    /// Records the bytes from and to the client after a protocol upgrade.
    pub(super) fn tunnelled(&mut self, received: u64, sent: u64) {
        self.bytes_tunnelled = received;
        self.bytes_sent += sent;
        self.complete = true;
    }

    /// Records that a new policy has aborted the request after its response began.
    pub(super) fn denied(&mut self, denial: &Failure) {
        self.failed(denial);
        self.trailers(&denial.grpc_trailers());
        self.complete = true;
    }

    pub(super) fn timed_out(&mut self) {
        self.broke_off(&Failure::Timeout);
        self.complete = true;
    }

    /// Records that the response's body has broken off.
    pub(super) fn terminated(&mut self, error: &BodyError) {
        match error {
            BodyError::Filtered => self.failed(&Failure::of_script()),
            _ => self.broke_off(&Failure::BrokenResponse),
        }
        self.complete = true;
    }

    /// Records a failure after the response's head. If the body is that of an error page, the first outcome stays.
    fn broke_off(&mut self, failure: &Failure) {
        self.flags.add(failure.flags());
        if self.outcome == Outcome::Answered {
            self.outcome = failure.outcome();
        }
    }

    pub(super) fn complete(&mut self) {
        self.complete = true;
    }
}

/// Whether a response opens a tunnel, such as a WebSocket, or a stream of server-sent events.
fn begins_stream(method: &Method, status: StatusCode, headers: &Headers) -> bool {
    status == StatusCode::SWITCHING_PROTOCOLS
        || method == Method::CONNECT
        || headers.get(CONTENT_TYPE).is_some_and(|media_type| media_type.starts_with(b"text/event-stream"))
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        if let Some(call) = self.api_call.take() {
            let status = if self.status == 0 { CLIENT_CLOSED } else { usage_status(self.grpc_status) };
            self.connection.shared.usage.count(*call, status);
        }
        if !self.complete {
            self.flags.add(ResponseFlags::DOWNSTREAM_CONNECTION_TERMINATION);
            let awaits_client = self.body_stats.as_ref().is_some_and(|body| body.awaits_client());
            if !awaits_client && self.stalled.is_some_and(|since| since.elapsed() >= STALL_TIMEOUT_MIN) {
                self.broke_off(&Failure::Timeout);
            }
        }
        if self.status == 0 && self.outcome == Outcome::ProviderFailed && self.started.elapsed() < PROVIDER_WAIT_MIN {
            self.outcome = Outcome::BadRequest;
        }
        let request_stats = self.request_stats();
        let duration = (200..500).contains(&self.status).then_some(request_stats.duration);
        self.connection.shared.telemetry.calls[self.connection.worker].end(&mut self.call, duration);
        let details = self.details.take().map(|details| self.finish(*details, &request_stats));
        let key = RequestKey {
            direction: self.connection.config.direction,
            source: self.source,
            destination: self.destination,
            protocol: if self.grpc { RequestProtocol::Grpc } else { RequestProtocol::Http },
            status: self.status,
            grpc_status: self.grpc_status,
            flags: self.flags,
            tags: self.tags(details.as_ref()),
            outcome: self.outcome,
            routes: [0; 2],
        };
        let route = self.summary.route.as_deref().unwrap_or_default();
        let exists = self.grpc_status.is_some_and(proto::method_exists) && self.attempts.count > 0;
        let method = if exists { self.summary.uri.path() } else { "" };
        let in_flight = self.attempts.in_flight.take();
        if self.telemetry().shard(self.connection.worker).request(in_flight, key, [route, method], &request_stats) {
            match &details {
                Some(details) => self.telemetry().record(details),
                None => self.telemetry().record(&self.finish(self.summarized(), &request_stats)),
            }
        }
        if let Some(mut details) = details {
            if let Some(http) = &mut details.http {
                types::secrets::redact_query(&mut http.path);
            }
            self.publish(&details);
        }
    }
}

impl RequestRecord {
    /// The details of a request that has kept only its summary.
    fn summarized(&self) -> StreamInfo {
        let RequestSummary { method, uri, version, request_id, route, .. } = &self.summary;
        let http = HttpInfo {
            method: method.to_string(),
            path: uri.path().to_owned(),
            version: *version,
            grpc: self.grpc,
            request_id: String::from_utf8_lossy(request_id).into_owned(),
            route: route.as_deref().unwrap_or_default().to_owned(),
            ..HttpInfo::default()
        };
        let HttpConnection { config, downstream, .. } = &*self.connection;
        let begun = StreamInfo::begin(config.direction, downstream.info.clone(), Some(http));
        let started = SystemTime::now() - self.started.elapsed();
        StreamInfo { started, ..begun }
    }

    fn request_stats(&self) -> RequestStats {
        RequestStats {
            duration: self.started.elapsed(),
            stream_latency: self.stream_latency,
            received: self.body_stats.as_ref().map_or(0, |body_stats| body_stats.bytes()) + self.bytes_tunnelled,
            sent: self.bytes_sent,
            request_messages: self.body_stats.as_ref().map_or(0, |body_stats| body_stats.messages()),
            response_messages: self.messages_sent.count(),
        }
    }

    fn finish(&self, details: StreamInfo, request_stats: &RequestStats) -> StreamInfo {
        let direction = self.connection.config.direction;
        let (source, destination) = self.telemetry().source_and_destination(direction, self.source, self.destination);
        let finish_http = |http| HttpInfo {
            status: self.status,
            grpc_status: self.grpc_status,
            stream_latency: self.stream_latency,
            upstream_time: self.attempts.upstream_time,
            details: self.summary.response_code_details.clone(),
            denial: self.summary.denial.clone(),
            ..http
        };
        let of_route = || Some(self.summary.replying_route.as_ref()?.source.as_deref()?.to_owned());
        StreamInfo {
            outcome: self.outcome,
            reply_source: self.summary.denial.as_ref().map_or_else(of_route, |denial| denial.source.clone()),
            source,
            destination,
            duration: request_stats.duration,
            flags: self.flags,
            bytes_received: request_stats.received,
            bytes_sent: request_stats.sent,
            upstream: self.attempts.upstream,
            attempts: self.attempts.count,
            http: details.http.map(finish_http),
            ..details
        }
    }

    /// The labels that the listener adds to metrics.
    fn tags(&self, details: Option<&StreamInfo>) -> TagsId {
        match &self.connection.config.metrics {
            Some(overrides) if overrides.has_values() => self.telemetry().tags(overrides, details),
            _ => self.connection.tags,
        }
    }

    /// Logs the request and sends its spans.
    fn publish(&self, details: &StreamInfo) {
        let telemetry = self.telemetry();
        let config = &self.connection.config;
        telemetry.log(details, &config.logs);
        if let (Some(trace), Some(tracing)) = (&self.trace, &config.tracing) {
            telemetry.trace(tracing, details, trace, self.attempts.spans.as_ref());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnels_and_server_sent_events_are_streams() {
        for (method, status, media_type, expected) in [
            (Method::GET, StatusCode::OK, "text/html", false),
            (Method::GET, StatusCode::OK, "text/event-stream; charset=utf-8", true),
            (Method::GET, StatusCode::SWITCHING_PROTOCOLS, "", true),
            (Method::CONNECT, StatusCode::OK, "", true),
        ] {
            let headers = [("content-type", media_type)].into_iter().collect();
            assert_eq!(begins_stream(&method, status, &headers), expected, "{method} {status} {media_type}");
        }
    }
}
