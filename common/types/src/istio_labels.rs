//! The labels of Istio's standard metrics, as each proxy and the mesh-wide metrics have them.

/// `source` or `destination`: the side whose proxy reports the metric.
pub const REPORTER: &str = "reporter";
/// The labels of the source workload. The mesh-wide metrics leave out the last one.
pub const SOURCE: [&str; 8] = [
    "source_workload",
    "source_workload_namespace",
    "source_principal",
    "source_app",
    "source_version",
    "source_canonical_service",
    "source_canonical_revision",
    "source_cluster",
];
/// The labels of the destination workload, in the same order as those of the source.
pub const DESTINATION: [&str; 8] = [
    "destination_workload",
    "destination_workload_namespace",
    "destination_principal",
    "destination_app",
    "destination_version",
    "destination_canonical_service",
    "destination_canonical_revision",
    "destination_cluster",
];
/// The host, the name and the namespace of the service.
pub const SERVICE: [&str; 3] = ["destination_service", "destination_service_name", "destination_service_namespace"];
/// `mutual_tls`, `none` or [`UNKNOWN`].
pub const SECURITY_POLICY: &str = "connection_security_policy";
/// `http`, `grpc` or `tcp`.
pub const PROTOCOL: &str = "request_protocol";
/// The HTTP status.
pub const RESPONSE_CODE: &str = "response_code";
/// The label with the gRPC status. Its value is empty for other requests than gRPC.
pub const GRPC_STATUS: &str = "grpc_response_status";
/// Envoy's response flags.
pub const RESPONSE_FLAGS: &str = "response_flags";

/// The value of a label that is not known.
pub const UNKNOWN: &str = "unknown";

/// The value of a label, for which an empty string means that it is not known.
pub fn or_unknown(text: &str) -> String {
    if text.is_empty() { UNKNOWN } else { text }.to_owned()
}
