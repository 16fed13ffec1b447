//! The documents of the JSON API. `control/dashboard/app/api.ts` describes each field.

use serde::Serialize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Numbers {
    pub(crate) requests_per_second: f64,
    pub(crate) error_percent: f64,
    pub(crate) client_error_percent: f64,
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
    pub(crate) connections_per_second: f64,
    pub(crate) request_bytes_per_second: f64,
    pub(crate) response_bytes_per_second: f64,
}

/// In order: the worse comes later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Health {
    #[default]
    Idle,
    Healthy,
    Degraded,
    Failing,
    Down,
}

impl Health {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
            Self::Down => "down",
        }
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct MemberProblem {
    pub(crate) name: String,
    pub(crate) problem: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Graph {
    pub(crate) until: u64,
    pub(crate) seconds: u64,
    pub(crate) total: Numbers,
    pub(crate) nodes: Vec<GraphNode>,
    pub(crate) edges: Vec<GraphEdge>,
    pub(crate) proxies_with_problems: usize,
    pub(crate) proxies: usize,
    pub(crate) problems: Vec<MemberProblem>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeKind {
    Client,
    Gateway,
    Service,
    Version,
    Namespace,
    Outside,
}

#[derive(Debug, Serialize)]
pub(crate) struct GraphNode {
    pub(crate) id: String,
    pub(crate) kind: NodeKind,
    pub(crate) name: String,
    pub(crate) namespace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parent: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) services: Option<usize>,
    pub(crate) health: Health,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    pub(crate) numbers: Numbers,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GraphEdge {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) mutual_tls: Option<bool>,
    pub(crate) health: Health,
    pub(crate) numbers: Numbers,
}

#[derive(Debug, Serialize)]
pub(crate) struct Services {
    pub(crate) services: Vec<ServiceSummary>,
}

#[derive(Debug, Serialize)]
pub(crate) struct ServiceSummary {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) health: Health,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    pub(crate) endpoints: usize,
    pub(crate) numbers: Numbers,
}

#[derive(Debug, Serialize)]
pub(crate) struct Service {
    #[serde(flatten)]
    pub(crate) summary: ServiceSummary,
    pub(crate) host: String,
    pub(crate) ports: Vec<Port>,
    pub(crate) series: Series,
    pub(crate) callers: Vec<Neighbour>,
    pub(crate) callees: Vec<Neighbour>,
    pub(crate) splits: Vec<Split>,
    pub(crate) resources: Vec<AppliedResource>,
    pub(crate) instances: Vec<Instance>,
    pub(crate) objectives: Vec<Objective>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) number: u16,
    pub(crate) protocol: String,
}

#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Series {
    pub(crate) start: u64,
    pub(crate) step_seconds: u64,
    pub(crate) succeeded: Vec<u64>,
    pub(crate) client_errors: Vec<u64>,
    pub(crate) server_errors: Vec<u64>,
    pub(crate) unanswered: Vec<u64>,
    pub(crate) p50_ms: Vec<Option<f64>>,
    pub(crate) p99_ms: Vec<Option<f64>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Neighbour {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) is_service: bool,
    pub(crate) mutual_tls: Option<bool>,
    pub(crate) health: Health,
    pub(crate) numbers: Numbers,
}

#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Split {
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) resource: String,
    #[serde(rename = "match")]
    pub(crate) matches: String,
    pub(crate) destinations: Vec<SplitDestination>,
}

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SplitDestination {
    pub(crate) name: String,
    pub(crate) asked_percent: f64,
    pub(crate) seen_percent: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct AppliedResource {
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) effect: String,
    pub(crate) yaml: String,
}

#[derive(Debug, Serialize)]
pub(crate) struct Instance {
    pub(crate) workload: String,
    pub(crate) version: String,
    pub(crate) address: String,
    pub(crate) state: InstanceState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
    pub(crate) numbers: Numbers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum InstanceState {
    Serving,
    Avoided,
    Gone,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Objective {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) service: String,
    pub(crate) goal: String,
    pub(crate) target_percent: f64,
    pub(crate) seen_percent: Option<f64>,
    pub(crate) budget_left_percent: f64,
    pub(crate) burn_rates: Vec<BurnRate>,
    pub(crate) state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rollout: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BurnRate {
    pub(crate) window_seconds: u32,
    pub(crate) rate: f64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MeshStatus {
    pub(crate) revision: i64,
    pub(crate) trust_domain: String,
    pub(crate) members: Vec<Member>,
    pub(crate) peers: Vec<super::peer::PeerDescription>,
    pub(crate) proxies: Vec<Proxy>,
    pub(crate) backends: Vec<Backend>,
    pub(crate) objectives: Vec<Objective>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) problem: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Proxy {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) spiffe_id: String,
    pub(crate) member: String,
    pub(crate) state: &'static str,
    pub(crate) problems: Vec<String>,
    pub(crate) revision: i64,
    pub(crate) certificate_ends: Option<i64>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Backend {
    pub(crate) name: String,
    pub(crate) member: String,
    pub(crate) state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// Bytes.
    pub(crate) queued: u64,
    pub(crate) queue_max: u64,
    pub(crate) sent: u64,
    pub(crate) dropped: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct SearchResults {
    pub(crate) results: Vec<Found>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Found {
    pub(crate) kind: FoundKind,
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) detail: String,
    pub(crate) link: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FoundKind {
    Service,
    Workload,
    Resource,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TappedRequest {
    pub(crate) time: f64,
    pub(crate) source: String,
    pub(crate) destination: String,
    pub(crate) mutual_tls: bool,
    pub(crate) method: String,
    pub(crate) authority: String,
    pub(crate) path: String,
    pub(crate) response_code: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) grpc_status: Option<u32>,
    pub(crate) response_flags: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<String>,
    pub(crate) duration_ms: f64,
    pub(crate) route: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upstream: Option<String>,
    pub(crate) request_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trace_id: Option<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Session {
    pub(crate) member: String,
    pub(crate) release: String,
}
