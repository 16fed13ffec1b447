//! Istio's `Telemetry`: which requests are traced and logged, and the labels of metrics.
//!
//! - A resource holds for the whole mesh in the root namespace, for its namespace, or for the workloads of its selector.
//!   What a narrower one leaves out is that of the wider one: see `merged`.
//! - Providers are [`TelemetryBackend`](super::telemetry_backend::TelemetryBackend)s and `extensionProviders`.
//! - `compile/telemetry.rs` turns the resources of a proxy into Envoy's tracing and access logs.

mod merged;
mod validate;

use std::collections::BTreeMap;

use super::{
    ConfigKind, Names,
    check::Check,
    peer_authentication::MatchLabels,
    policy_scope::{Scope, TargetRef},
};
use crate::document::{
    Unsupported,
    field::{choice, message},
};

pub use merged::{MetricOverride, Overrides, Side, is_for};

message! {
    /// Traces, access logs and metrics of workloads.
    Telemetry {
        /// Unset means all workloads of the namespace, or of the mesh in the root namespace.
        selector: Option<MatchLabels>,
        /// The older form of `target_refs`.
        target_ref: Option<Box<TargetRef>>,
        /// Instead of `selector`: Gateways, their classes, or Services.
        target_refs: Vec<TargetRef>,
        tracing: Vec<Tracing>,
        metrics: Vec<Metrics>,
        access_logging: Vec<AccessLogging>,
    }
}

message! {
    /// Which requests are traced. Later entries replace what earlier ones set.
    Tracing {
        r#match: Option<ModeMatch>,
        /// Names of `TelemetryBackend`s. Without any, all that take traces.
        providers: Vec<ProviderRef>,
        /// The share of requests without a trace that get one. By default 1.
        random_sampling_percentage: Option<f64>,
        disable_span_reporting: Option<bool>,
        custom_tags: BTreeMap<String, CustomTag>,
        /// Whether an Envoy chooses requests by their `x-request-id`, which is the default.
        use_request_id_for_trace_sampling: Option<bool>,
        /// Do not pass the trace on to the called service.
        disable_context_propagation: Option<bool>,
        /// Add `istio.canonical_service`, `istio.canonical_revision`, `istio.namespace` and `istio.mesh_id`. By default true.
        enable_istio_tags: Option<bool>,
    }
}

message! {
    ModeMatch {
        mode: WorkloadMode,
    }
}

choice! {
    /// `CLIENT`: requests that the workload sends, and all of a gateway. `SERVER`: those that it gets.
    WorkloadMode { ClientAndServer = "CLIENT_AND_SERVER", Client = "CLIENT", Server = "SERVER", }
}

message! {
    ProviderRef {
        name: String,
    }
}

message! {
    /// A tag of spans. It has exactly one field.
    CustomTag {
        literal: Option<LiteralTag>,
        /// A variable of the proxy's environment.
        environment: Option<NamedTag>,
        /// A header of the request.
        header: Option<NamedTag>,
        formatter: Option<FormattedTag>,
    }
}

message! {
    LiteralTag {
        value: String,
    }
}

message! {
    NamedTag {
        name: String,
        default_value: String,
    }
}

message! {
    FormattedTag {
        /// In Envoy's format language, for example `%REQ(USER-AGENT)%`.
        value: String,
    }
}

message! {
    Metrics {
        /// Has no effect: the settings hold for the metrics of all back ends.
        providers: Vec<ProviderRef>,
        overrides: Vec<MetricsOverride>,
    }
}

message! {
    MetricsOverride {
        /// Unset means all metrics.
        r#match: Option<MetricMatch>,
        disabled: Option<bool>,
        /// By the name of the label.
        tag_overrides: BTreeMap<String, TagOverride>,
    }
}

message! {
    MetricMatch {
        metric: Metric,
        mode: WorkloadMode,
    }
}

choice! {
    Metric {
        All = "ALL_METRICS",
        RequestCount = "REQUEST_COUNT",
        RequestDuration = "REQUEST_DURATION",
        RequestSize = "REQUEST_SIZE",
        ResponseSize = "RESPONSE_SIZE",
        TcpOpenedConnections = "TCP_OPENED_CONNECTIONS",
        TcpClosedConnections = "TCP_CLOSED_CONNECTIONS",
        TcpSentBytes = "TCP_SENT_BYTES",
        TcpReceivedBytes = "TCP_RECEIVED_BYTES",
        GrpcRequestMessages = "GRPC_REQUEST_MESSAGES",
        GrpcResponseMessages = "GRPC_RESPONSE_MESSAGES",
    }
}

message! {
    TagOverride {
        operation: TagOperation,
        /// An expression in CEL, for example `request.url_path`.
        value: String,
    }
}

choice! {
    TagOperation { Upsert = "UPSERT", Remove = "REMOVE", }
}

message! {
    /// Which requests and connections are logged.
    AccessLogging {
        r#match: Option<ModeMatch>,
        /// Names of `TelemetryBackend`s and `extensionProviders`. Without any, all back ends that take logs.
        providers: Vec<ProviderRef>,
        disabled: Option<bool>,
        filter: Option<LogFilter>,
    }
}

message! {
    LogFilter {
        /// In CEL, for example `response.code >= 400`. Only what it is true for is logged.
        expression: String,
    }
}

impl ConfigKind for Telemetry {
    const NAMES: Names = Names {
        kind: "Telemetry",
        group: "telemetry.istio.io",
        versions: &["v1", "v1alpha1"],
        plural: "telemetries",
        short: &["telemetry"],
    };

    const UNSUPPORTED: &'static [Unsupported] = &[
        Unsupported::ignored("Metrics", &["reportingInterval"], "proxies report their metrics at a fixed interval"),
        Unsupported::refused("MetricMatch", &["customMetric"], "proxies have only the standard metrics"),
    ];

    fn validate(&self, check: &mut Check) {
        validate::validate(self, check);
    }
}

impl Telemetry {
    /// The fields that name its workloads.
    pub fn scope(&self) -> Scope<'_> {
        Scope {
            selector: self.selector.as_ref(),
            target_ref: self.target_ref.as_deref(),
            target_refs: &self.target_refs,
        }
    }

    /// Whether it holds for a whole namespace or mesh.
    pub fn is_wide(&self) -> bool {
        self.labels().is_none() && !self.scope().has_targets()
    }

    /// The labels that it selects workloads by, if any.
    pub fn labels(&self) -> Option<&BTreeMap<String, String>> {
        self.selector.as_ref().map(|selector| &selector.match_labels).filter(|labels| !labels.is_empty())
    }
}
