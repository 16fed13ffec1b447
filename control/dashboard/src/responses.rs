//! The response bodies of the JSON API. The dashboard's `app/api.generated.ts` is made from them: see the test below.
//!
//! Times are seconds of Unix time, unless noted. All requests need the session cookie; without it the status is 401. An
//! error response has the body `{ "error": string }`. Every response covers the whole cluster.

use std::collections::BTreeMap;

use compiler::{GatewayDescription, ResourceDescription};
use observe::{
    AlertState, DeliveryState, MemberRole, PeerDescription, Severity, SloState,
    diagnosis::{Health, Incident, NodeKind},
};
use resources::kinds::rollout::Phase;
use serde::Serialize;

/// The traffic in a time range, of one edge or one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct TrafficStats {
    pub(crate) requests_per_second: f64,
    /// Percent of requests without a response or with a server error, and of refused TCP connections.
    pub(crate) error_percent: f64,
    /// Percent of requests with a 4xx status, or with a gRPC status such as `NOT_FOUND`.
    pub(crate) client_error_percent: f64,
    /// Requests and connections that a proxy has replied to. They count in no other rate or percentage.
    pub(crate) replies_per_second: f64,
    /// Percent of attempts that have failed, whether or not a retry has followed.
    pub(crate) failed_attempt_percent: f64,
    /// The peaks in the time range. A request is hung if it has had no response for five seconds.
    pub(crate) active_requests: u64,
    pub(crate) hung_requests: u64,
    pub(crate) open_connections: u64,
    /// Milliseconds; null without requests.
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
    /// TCP connections that carry no HTTP.
    pub(crate) connections_per_second: f64,
    pub(crate) request_bytes_per_second: f64,
    pub(crate) response_bytes_per_second: f64,
}

/// `GET /v1/mesh/hosts` returns a list of them, with the traffic of the last minute.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Host {
    /// A joined host, a Kubernetes node or an IP address. Empty for the proxies whose host is unknown.
    pub(crate) name: String,
    pub(crate) drained: bool,
    /// The health of its worst instance, or of the incident that it causes.
    pub(crate) health: Health,
    pub(crate) reason: Option<String>,
    /// The calls that its instances have received.
    pub(crate) stats: TrafficStats,
    pub(crate) instances: Vec<HostInstance>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct HostInstance {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The service or gateway of its namespace that has a page.
    pub(crate) service: Option<String>,
    pub(crate) health: Health,
    pub(crate) reason: Option<String>,
    pub(crate) stats: TrafficStats,
}

/// `GET /v1/mesh/alerts`
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Alerts {
    pub(crate) problems: Vec<Problem>,
    pub(crate) silences: Vec<Silence>,
    /// The names of the telemetry backends that are notified.
    pub(crate) receivers: Vec<String>,
}

/// Something that is wrong in the mesh now.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Problem {
    /// Its kind, which is the label `alertname` of its alert.
    pub(crate) name: String,
    pub(crate) severity: Severity,
    /// The labels that say what has the problem, such as `namespace` and `service`.
    pub(crate) subject: BTreeMap<String, String>,
    /// The cause, in a sentence.
    pub(crate) summary: String,
    /// Details; may be empty.
    pub(crate) description: String,
    pub(crate) next_step: String,
    pub(crate) since: u64,
    pub(crate) alert: AlertState,
    /// The ID of the node that is its cause.
    pub(crate) node: Option<String>,
}

/// `POST /v1/mesh/silences` with `{ "matchers": object, "seconds": number, "comment"?: string }` creates one.
/// `DELETE /v1/mesh/silences/ID` ends it. Both are for administrators.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Silence {
    pub(crate) id: String,
    /// It covers the alerts that have all these labels.
    pub(crate) matchers: BTreeMap<String, String>,
    pub(crate) ends_at: u64,
    pub(crate) author: String,
    pub(crate) comment: String,
}

/// `GET /v1/mesh/graph?until=UNIX&seconds=60&expand=NAMESPACE,…&service=NAMESPACE/NAME`
///
/// `until`: the end of the time range, by default now. `expand`: namespaces to show in full, although the graph is
/// large. `service`: only this service with its callers and callees.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Graph {
    pub(crate) until: u64,
    /// The length of the time range.
    pub(crate) seconds: u64,
    /// The traffic of the whole mesh; each request counts once.
    pub(crate) total: TrafficStats,
    pub(crate) nodes: Vec<GraphNode>,
    pub(crate) edges: Vec<GraphEdge>,
    /// The incidents of the whole mesh, whatever is selected. The one that affects the most services is first.
    pub(crate) incidents: Vec<Incident>,
    pub(crate) proxies: usize,
    /// The problems that the mesh has now, whatever the time range. The most severe is first.
    pub(crate) problems: Vec<Problem>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct GraphNode {
    /// Unique in the graph and the same at each refresh.
    pub(crate) id: String,
    pub(crate) kind: NodeKind,
    /// The display name: "reviews", "v2", "api.example.com".
    pub(crate) name: String,
    pub(crate) namespace: String,
    /// The name of a peer, or the trust domain of another mesh; empty for this one. Services of other clusters have no
    /// page here.
    pub(crate) cluster: String,
    /// It is slower than its baseline, or it has hung requests.
    pub(crate) slow: bool,
    /// The ID of the service node that a version belongs to.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) parent: Option<String>,
    /// For a namespace: the number of its services.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) services: Option<usize>,
    pub(crate) health: Health,
    /// Why the health is not "healthy", in a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) reason: Option<String>,
    /// The statistics of the requests that it received.
    pub(crate) stats: TrafficStats,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct GraphEdge {
    pub(crate) from: String,
    pub(crate) to: String,
    /// null: the destination has answered nothing.
    pub(crate) mutual_tls: Option<bool>,
    pub(crate) health: Health,
    /// Why the health is not "healthy".
    pub(crate) reason: Option<String>,
    pub(crate) slow: bool,
    pub(crate) stats: TrafficStats,
    pub(crate) replies: Vec<Reply>,
}

/// The calls of an edge that a proxy has replied to for one reason, in place of the destination.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Reply {
    /// For example "denied", "limited" or "redirected".
    pub(crate) outcome: String,
    /// Percent of all requests and connections.
    pub(crate) percent: f64,
    /// The resource that has caused the last of them, as "KIND NAMESPACE/NAME".
    pub(crate) source: Option<String>,
}

/// `GET /v1/mesh/services?seconds=60`
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Services {
    pub(crate) services: Vec<ServiceSummary>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct ServiceSummary {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) health: Health,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) reason: Option<String>,
    pub(crate) endpoints: usize,
    pub(crate) stats: TrafficStats,
}

/// `GET /v1/mesh/services/NAMESPACE/NAME?until=UNIX&seconds=900&instance=NAME`
///
/// Also the page of a gateway, with the requests that it forwards. `instance`: only the requests to that one, in
/// `stats`, `series`, `callers` and `statuses`. Without `seconds`, `series` covers 15 minutes and the rest one.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Service {
    #[serde(flatten)]
    pub(crate) summary: ServiceSummary,
    pub(crate) host: String,
    pub(crate) ports: Vec<Port>,
    pub(crate) series: Series,
    pub(crate) callers: Vec<Neighbour>,
    pub(crate) callees: Vec<Neighbour>,
    pub(crate) is_gateway: bool,
    /// The configuration of a gateway, while one of its proxies is connected.
    pub(crate) gateway: Option<GatewayDescription>,
    /// Requests that match no route of a resource are in none of them. With `gateway`, only its routes are listed.
    pub(crate) routes: Vec<RouteStats>,
    pub(crate) grpc_methods: Vec<RouteStats>,
    pub(crate) statuses: Vec<StatusCount>,
    pub(crate) splits: Vec<Split>,
    pub(crate) resources: Vec<ResourceDescription>,
    pub(crate) instances: Vec<Instance>,
    pub(crate) objectives: Vec<Objective>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) number: u16,
    pub(crate) protocol: String,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct RouteStats {
    /// For example `VirtualService default/reviews http[0]`, or `/shop.Orders/Get`.
    pub(crate) name: String,
    pub(crate) health: Health,
    pub(crate) stats: TrafficStats,
}

#[derive(Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct StatusCount {
    /// For example `200`, `no response` or `gRPC NotFound`.
    pub(crate) status: String,
    pub(crate) requests: u64,
}

/// Equal steps; index 0 begins at `start`.
#[derive(Debug, Default, PartialEq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Series {
    pub(crate) start: u64,
    pub(crate) step_seconds: u64,
    /// Requests in each step.
    pub(crate) succeeded: Vec<u64>,
    pub(crate) client_errors: Vec<u64>,
    pub(crate) server_errors: Vec<u64>,
    pub(crate) no_response: Vec<u64>,
    /// Milliseconds.
    pub(crate) p50_ms: Vec<Option<f64>>,
    pub(crate) p99_ms: Vec<Option<f64>>,
    pub(crate) retried_attempts: Vec<u64>,
    /// TCP connections in each step, and their bytes from and to the clients.
    pub(crate) connections: Vec<u64>,
    pub(crate) refused_connections: Vec<u64>,
    pub(crate) received_bytes: Vec<u64>,
    pub(crate) sent_bytes: Vec<u64>,
    /// The peaks in each step.
    pub(crate) open_connections: Vec<u64>,
    pub(crate) hung_requests: Vec<u64>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Neighbour {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// Whether it has a page of its own.
    pub(crate) is_service: bool,
    pub(crate) mutual_tls: Option<bool>,
    pub(crate) health: Health,
    /// Why the health is not "healthy".
    pub(crate) reason: Option<String>,
    pub(crate) slow: bool,
    pub(crate) stats: TrafficStats,
    pub(crate) replies: Vec<Reply>,
}

/// One route that forwards requests to this service: the configured weights, and the observed shares.
#[derive(Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Split {
    /// The `VirtualService`, or the route of the Gateway API.
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) resource: String,
    /// Its name in `routes`; empty if that is not known.
    pub(crate) route: String,
    /// For example "all requests", or "header end-user is jason".
    #[serde(rename = "match")]
    pub(crate) matches: String,
    pub(crate) destinations: Vec<SplitDestination>,
}

#[derive(Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct SplitDestination {
    pub(crate) name: String,
    pub(crate) configured_percent: f64,
    pub(crate) observed_percent: Option<f64>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Instance {
    pub(crate) workload: String,
    /// Where it runs; empty if that is unknown.
    pub(crate) host: String,
    pub(crate) version: String,
    /// `IP:PORT`.
    pub(crate) address: String,
    pub(crate) state: InstanceState,
    /// By its requests.
    pub(crate) health: Health,
    /// Why callers send it no requests, or why it is not healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) reason: Option<String>,
    pub(crate) stats: TrafficStats,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "lowercase")]
pub(crate) enum InstanceState {
    Serving,
    Unhealthy,
    Disconnected,
}

/// An SLO, and what is left of its error budget.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Objective {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// Its host name.
    pub(crate) service: String,
    /// For example "99.9 % of requests succeed in 30 days".
    pub(crate) description: String,
    pub(crate) target_percent: f64,
    pub(crate) observed_percent: Option<f64>,
    /// Percent of the error budget; below 0 when it is exceeded.
    pub(crate) budget_remaining_percent: f64,
    /// The requests in the SLO's window.
    pub(crate) requests: u64,
    pub(crate) burn_rates: Vec<BurnRate>,
    pub(crate) state: SloState,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct BurnRate {
    pub(crate) window_seconds: u32,
    pub(crate) rate: f64,
}

/// `GET /v1/mesh/status`
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct MeshStatus {
    pub(crate) revision: i64,
    pub(crate) trust_domain: String,
    pub(crate) members: Vec<Member>,
    pub(crate) peers: Vec<PeerDescription>,
    pub(crate) proxies: Vec<ProxyStatus>,
    pub(crate) backends: Vec<Backend>,
    pub(crate) objectives: Vec<Objective>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) role: MemberRole,
    /// Entries of the Raft log by which it is behind the most up-to-date member.
    pub(crate) lag: Option<u64>,
    pub(crate) database_bytes: Option<u64>,
    pub(crate) problem: String,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProxyStatus {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) spiffe_id: String,
    pub(crate) member: String,
    pub(crate) state: ProxyConfigState,
    pub(crate) problems: Vec<String>,
    /// The revision of its configuration.
    pub(crate) revision: i64,
    /// When its certificate expires; null if it reports none, as an Envoy.
    pub(crate) certificate_not_after: Option<i64>,
}

/// Whether a proxy runs the newest configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProxyConfigState {
    Synced,
    Updating,
    Rejected,
    Stopping,
    Disconnected,
}

/// A telemetry backend, at one member.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Backend {
    pub(crate) name: String,
    pub(crate) member: String,
    pub(crate) state: DeliveryState,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) error: Option<String>,
    /// Queued bytes.
    pub(crate) queued: u64,
    /// The queue's capacity in bytes.
    pub(crate) queue_max: u64,
    pub(crate) sent: u64,
    pub(crate) dropped: u64,
}

/// `GET /v1/mesh/search?q=TEXT`: finds services, workloads, SPIFFE IDs and resources.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct SearchResults {
    pub(crate) results: Vec<SearchResult>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct SearchResult {
    pub(crate) kind: SearchResultKind,
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) detail: String,
    /// A path of the dashboard, for example "#/service/default/reviews".
    pub(crate) link: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "lowercase")]
pub(crate) enum SearchResultKind {
    Service,
    Workload,
    Resource,
}

/// `GET /v1/mesh/tap?service=NAMESPACE/NAME&failed=true`: the data of each server-sent event.
///
/// `GET
/// /v1/mesh/requests?service=NAMESPACE/NAME&workload=NAME&failed=true&slowest=true&id=REQUEST_OR_TRACE_ID&until=UNIX&seconds=900`:
/// a list of those that the flight recorder has kept. All parameters are optional, but an editor must name a service.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct TappedRequest {
    pub(crate) time: f64,
    pub(crate) source: String,
    pub(crate) destination: String,
    pub(crate) mutual_tls: bool,
    pub(crate) method: String,
    pub(crate) authority: String,
    pub(crate) path: String,
    /// 0 without a response.
    pub(crate) response_code: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) grpc_status: Option<u32>,
    pub(crate) response_flags: String,
    /// For example "answered", "limited" or `connect_refused`.
    pub(crate) outcome: String,
    /// Why a proxy rejected it, for example the policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) details: Option<String>,
    pub(crate) duration_ms: f64,
    pub(crate) route: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) upstream: Option<String>,
    pub(crate) request_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub(crate) trace_id: Option<String>,
}

/// `GET /v1/mesh/traces/TRACE_ID`: a list in which each span follows its parent. It is empty if the trace was not
/// sampled, or is too old.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct TraceSpan {
    pub(crate) span_id: String,
    pub(crate) parent_span_id: String,
    /// Its start, in microseconds of Unix time.
    pub(crate) time: u64,
    pub(crate) service: String,
    pub(crate) name: String,
    /// The number of its ancestors.
    pub(crate) depth: u32,
    /// Since the start of the first span.
    pub(crate) start_ms: f64,
    pub(crate) duration_ms: f64,
    pub(crate) failed: bool,
    pub(crate) message: String,
}

/// `GET /v1/mesh/api-usage?from=2030-01-01&to=2030-01-31&by=day,client,product,operation,status`; with `&csv=true` as
/// CSV.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct ApiUsage {
    pub(crate) usage: Vec<ApiUsageRow>,
}

/// The requests of API clients. A field that `by` does not name is empty or 0.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct ApiUsageRow {
    pub(crate) day: String,
    pub(crate) namespace: String,
    pub(crate) client: String,
    pub(crate) product: String,
    pub(crate) operation: String,
    pub(crate) status: u32,
    pub(crate) requests: u64,
}

/// `GET /v1/session`, or 401. `DELETE` signs out. `POST` with `{ "token": string }` signs in and sets the cookie. The
/// token is in the link that `meshstore dashboard` prints: `/dashboard/#token=…`.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct Session {
    pub(crate) member: String,
    pub(crate) release: String,
    /// The user's name in the history; null for anonymous access.
    pub(crate) user: Option<String>,
    /// The namespaces that all responses are limited to; null for the whole mesh.
    pub(crate) namespaces: Option<Vec<String>>,
    /// Whether the request may make changes: its user is at least an editor, and it has the header `x-csrf-token` of
    /// the response to `POST`.
    pub(crate) may_write: bool,
    /// Whether it also has an administrator's rights.
    pub(crate) is_administrator: bool,
}

/// `GET /v1/mesh/changes?before=REVISION`: the changes of the configuration, newest first.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct ConfigChanges {
    pub(crate) changes: Vec<ConfigChange>,
    /// There are older ones.
    pub(crate) more: bool,
}

/// One revision of the configuration.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct ConfigChange {
    pub(crate) revision: i64,
    pub(crate) time: i64,
    pub(crate) author: String,
    /// `api`, `rollback`, `rollout`, `federation`, or a controller such as `kubernetes`.
    pub(crate) source: String,
    pub(crate) message: String,
    /// The first 100, such as `VirtualService shop/reviews created`.
    pub(crate) resources: Vec<String>,
    pub(crate) resources_count: u32,
    /// The namespace of all its resources; empty if they have several, or none.
    pub(crate) namespace: String,
    /// The proxies that run this revision or a later one.
    pub(crate) synced: usize,
    pub(crate) lagging: usize,
    pub(crate) rejecting: usize,
    /// The first few that lag or reject it, each with the reason.
    pub(crate) unsynced: Vec<String>,
}

/// `GET /v1/mesh/rollouts` returns a list of them.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    pub(crate) namespace: String,
    /// Also that of its Service.
    pub(crate) name: String,
    /// `Pending`, `Progressing`, `Paused`, `Promoted` or `RolledBack`.
    #[cfg_attr(test, ts(type = "string"))]
    pub(crate) phase: Phase,
    /// The percentage of the traffic that goes to the canary.
    pub(crate) weight: u32,
    /// The weights of all steps.
    pub(crate) steps: Vec<u32>,
    /// When its present state began.
    pub(crate) since: u64,
    pub(crate) message: String,
    pub(crate) stable: RolloutVersion,
    pub(crate) canary: RolloutVersion,
}

/// A version of a rollout, with its requests in the current step.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct RolloutVersion {
    pub(crate) version: String,
    /// Its percentage of the traffic.
    pub(crate) weight: u32,
    pub(crate) ready_endpoints: u32,
    pub(crate) requests: u64,
    /// Null without requests.
    pub(crate) error_percent: Option<f64>,
    pub(crate) mean_ms: Option<f64>,
    pub(crate) p95_ms: Option<f64>,
}

/// `GET /v1/identity/proofs/SERIAL`, for administrators: the proof that the CA log has the entry of a certificate.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub(crate) struct InclusionProof {
    pub(crate) leaf_index: u64,
    pub(crate) tree_size: u64,
    /// When the CA has signed the tree head.
    pub(crate) signed_at: u64,
    /// SHA-256, hexadecimal.
    pub(crate) root_hash: String,
    /// The hashes from the entry up to the root.
    pub(crate) audit_path: Vec<String>,
    /// Why the proof is invalid; null if the member has verified it.
    pub(crate) error: Option<String>,
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use compiler::{CertificateDescription, LinkedResource, ListenerDescription, PolicyDescription, RouteDescription};
    use observe::{PeeringState, diagnosis::IncidentNode};
    use ts_rs::{Config, TS};

    use super::*;

    const GENERATED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/app/api.generated.ts");
    const REGENERATE: &str = "UPDATE_API_TYPES=1 cargo test -p meshstore-dashboard the_dashboards_types";

    fn declaration<T: TS>() -> String {
        // JSON.parse reads 64-bit integers as numbers.
        let declaration = T::decl(&Config::new().with_large_int("number"));
        format!("\n{}export {declaration}\n", T::docs().unwrap_or_default()).replace(" \n", "\n")
    }

    #[test]
    fn the_dashboards_types_are_up_to_date() {
        let expected = [
            format!(
                "// Generated from control/dashboard/src/responses.rs. Do not edit. To regenerate:\n// {REGENERATE}\n"
            ),
            declaration::<TrafficStats>(),
            declaration::<Health>(),
            declaration::<Host>(),
            declaration::<HostInstance>(),
            declaration::<Alerts>(),
            declaration::<Problem>(),
            declaration::<Silence>(),
            declaration::<Graph>(),
            declaration::<Incident>(),
            declaration::<IncidentNode>(),
            declaration::<RouteStats>(),
            declaration::<StatusCount>(),
            declaration::<TraceSpan>(),
            declaration::<NodeKind>(),
            declaration::<GraphNode>(),
            declaration::<GraphEdge>(),
            declaration::<Reply>(),
            declaration::<Services>(),
            declaration::<ServiceSummary>(),
            declaration::<Service>(),
            declaration::<Port>(),
            declaration::<Series>(),
            declaration::<Neighbour>(),
            declaration::<Split>(),
            declaration::<SplitDestination>(),
            declaration::<LinkedResource>(),
            declaration::<ResourceDescription>(),
            declaration::<GatewayDescription>(),
            declaration::<ListenerDescription>(),
            declaration::<CertificateDescription>(),
            declaration::<RouteDescription>(),
            declaration::<PolicyDescription>(),
            declaration::<Instance>(),
            declaration::<InstanceState>(),
            declaration::<Objective>(),
            declaration::<BurnRate>(),
            declaration::<MeshStatus>(),
            declaration::<Member>(),
            declaration::<ProxyStatus>(),
            declaration::<Backend>(),
            declaration::<SearchResults>(),
            declaration::<SearchResult>(),
            declaration::<SearchResultKind>(),
            declaration::<TappedRequest>(),
            declaration::<ApiUsage>(),
            declaration::<ApiUsageRow>(),
            declaration::<Session>(),
            declaration::<ConfigChanges>(),
            declaration::<ConfigChange>(),
            declaration::<InclusionProof>(),
            declaration::<Rollout>(),
            declaration::<RolloutVersion>(),
            declaration::<PeerDescription>(),
            declaration::<Severity>(),
            declaration::<AlertState>(),
            declaration::<SloState>(),
            declaration::<DeliveryState>(),
            declaration::<MemberRole>(),
            declaration::<PeeringState>(),
            declaration::<ProxyConfigState>(),
        ]
        .concat();
        if env::var_os("UPDATE_API_TYPES").is_some() {
            fs::write(GENERATED, &expected).unwrap();
        }
        let is_current = fs::read_to_string(GENERATED).is_ok_and(|committed| committed == expected);
        assert!(is_current, "{GENERATED} is out of date. Run: {REGENERATE}");
    }
}
