//! The spans of a request, with `OpenTelemetry`'s semantic conventions for HTTP, and Istio's tags.

use std::time::SystemTime;

use filters::{Direction, HttpInfo, StreamInfo};
use proto::opentelemetry::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{Span, Status, span::SpanKind, status::StatusCode},
};
use types::unix_nanos;
use xds::Tracing;

use super::{ClientSpan, ClientSpans, Trace};

/// What all spans of a request are made from.
pub(super) struct SpanBuilder<'a> {
    pub(super) stream_info: &'a StreamInfo,
    pub(super) http: &'a HttpInfo,
    pub(super) tracing: &'a Tracing,
    pub(super) trace: &'a Trace,
}

impl SpanBuilder<'_> {
    /// The server span, and a client span for each attempt.
    pub(super) fn spans(&self, client_spans: Option<&ClientSpans>) -> Vec<Span> {
        let mut spans: Vec<_> = self.trace.server_span_id.map(|id| self.server_span(id)).into_iter().collect();
        let attempts = client_spans.map_or(&[][..], |client| &client.spans);
        spans.extend(attempts.iter().enumerate().map(|(index, attempt)| {
            let is_last = index + 1 == attempts.len();
            self.client_span(attempt, index, is_last)
        }));
        if spans.is_empty() {
            spans.push(self.local_reply_span());
        }
        spans
    }

    fn server_span(&self, id: u64) -> Span {
        let stream_info = self.stream_info;
        let http = self.http;
        let mut attributes = self.attributes();
        attributes.add("client.address", http.client.unwrap_or(stream_info.connection.peer_address.ip()).to_string());
        attributes.add("network.peer.address", stream_info.connection.peer_address.ip().to_string());
        attributes.add("network.peer.port", i64::from(stream_info.connection.peer_address.port()));
        attributes.response_status(http.status);
        Span {
            name: self.name(false),
            kind: SpanKind::Server.into(),
            parent_span_id: parent(self.trace.parent),
            status: self.status(http.status, 500),
            attributes: attributes.0,
            ..self.span(id, stream_info.started, stream_info.started + stream_info.duration)
        }
    }

    fn client_span(&self, attempt: &ClientSpan, index: usize, is_last: bool) -> Span {
        let stream_info = self.stream_info;
        let mut attributes = self.attributes();
        attributes.add("network.peer.address", attempt.endpoint.ip().to_string());
        attributes.add("network.peer.port", i64::from(attempt.endpoint.port()));
        if index > 0 {
            attributes.add("http.request.resend_count", i64::try_from(index).unwrap_or(i64::MAX));
        }
        let end = stream_info.started + stream_info.duration;
        let end = attempt.end_time.filter(|_| !is_last).unwrap_or(end);
        // Without a server span, a delay before the first attempt would look like the caller's own work.
        let start_time =
            if index == 0 && self.trace.server_span_id.is_none() { stream_info.started } else { attempt.start_time };
        let status = match &attempt.outcome {
            Ok(status) => {
                attributes.response_status(*status);
                self.status(*status, 400)
            }
            Err(reason) => {
                attributes.add("error.type", reason.clone());
                Some(failed(reason.clone()))
            }
        };
        Span {
            name: self.name(true),
            kind: SpanKind::Client.into(),
            parent_span_id: parent(self.trace.client_span_parent()),
            status,
            attributes: attributes.0,
            ..self.span(attempt.id, start_time, end)
        }
    }

    /// A request that got a local reply.
    fn local_reply_span(&self) -> Span {
        let stream_info = self.stream_info;
        let http = self.http;
        let mut attributes = self.attributes();
        attributes.response_status(http.status);
        Span {
            name: self.name(true),
            kind: SpanKind::Client.into(),
            parent_span_id: parent(self.trace.parent),
            status: self.status(http.status, 400),
            attributes: attributes.0,
            ..self.span(super::context::new_id(), stream_info.started, stream_info.started + stream_info.duration)
        }
    }

    fn span(&self, id: u64, start: SystemTime, end: SystemTime) -> Span {
        Span {
            trace_id: self.trace.id.to_be_bytes().to_vec(),
            span_id: id.to_be_bytes().to_vec(),
            trace_state: self.trace.state.clone(),
            start_time_unix_nano: unix_nanos(start),
            end_time_unix_nano: unix_nanos(end),
            // The lowest byte has the flags of W3C's `traceparent`.
            flags: 1,
            ..Span::default()
        }
    }

    /// Method and service. A path would make span names high-cardinality.
    fn name(&self, is_client: bool) -> String {
        let configured = self.tracing.operation(self.stream_info, is_client && self.trace.server_span_id.is_some());
        configured.filter(|name| !name.is_empty()).unwrap_or_else(|| {
            let method = &self.http.method;
            let service = &self.stream_info.destination.service.host;
            if service.is_empty() { method.clone() } else { format!("{method} {service}") }
        })
    }

    fn attributes(&self) -> Attributes {
        let Self { stream_info, http, .. } = self;
        let own = match stream_info.direction {
            Direction::Inbound => &stream_info.destination.workload,
            Direction::Outbound => &stream_info.source.workload,
        };
        let mut all = Attributes::default();
        all.add("http.request.method", http.method.clone());
        let path = truncated(&http.path, self.tracing.path_bytes_max);
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        all.add("url.path", path.to_owned());
        all.add("url.query", query.to_owned());
        all.add("url.scheme", if stream_info.connection.tls { "https" } else { "http" }.to_owned());
        all.add("server.address", filters::without_port(&http.authority).to_owned());
        all.add("network.protocol.version", stream_info.protocol().unwrap_or_default().replace("HTTP/", ""));
        all.add("user_agent.original", http.user_agent.clone());
        all.add("http.request.body.size", i64::try_from(stream_info.bytes_received).unwrap_or(i64::MAX));
        all.add("http.response.body.size", i64::try_from(stream_info.bytes_sent).unwrap_or(i64::MAX));
        if http.grpc {
            all.add("rpc.system", "grpc".to_owned());
        }
        if let Some(status) = http.grpc_status {
            all.add("rpc.grpc.status_code", i64::from(status));
        }
        all.add("component", "proxy".to_owned());
        all.add("direction", direction(stream_info).to_owned());
        all.add("guid:x-request-id", http.request_id.clone());
        all.add("response_flags", stream_info.flags.text());
        all.add("meshstore.outcome", stream_info.outcome.name());
        all.add("upstream_cluster", stream_info.cluster.clone());
        all.add("istio.canonical_service", own.canonical_service().to_owned());
        all.add("istio.canonical_revision", own.canonical_revision().to_owned());
        all.add("istio.namespace", own.namespace.clone());
        for (name, value) in self.tracing.tags(stream_info) {
            all.add(name, value);
        }
        all
    }

    /// `error_from`: the lowest status that is an error for this side.
    fn status(&self, status: u16, error_from: u16) -> Option<Status> {
        let grpc = self.http.grpc_status.filter(|status| *status != 0);
        if grpc.is_none() && status != 0 && status < error_from {
            return None;
        }
        let flags = self.stream_info.flags.text();
        let reason = self.http.details.clone().or_else(|| (flags != "-").then(|| format!("response flags {flags}")));
        Some(failed(reason.unwrap_or_default()))
    }
}

fn direction(stream_info: &StreamInfo) -> &'static str {
    match stream_info.direction {
        Direction::Inbound => "inbound",
        Direction::Outbound => "outbound",
    }
}

fn failed(message: String) -> Status {
    Status { message, code: StatusCode::Error.into() }
}

/// A span without a parent is the root span.
fn parent(id: u64) -> Vec<u8> {
    if id == 0 { Vec::new() } else { id.to_be_bytes().to_vec() }
}

fn truncated(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// The attributes that have a value.
#[derive(Default)]
pub(super) struct Attributes(pub(super) Vec<KeyValue>);

impl Attributes {
    pub(super) fn add(&mut self, name: &str, value: impl Into<Attribute>) {
        if let Attribute(Some(value)) = value.into() {
            let value = Some(AnyValue { value: Some(value) });
            self.0.push(KeyValue { key: name.to_owned(), value, ..KeyValue::default() });
        }
    }

    fn response_status(&mut self, status: u16) {
        if status != 0 {
            self.add("http.response.status_code", i64::from(status));
        }
        if status >= 500 {
            self.add("error.type", status.to_string());
        }
    }
}

/// A value, or `None` for an empty string.
pub(super) struct Attribute(Option<Value>);

impl From<String> for Attribute {
    fn from(text: String) -> Self {
        Self((!text.is_empty()).then_some(Value::StringValue(text)))
    }
}

impl From<i64> for Attribute {
    fn from(number: i64) -> Self {
        Self(Some(Value::IntValue(number)))
    }
}
