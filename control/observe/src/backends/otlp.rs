//! OTLP over gRPC.
//!
//! - Messages are queued encoded. Protobuf decodes concatenated messages as one message with all their spans.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use net::{Connector, RawCodec, call_error};
use prost::Message;
use proto::opentelemetry::collector::trace::v1::ExportTraceServiceResponse;
use tonic::{
    Code, Request, Status,
    client::Grpc,
    metadata::MetadataMap,
    transport::{Channel, Endpoint},
};

use super::{
    exporter::{ExportAck, ExportError, Exporter, SettingsError, Signal, TelemetryData},
    messages,
    secrets::{sensitive_headers, url},
};

pub(super) struct Otlp {
    channel: Channel,
    headers: MetadataMap,
}

impl Otlp {
    /// `endpoint`: for example `http://collector:4317`.
    pub(super) fn new(endpoint: &str, headers: &BTreeMap<String, String>) -> Result<Self, SettingsError> {
        let uri = url(endpoint)?;
        let connector = Connector::for_url(&uri, tls::H2)?;
        let headers = MetadataMap::from_headers(sensitive_headers(headers)?);
        Ok(Self { channel: Endpoint::from(uri).connect_with_connector_lazy(connector), headers })
    }

    async fn export(&self, path: &'static str, batch: Bytes) -> Result<ExportAck, Status> {
        let mut client = Grpc::new(self.channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(net::connect_error(&error)))?;
        let mut request = Request::new(Ok(batch));
        *request.metadata_mut() = self.headers.clone();
        let encoded = client.unary(request, PathAndQuery::from_static(path), RawCodec).await?.into_inner();
        // The responses for all signals have the same form.
        let response =
            ExportTraceServiceResponse::decode(encoded).map_err(|error| Status::internal(error.to_string()))?;
        let partial = response.partial_success.unwrap_or_default();
        Ok(ExportAck { rejected: u64::try_from(partial.rejected_spans).unwrap_or(0), reason: partial.error_message })
    }
}

impl Exporter for Otlp {
    fn encode(&self, data: &TelemetryData<'_>) -> Option<Bytes> {
        Some(match data {
            TelemetryData::Traces(spans) => spans.encode_to_vec().into(),
            TelemetryData::Metrics(metrics) => messages::metrics(metrics).encode_to_vec().into(),
            TelemetryData::Logs(logs) => logs.encode_to_vec().into(),
        })
    }

    fn send(&self, signal: Signal, batch: Bytes) -> BoxFuture<'_, Result<ExportAck, ExportError>> {
        let path = match signal {
            Signal::Traces => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
            Signal::Metrics => "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
            Signal::Logs | Signal::Audit | Signal::Alerts => {
                "/opentelemetry.proto.collector.logs.v1.LogsService/Export"
            }
        };
        Box::pin(async move { self.export(path, batch).await.map_err(|status| error(&status)) })
    }
}

/// A collector without a service for the signal, or that cannot decode the batch, will never accept it. Wrong
/// credentials can be fixed; until then the batch stays queued.
fn error(status: &Status) -> ExportError {
    let text = call_error(status);
    match status.code() {
        Code::InvalidArgument | Code::Unimplemented | Code::OutOfRange | Code::FailedPrecondition => {
            ExportError::Permanent(text)
        }
        _ => ExportError::Retryable(text),
    }
}
