//! The settings of a listener that are no filter: whom it trusts, how it keeps connections, and what it reports.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use crate::Source;

/// One setting of a listener, with the field that it comes from.
#[derive(Clone, Debug, PartialEq)]
pub struct Setting {
    /// The field or key.
    pub source: Source,
    /// The setting.
    pub kind: SettingKind,
}

/// The settings that a listener can have.
#[derive(Clone, Debug, PartialEq)]
pub enum SettingKind {
    /// Whether each connection begins with a header of the PROXY protocol.
    ProxyProtocol(bool),
    /// The destination port in a PROXY protocol header that means that the load balancer has terminated TLS.
    HttpsPort(u32),
    /// Whether the URL of a request has the host and the port that a trusted proxy has forwarded.
    TrustForwardedHost(bool),
    /// The IP addresses and CIDR ranges of the load balancers whose forwarded host and scheme are believed.
    TrustedRanges(Vec<String>),
    /// The number of proxies in front whose entries in `X-Forwarded-For` are believed.
    TrustedProxies(u32),
    /// The SPIFFE IDs of the mesh's gateways. A sidecar believes the client's address and the API client that they
    /// forward.
    Gateways(Arc<[String]>),
    /// How long an HTTP connection may be without a request, or a UDP session without a datagram.
    IdleTimeout(Duration),
    /// How long the proxy waits for its open requests and connections when it stops. All its listeners agree.
    DrainTime(Duration),
    /// The value of the header `Server` in all responses. If it is empty, responses keep their own.
    ServerHeader(String),
    /// Paths are normalized as in nginx, which also merges and unescapes slashes.
    NginxPaths,
    /// Requests are traced.
    Tracing(Arc<Tracing>),
    /// Requests and connections are logged.
    AccessLog(Arc<AccessLog>),
    /// Some metrics are turned off, or have other labels.
    MetricOverrides(Arc<[MetricOverride]>),
}

/// How requests are traced. Spans go to the control plane, which forwards them.
#[derive(Clone, Debug, PartialEq)]
pub struct Tracing {
    /// The names of the backends that get the spans. There is at least one.
    pub backends: Vec<String>,
    /// The name of the workload in spans.
    pub service_name: String,
    /// The share of the new traces that are sampled, from 0 to 100.
    pub sampling_percent: f64,
    /// Whether an Envoy samples requests by their `X-Request-Id`.
    pub samples_by_request_id: bool,
    /// Whether the backend of a request gets its trace context.
    pub propagates_context: bool,
    /// More attributes of each span, by name.
    pub tags: BTreeMap<String, SpanTag>,
}

/// Where the value of a span's attribute comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpanTag {
    /// A literal value.
    Literal(String),
    /// The name of an environment variable of the proxy, and the default value.
    Environment(String, String),
    /// The name of a request header, and the default value.
    Header(String, String),
    /// A format string with Envoy's command operators.
    Format(String),
}

/// One access log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessLog {
    /// Where the entries go.
    pub sink: LogSink,
    /// A CEL expression that selects the entries. `None` selects all.
    pub condition: Option<String>,
}

/// Where the entries of an access log go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogSink {
    /// To the control plane, for the backend with this name.
    Backend(String),
    /// To a file of the proxy's host.
    File {
        /// The file's path.
        path: String,
        /// The form of an entry.
        format: LogFormat,
        /// Whether an empty value is left out. Otherwise it is written as `-`.
        omits_empty_values: bool,
    },
}

/// The form of an entry in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// The format of a line.
    Text(String),
    /// A JSON object, with the format of each field.
    Json(BTreeMap<String, String>),
}

/// The changes to one of Istio's metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricOverride {
    /// Its name in a `Telemetry`, such as `REQUEST_COUNT`.
    pub metric: &'static str,
    /// Whether the metric is not recorded.
    pub is_disabled: bool,
    /// The CEL expression of each changed label. `None` removes the label.
    pub labels: BTreeMap<String, Option<String>>,
}
