//! Exports spans to the control plane over OTLP.
//!
//! - An unresponsive control plane does not delay requests. Spans wait in a bounded queue, and the overflow is dropped
//!   and counted.

use std::{collections::HashMap, sync::Arc, time::Duration};

use agent::ServerConnections;
use proto::opentelemetry::{
    collector::trace::v1::{ExportTraceServiceRequest, trace_service_client::TraceServiceClient},
    common::v1::InstrumentationScope,
    resource::v1::Resource,
    trace::v1::{ResourceSpans, ScopeSpans, Span},
};
use tokio::time::{sleep, timeout};
use tonic::{
    Code, Request, Status,
    metadata::{AsciiMetadataKey, AsciiMetadataValue},
    transport::Channel,
};
use xds::SpanTarget;

use super::span::Attributes;
use crate::Telemetry;

/// Timeout of one call.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts to send a batch, and the backoff between them.
const ATTEMPTS: usize = 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Telemetry {
    /// Exports spans as they arrive.
    pub async fn send_spans(&self, mut connections: ServerConnections) {
        loop {
            let mut by_target = HashMap::<Arc<SpanTarget>, Vec<Span>>::new();
            for (target, span) in self.spans.next().await {
                by_target.entry(target).or_default().push(span);
            }
            for (target, spans) in by_target {
                let count = spans.len();
                if !self.send_batch(&mut connections, &target, spans).await {
                    self.spans.count_dropped(count);
                }
            }
        }
    }

    /// Returns false if the control plane has not accepted the spans.
    async fn send_batch(&self, connections: &mut ServerConnections, target: &SpanTarget, spans: Vec<Span>) -> bool {
        let message = ExportTraceServiceRequest { resource_spans: vec![self.resource_spans(target, spans)] };
        for _ in 0..ATTEMPTS {
            let channel = connections.next().await.channel;
            match timeout(TIMEOUT, export(channel, target, message.clone())).await {
                Ok(Ok(())) => return true,
                Ok(Err(status)) if !is_retryable(&status) => {
                    tracing::debug!(error = net::call_error(&status), "the control plane rejects spans");
                    return false;
                }
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
        false
    }

    fn resource_spans(&self, target: &SpanTarget, spans: Vec<Span>) -> ResourceSpans {
        let workload = &self.own().workload;
        let own = || format!("{}.{}", workload.canonical_service(), workload.namespace);
        let mut attributes = Attributes::default();
        let name = if target.service_name.is_empty() { own() } else { target.service_name.clone() };
        attributes.add("service.name", name);
        attributes.add("service.namespace", workload.namespace.clone());
        attributes.add("service.version", workload.version.clone());
        attributes.add("service.instance.id", workload.name.clone());
        let scope = InstrumentationScope {
            name: "meshstore-proxy".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..InstrumentationScope::default()
        };
        ResourceSpans {
            resource: Some(Resource { attributes: attributes.0, ..Resource::default() }),
            scope_spans: vec![ScopeSpans { scope: Some(scope), spans, schema_url: String::new() }],
            schema_url: String::new(),
        }
    }
}

async fn export(channel: Channel, target: &SpanTarget, message: ExportTraceServiceRequest) -> Result<(), Status> {
    let mut request = Request::new(message);
    for (name, value) in &target.metadata {
        if let (Ok(name), Ok(value)) = (name.parse::<AsciiMetadataKey>(), value.parse::<AsciiMetadataValue>()) {
            request.metadata_mut().insert(name, value);
        }
    }
    TraceServiceClient::new(channel).export(request).await.map(drop)
}

/// Whether the error is retryable. Source: OTLP.
fn is_retryable(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::OutOfRange
            | Code::Unavailable
            | Code::DataLoss
            | Code::ResourceExhausted
            | Code::Unknown
    )
}
