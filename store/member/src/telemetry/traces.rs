//! Traces of gRPC calls, sent to a collector by OTLP.
//!
//! - If a call carries a trace context, the parent's sampling decision applies. Of the other calls, a configured
//!   fraction is sampled at random.
//! - Calls do not wait for the collector. If the queue is full, spans are dropped, and a log message says so.
//!
//! Source: W3C Trace Context; OpenTelemetry's semantic conventions for gRPC, as in etcd.

use http::HeaderMap;
use opentelemetry::{
    Context, KeyValue,
    propagation::{Extractor, TextMapPropagator},
    trace::{Span as _, SpanKind, Status, Tracer, TracerProvider},
};
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::{
    Resource,
    propagation::TraceContextPropagator,
    trace::{Sampler, SdkTracer, SdkTracerProvider, Span as SdkSpan},
};
use tonic::Code;

use crate::{config::traces::TraceConfig, error::ServerError};

/// Codes that count as errors of the server.
const SERVER_ERRORS: [usize; 6] = [
    Code::Unknown as usize,
    Code::DeadlineExceeded as usize,
    Code::Unimplemented as usize,
    Code::Internal as usize,
    Code::Unavailable as usize,
    Code::DataLoss as usize,
];

/// Creates and exports spans.
#[derive(Debug)]
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

/// A traced call.
#[derive(Debug)]
pub(crate) struct Span(SdkSpan);

impl Traces {
    /// Creates the exporter. Call it in the tokio runtime that is to send the spans.
    pub(crate) fn new(config: &TraceConfig) -> Result<Self, ServerError> {
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(format!("http://{}", config.address)).build();
        let exporter = exporter
            .map_err(|error| ServerError::Traces { address: config.address.clone(), reason: error.to_string() })?;
        let instance = config.instance_id.clone().map(|id| KeyValue::new("service.instance.id", id));
        let resource = Resource::builder().with_service_name(config.service_name.clone()).with_attributes(instance);
        let ratio_sampler = Sampler::TraceIdRatioBased(f64::from(config.samples_per_million) / 1e6);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(ratio_sampler)))
            .build();
        Ok(Self { tracer: provider.tracer("meshstore"), provider })
    }

    /// Starts a span; `None` if the call is not traced.
    pub(crate) fn begin(&self, headers: &HeaderMap, service: &str, method: &str) -> Option<Box<Span>> {
        let parent_context =
            TraceContextPropagator::new().extract_with_context(&Context::new(), &HeaderExtractor(headers));
        let span = self.tracer.span_builder(format!("{service}/{method}")).with_kind(SpanKind::Server);
        let mut span = span.start_with_context(&self.tracer, &parent_context);
        if !span.is_recording() {
            return None;
        }
        span.set_attributes([
            KeyValue::new("rpc.system", "grpc"),
            KeyValue::new("rpc.service", service.to_owned()),
            KeyValue::new("rpc.method", method.to_owned()),
        ]);
        Some(Box::new(Span(span)))
    }

    /// Flushes the remaining spans. Blocks for a few seconds at most.
    pub(crate) fn shutdown(&self) {
        // The exporter logs its own errors.
        drop(self.provider.shutdown());
    }
}

impl Span {
    /// Ends the span with a gRPC code.
    pub(crate) fn end(mut self, code: usize) {
        self.0.set_attribute(KeyValue::new("rpc.grpc.status_code", i64::try_from(code).unwrap_or(i64::MAX)));
        if SERVER_ERRORS.contains(&code) {
            self.0.set_status(Status::error(""));
        }
        self.0.end();
    }
}

/// Lets a propagator read HTTP headers.
struct HeaderExtractor<'a>(&'a HeaderMap);

impl Extractor for HeaderExtractor<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
