//! How many fields a request to each method of the control plane port may have.

use net::DecodeLimit;
use prost::Message;
use proto::{
    envoy::{
        config::core::v3::Extension,
        data::accesslog::v3::HttpAccessLogEntry,
        service::{
            accesslog::v3::StreamAccessLogsMessage,
            discovery::v3::{DeltaDiscoveryRequest, DiscoveryRequest},
        },
    },
    federation::WatchUpdatesRequest,
    mesh::{
        AccessLogEntries, AccessLogEntry, ApplyRequest, DeleteRequest, PlanRequest, ProxyReport, ReportedEdge,
        ResourceName,
    },
    opentelemetry::{collector::trace::v1::ExportTraceServiceRequest, trace::v1::Span},
};

/// The fields of `StreamAccessLogsMessage` that enclose its entries.
#[derive(Message)]
struct AccessLogsEnvelope {
    #[prost(message, optional, tag = "2")]
    http_logs: Option<()>,
    #[prost(message, optional, tag = "3")]
    tcp_logs: Option<()>,
}

/// The fields of `ExportTraceServiceRequest` that enclose its spans.
#[derive(Message)]
struct ExportEnvelope {
    #[prost(message, optional, tag = "1")]
    resource_spans: Option<ResourceSpansEnvelope>,
}

#[derive(Message)]
struct ResourceSpansEnvelope {
    #[prost(message, optional, tag = "2")]
    scope_spans: Option<()>,
}

/// The limit that keeps a decoded request to the gRPC method `/SERVICE/METHOD` at about `bytes_max`. A method whose
/// requests can be longer than some 500 KB needs its own arm.
pub fn decode_limit(path: &str, bytes_max: usize) -> DecodeLimit {
    let of = match path.rsplit('/').next().unwrap_or_default() {
        "DeltaAggregatedResources" => DecodeLimit::of::<DeltaDiscoveryRequest, Extension>,
        "StreamAggregatedResources" => DecodeLimit::of::<DiscoveryRequest, Extension>,
        "StreamAccessLogs" => DecodeLimit::of_batch::<StreamAccessLogsMessage, HttpAccessLogEntry, AccessLogsEnvelope>,
        "Export" => DecodeLimit::of_batch::<ExportTraceServiceRequest, Span, ExportEnvelope>,
        "LogRequests" => DecodeLimit::of_batch::<AccessLogEntries, AccessLogEntry, ()>,
        "Report" => DecodeLimit::of_batch::<ProxyReport, ReportedEdge, ()>,
        "Apply" => DecodeLimit::of::<ApplyRequest, ResourceName>,
        "Plan" => DecodeLimit::of::<PlanRequest, ResourceName>,
        "Delete" => DecodeLimit::of::<DeleteRequest, ResourceName>,
        "WatchUpdates" => DecodeLimit::of::<WatchUpdatesRequest, [String; 2]>,
        _ => DecodeLimit::of_any::<[u8; 256]>,
    };
    of(bytes_max)
}
