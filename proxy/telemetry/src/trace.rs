//! The trace of a request, if it is sampled: its spans and their parents.
//!
//! - A request that arrives at its workload, or at a gateway, has a server span. Each attempt that a proxy sends to
//!   another workload has a client span.
//! - Applications need not know of tracing. They only propagate the headers to the services that they call.

mod context;
mod export;
mod span;

use std::{net::SocketAddr, time::SystemTime};

use filters::{Direction, StreamInfo};
use message::Headers;
use xds::{HttpConfig, Tracing};

use self::{
    context::{ExtractedContext, SpanContext},
    span::SpanBuilder,
};
use super::Telemetry;

/// With this header, a client requests a trace of its request.
const CLIENT_TRACE_ID: &str = "x-client-trace-id";

/// The sampled trace of one request.
#[derive(Debug)]
pub struct Trace {
    /// The trace ID.
    pub id: u128,
    /// The parent span of the request; 0 for a root span.
    parent: u64,
    /// The server span. `None`: there are only client spans.
    pub server_span_id: Option<u64>,
    /// The vendor-specific `tracestate`.
    state: String,
    has_client_spans: bool,
    propagates: bool,
}

impl Trace {
    /// Continues or starts the trace of a request, and injects the trace context. `None`: it is not sampled.
    pub fn begin(config: &HttpConfig, headers: &mut Headers) -> Option<Self> {
        let tracing = config.tracing.as_ref()?;
        let incoming = ExtractedContext::extract(headers);
        let is_sampled = incoming.sampled.unwrap_or_else(|| tracing.samples(headers.contains(CLIENT_TRACE_ID)));
        if !is_sampled {
            if tracing.propagates {
                context::inject_unsampled(headers, incoming.context);
            }
            return None;
        }
        if incoming.context.is_none() {
            context::remove_state(headers);
        }
        let new_trace = || (rand::random(), 0);
        let (id, parent) = incoming.context.map_or_else(new_trace, |SpanContext { trace, span }| (trace, span));
        let (has_server_span, has_client_spans) = span_kinds(tracing, config);
        let server_span_id = has_server_span.then(context::new_id);
        let trace = Self {
            id,
            parent,
            server_span_id,
            state: context::state(headers),
            has_client_spans,
            propagates: tracing.propagates,
        };
        if let Some(span) = server_span_id.filter(|_| trace.propagates) {
            SpanContext { trace: id, span }.inject(headers);
        }
        Some(trace)
    }

    /// The client spans of this request.
    pub fn client_spans(&self) -> Option<ClientSpans> {
        let trace = self.id;
        let propagates = self.propagates;
        self.has_client_spans.then(|| ClientSpans { trace, propagates, spans: Vec::new() })
    }

    /// The parent of the client spans.
    fn client_span_parent(&self) -> u64 {
        self.server_span_id.unwrap_or(self.parent)
    }
}

/// Whether the request has a server span, and whether it has client spans.
fn span_kinds(tracing: &Tracing, config: &HttpConfig) -> (bool, bool) {
    let is_inbound = config.direction == Direction::Inbound;
    (is_inbound || config.is_edge_proxy || tracing.spawns_upstream_span, !is_inbound || tracing.spawns_upstream_span)
}

impl Telemetry {
    /// Queues the spans of a request that has completed.
    pub fn trace(
        &self,
        tracing: &Tracing,
        stream_info: &StreamInfo,
        trace: &Trace,
        client_spans: Option<&ClientSpans>,
    ) {
        let Some(http) = &stream_info.http else { return };
        for span in (SpanBuilder { stream_info, http, tracing, trace }).spans(client_spans) {
            self.spans.push((tracing.target.clone(), span));
        }
    }
}

/// The trace that the headers name, sampled or not, and the parent span of the request.
pub fn trace_of(headers: &Headers) -> Option<(u128, u64)> {
    ExtractedContext::extract(headers).context.map(|context| (context.trace, context.span))
}

/// The client spans of one request.
#[derive(Debug)]
pub struct ClientSpans {
    trace: u128,
    propagates: bool,
    spans: Vec<ClientSpan>,
}

/// One request to an endpoint.
#[derive(Debug)]
pub(crate) struct ClientSpan {
    pub(crate) id: u64,
    pub(crate) start_time: SystemTime,
    pub(crate) endpoint: SocketAddr,
    /// When the response's head arrived, or the attempt failed.
    pub(crate) end_time: Option<SystemTime>,
    /// The response's status, or why there is none.
    pub(crate) outcome: Result<u16, String>,
}

impl ClientSpans {
    /// Begins the span of an attempt, and writes its context into the request's `headers` if that is propagated.
    pub fn begin(&mut self, headers: &mut Headers, endpoint: SocketAddr) {
        let id = context::new_id();
        if self.propagates {
            SpanContext { trace: self.trace, span: id }.inject(headers);
        }
        let outcome = Err("timeout".to_owned());
        self.spans.push(ClientSpan { id, start_time: SystemTime::now(), endpoint, end_time: None, outcome });
    }

    /// Ends the span of the last attempt with its outcome.
    pub fn end(&mut self, outcome: Result<u16, String>) {
        if let Some(span) = self.spans.last_mut() {
            (span.end_time, span.outcome) = (Some(SystemTime::now()), outcome);
        }
    }
}
