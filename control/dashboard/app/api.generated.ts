// Generated from control/dashboard/src/responses.rs. Do not edit. To regenerate:
// UPDATE_API_TYPES=1 cargo test -p meshstore-dashboard the_dashboards_types

/**
 * The traffic in a time range, of one edge or one node.
 */
export type TrafficStats = { requestsPerSecond: number,
/**
 * Percent of requests without a response or with a server error, and of refused TCP connections.
 */
errorPercent: number,
/**
 * Percent of requests with a 4xx status, or with a gRPC status such as `NOT_FOUND`.
 */
clientErrorPercent: number,
/**
 * Requests and connections that a proxy has replied to. They count in no other rate or percentage.
 */
repliesPerSecond: number,
/**
 * Percent of attempts that have failed, whether or not a retry has followed.
 */
failedAttemptPercent: number,
/**
 * The peaks in the time range. A request is hung if it has had no response for five seconds.
 */
activeRequests: number, hungRequests: number, openConnections: number,
/**
 * Milliseconds; null without requests.
 */
p50Ms: number | null, p99Ms: number | null,
/**
 * TCP connections that carry no HTTP.
 */
connectionsPerSecond: number, requestBytesPerSecond: number, responseBytesPerSecond: number, };

/**
 * From best to worst. "idle": no requests in the time range. "down": no healthy endpoint.
 */
export type Health = "idle" | "healthy" | "degraded" | "failing" | "down";

/**
 * `GET /v1/mesh/hosts` returns a list of them, with the traffic of the last minute.
 */
export type Host = {
/**
 * A joined host, a Kubernetes node or an IP address. Empty for the proxies whose host is unknown.
 */
name: string, drained: boolean,
/**
 * The health of its worst instance, or of the incident that it causes.
 */
health: Health, reason: string | null,
/**
 * The calls that its instances have received.
 */
stats: TrafficStats, instances: Array<HostInstance>, };

export type HostInstance = { namespace: string, name: string,
/**
 * The service or gateway of its namespace that has a page.
 */
service: string | null, health: Health, reason: string | null, stats: TrafficStats, };

/**
 * `GET /v1/mesh/alerts`
 */
export type Alerts = { problems: Array<Problem>, silences: Array<Silence>,
/**
 * The names of the telemetry backends that are notified.
 */
receivers: Array<string>, };

/**
 * Something that is wrong in the mesh now.
 */
export type Problem = {
/**
 * Its kind, which is the label `alertname` of its alert.
 */
name: string, severity: Severity,
/**
 * The labels that say what has the problem, such as `namespace` and `service`.
 */
subject: { [key in string]: string },
/**
 * The cause, in a sentence.
 */
summary: string,
/**
 * Details; may be empty.
 */
description: string, nextStep: string, since: number, alert: AlertState,
/**
 * The ID of the node that is its cause.
 */
node: string | null, };

/**
 * `POST /v1/mesh/silences` with `{ "matchers": object, "seconds": number, "comment"?: string }` creates one.
 * `DELETE /v1/mesh/silences/ID` ends it. Both are for administrators.
 */
export type Silence = { id: string,
/**
 * It covers the alerts that have all these labels.
 */
matchers: { [key in string]: string }, endsAt: number, author: string, comment: string, };

/**
 * `GET /v1/mesh/graph?until=UNIX&seconds=60&expand=NAMESPACE,…&service=NAMESPACE/NAME`
 *
 * `until`: the end of the time range, by default now. `expand`: namespaces to show in full, although the graph is
 * large. `service`: only this service with its callers and callees.
 */
export type Graph = { until: number,
/**
 * The length of the time range.
 */
seconds: number,
/**
 * The traffic of the whole mesh; each request counts once.
 */
total: TrafficStats, nodes: Array<GraphNode>, edges: Array<GraphEdge>,
/**
 * The incidents of the whole mesh, whatever is selected. The one that affects the most services is first.
 */
incidents: Array<Incident>, proxies: number,
/**
 * The problems that the mesh has now, whatever the time range. The most severe is first.
 */
problems: Array<Problem>, };

/**
 * A service or host that is unhealthy by itself, and the services that it affects. Like all health, it is of the last
 * minute if the time range ends now, and of the whole range otherwise.
 */
export type Incident = {
/**
 * For example "fraud is slow (700 ms self time); it delays payments and web. It began within 5 s of revision 141."
 */
summary: string,
/**
 * The service or host at the root of the incident.
 */
cause: IncidentNode,
/**
 * The nearest first.
 */
affected: Array<IncidentNode>,
/**
 * When it began, if that was in the last 15 minutes.
 */
since: number | null,
/**
 * The last change in the minute before that which is still in effect, and can have caused it.
 */
revision: number | null, };

/**
 * A node that causes an incident, or that the incident affects.
 */
export type IncidentNode = {
/**
 * The ID of its node, which a large graph may have merged into that of its namespace.
 */
id: string, kind: NodeKind, name: string, namespace: string, cluster: string,
/**
 * "healthy" for an affected service whose own callers do not notice.
 */
health: Health, reason: string | null, };

export type RouteStats = {
/**
 * For example `VirtualService default/reviews http[0]`, or `/shop.Orders/Get`.
 */
name: string, health: Health, stats: TrafficStats, };

export type StatusCount = {
/**
 * For example `200`, `no response` or `gRPC NotFound`.
 */
status: string, requests: number, };

/**
 * `GET /v1/mesh/traces/TRACE_ID`: a list in which each span follows its parent. It is empty if the trace was not
 * sampled, or is too old.
 */
export type TraceSpan = { spanId: string, parentSpanId: string,
/**
 * Its start, in microseconds of Unix time.
 */
time: number, service: string, name: string,
/**
 * The number of its ancestors.
 */
depth: number,
/**
 * Since the start of the first span.
 */
startMs: number, durationMs: number, failed: boolean, message: string, };

/**
 * "namespace": a whole namespace with all its services. "version": one version of a service. "external": a host
 * outside the mesh. "client": a caller without a proxy. "host": a machine, which is only ever the cause of an
 * incident.
 */
export type NodeKind = "client" | "gateway" | "service" | "version" | "namespace" | "external" | "host";

export type GraphNode = {
/**
 * Unique in the graph and the same at each refresh.
 */
id: string, kind: NodeKind,
/**
 * The display name: "reviews", "v2", "api.example.com".
 */
name: string, namespace: string,
/**
 * The name of a peer, or the trust domain of another mesh; empty for this one. Services of other clusters have no
 * page here.
 */
cluster: string,
/**
 * It is slower than its baseline, or it has hung requests.
 */
slow: boolean,
/**
 * The ID of the service node that a version belongs to.
 */
parent?: string,
/**
 * For a namespace: the number of its services.
 */
services?: number, health: Health,
/**
 * Why the health is not "healthy", in a sentence.
 */
reason?: string,
/**
 * The statistics of the requests that it received.
 */
stats: TrafficStats, };

export type GraphEdge = { from: string, to: string,
/**
 * null: the destination has answered nothing.
 */
mutualTls: boolean | null, health: Health,
/**
 * Why the health is not "healthy".
 */
reason: string | null, slow: boolean, stats: TrafficStats, replies: Array<Reply>, };

/**
 * The calls of an edge that a proxy has replied to for one reason, in place of the destination.
 */
export type Reply = {
/**
 * For example "denied", "limited" or "redirected".
 */
outcome: string,
/**
 * Percent of all requests and connections.
 */
percent: number,
/**
 * The resource that has caused the last of them, as "KIND NAMESPACE/NAME".
 */
source: string | null, };

/**
 * `GET /v1/mesh/services?seconds=60`
 */
export type Services = { services: Array<ServiceSummary>, };

export type ServiceSummary = { namespace: string, name: string, health: Health, reason?: string, endpoints: number, stats: TrafficStats, };

/**
 * `GET /v1/mesh/services/NAMESPACE/NAME?until=UNIX&seconds=900&instance=NAME`
 *
 * Also the page of a gateway, with the requests that it forwards. `instance`: only the requests to that one, in
 * `stats`, `series`, `callers` and `statuses`. Without `seconds`, `series` covers 15 minutes and the rest one.
 */
export type Service = { host: string, ports: Array<Port>, series: Series, callers: Array<Neighbour>, callees: Array<Neighbour>, isGateway: boolean,
/**
 * The configuration of a gateway, while one of its proxies is connected.
 */
gateway: GatewayDescription | null,
/**
 * Requests that match no route of a resource are in none of them. With `gateway`, only its routes are listed.
 */
routes: Array<RouteStats>, grpcMethods: Array<RouteStats>, statuses: Array<StatusCount>, splits: Array<Split>, resources: Array<ResourceDescription>, instances: Array<Instance>, objectives: Array<Objective>, namespace: string, name: string, health: Health, reason?: string, endpoints: number, stats: TrafficStats, };

export type Port = { name: string, number: number, protocol: string, };

/**
 * Equal steps; index 0 begins at `start`.
 */
export type Series = { start: number, stepSeconds: number,
/**
 * Requests in each step.
 */
succeeded: Array<number>, clientErrors: Array<number>, serverErrors: Array<number>, noResponse: Array<number>,
/**
 * Milliseconds.
 */
p50Ms: Array<number | null>, p99Ms: Array<number | null>, retriedAttempts: Array<number>,
/**
 * TCP connections in each step, and their bytes from and to the clients.
 */
connections: Array<number>, refusedConnections: Array<number>, receivedBytes: Array<number>, sentBytes: Array<number>,
/**
 * The peaks in each step.
 */
openConnections: Array<number>, hungRequests: Array<number>, };

export type Neighbour = { namespace: string, name: string,
/**
 * Whether it has a page of its own.
 */
isService: boolean, mutualTls: boolean | null, health: Health,
/**
 * Why the health is not "healthy".
 */
reason: string | null, slow: boolean, stats: TrafficStats, replies: Array<Reply>, };

/**
 * One route that forwards requests to this service: the configured weights, and the observed shares.
 */
export type Split = {
/**
 * The `VirtualService`, or the route of the Gateway API.
 */
kind: string, namespace: string, resource: string,
/**
 * Its name in `routes`; empty if that is not known.
 */
route: string,
/**
 * For example "all requests", or "header end-user is jason".
 */
match: string, destinations: Array<SplitDestination>, };

export type SplitDestination = { name: string, configuredPercent: number, observedPercent: number | null, };

/**
 * What the link to a resource's page needs.
 */
export type LinkedResource = {
/**
 * The API group. It is empty for the core kinds of Kubernetes.
 */
group: string,
/**
 * The kind, for example `AuthorizationPolicy`.
 */
kind: string,
/**
 * Its namespace.
 */
namespace: string,
/**
 * Its name.
 */
name: string, };

/**
 * A resource, with what it does to the requests of a service or a gateway.
 */
export type ResourceDescription = {
/**
 * The resource.
 */
resource: LinkedResource,
/**
 * What it does, in a sentence.
 */
effect: string, };

/**
 * The configuration of a gateway. Each list has at most 100 entries.
 */
export type GatewayDescription = {
/**
 * The ports that it opens.
 */
listeners: Array<ListenerDescription>,
/**
 * The resources that it does not serve as they ask, for example because their certificate is missing.
 */
faults: Array<ResourceDescription>,
/**
 * The certificates that it presents. Those that expire first come first.
 */
certificates: Array<CertificateDescription>,
/**
 * The routes, by listener and host. A request gets the first route of its host that matches.
 */
routes: Array<RouteDescription>,
/**
 * Whether more routes match the filter than are listed.
 */
hasMoreRoutes: boolean, };

/**
 * One port of a gateway.
 */
export type ListenerDescription = {
/**
 * `IP:PORT`
 */
address: string,
/**
 * What it accepts, for example `HTTPS` and `TLS passthrough`.
 */
protocols: Array<string>,
/**
 * The number of its hosts.
 */
hosts: number,
/**
 * The oldest resource that declares the port.
 */
resource: LinkedResource | null, };

/**
 * A certificate that a gateway presents.
 */
export type CertificateDescription = {
/**
 * Its first DNS names. Without a Secret, this says where the proxy gets the certificate.
 */
names: string,
/**
 * The Secret that has it.
 */
secret: LinkedResource | null,
/**
 * When the first certificate of its chain expires, in seconds of Unix time. `None` without a Secret.
 */
notAfter: number | null, };

/**
 * One route of one host.
 */
export type RouteDescription = {
/**
 * The address of its listener.
 */
listener: string,
/**
 * A DNS name, a wildcard or `*`.
 */
host: string,
/**
 * Which requests or connections it gets.
 */
matches: string,
/**
 * What happens to those that pass the policies.
 */
action: string,
/**
 * Whether it fails some or all of them, because a setting cannot work.
 */
isClosed: boolean,
/**
 * The resource with its rule.
 */
resource: LinkedResource | null,
/**
 * Its label in the proxies' metrics, which is the same on all hosts and ports. Empty if it has none.
 */
label: string,
/**
 * The route's policies, in the order in which the proxy applies them.
 */
policies: Array<PolicyDescription>, };

/**
 * One policy of a route.
 */
export type PolicyDescription = {
/**
 * The kind of policy, for example `Rate limit`.
 */
name: string,
/**
 * Its main setting, for example `10 per minute`. It may be empty.
 */
effect: string,
/**
 * The resource that sets it. `None` if the user may not see that, or if the compiler has added the policy.
 */
resource: LinkedResource | null, };

export type Instance = { workload: string,
/**
 * Where it runs; empty if that is unknown.
 */
host: string, version: string,
/**
 * `IP:PORT`.
 */
address: string, state: InstanceState,
/**
 * By its requests.
 */
health: Health,
/**
 * Why callers send it no requests, or why it is not healthy.
 */
reason?: string, stats: TrafficStats, };

export type InstanceState = "serving" | "unhealthy" | "disconnected";

/**
 * An SLO, and what is left of its error budget.
 */
export type Objective = { namespace: string, name: string,
/**
 * Its host name.
 */
service: string,
/**
 * For example "99.9 % of requests succeed in 30 days".
 */
description: string, targetPercent: number, observedPercent: number | null,
/**
 * Percent of the error budget; below 0 when it is exceeded.
 */
budgetRemainingPercent: number,
/**
 * The requests in the SLO's window.
 */
requests: number, burnRates: Array<BurnRate>, state: SloState, };

export type BurnRate = { windowSeconds: number, rate: number, };

/**
 * `GET /v1/mesh/status`
 */
export type MeshStatus = { revision: number, trustDomain: string, members: Array<Member>, peers: Array<Peer>, proxies: Array<ProxyStatus>, backends: Array<Backend>, objectives: Array<Objective>, };

export type Member = { name: string, address: string, role: MemberRole,
/**
 * Entries of the Raft log by which it is behind the most up-to-date member.
 */
lag: number | null, databaseBytes: number | null, problem: string, };

export type ProxyStatus = { namespace: string, name: string, kind: string, spiffeId: string, member: string, state: ProxyConfigState, problems: Array<string>,
/**
 * The revision of its configuration.
 */
revision: number,
/**
 * When its certificate expires; null if it reports none, as an Envoy.
 */
certificateNotAfter: number | null, };

/**
 * A telemetry backend, at one member.
 */
export type Backend = { name: string, member: string, state: DeliveryState, error?: string,
/**
 * Queued bytes.
 */
queued: number,
/**
 * The queue's capacity in bytes.
 */
queueMax: number, sent: number, dropped: number, };

/**
 * `GET /v1/mesh/search?q=TEXT`: finds services, workloads, SPIFFE IDs and resources.
 */
export type SearchResults = { results: Array<SearchResult>, };

export type SearchResult = { kind: SearchResultKind, name: string, namespace: string, detail: string,
/**
 * A path of the dashboard, for example "#/service/default/reviews".
 */
link: string, };

export type SearchResultKind = "service" | "workload" | "resource";

/**
 * `GET /v1/mesh/tap?service=NAMESPACE/NAME&failed=true`: the data of each server-sent event.
 *
 * `GET
 * /v1/mesh/requests?service=NAMESPACE/NAME&workload=NAME&failed=true&slowest=true&id=REQUEST_OR_TRACE_ID&until=UNIX&seconds=900`:
 * a list of those that the flight recorder has kept. All parameters are optional, but an editor must name a service.
 */
export type TappedRequest = { time: number, source: string, destination: string, mutualTls: boolean, method: string, authority: string, path: string,
/**
 * 0 without a response.
 */
responseCode: number, grpcStatus?: number, responseFlags: string,
/**
 * For example "answered", "limited" or `connect_refused`.
 */
outcome: string,
/**
 * Why a proxy rejected it, for example the policy.
 */
details?: string, durationMs: number, route: string, upstream?: string, requestId: string, traceId?: string, };

/**
 * `GET /v1/mesh/api-usage?from=2030-01-01&to=2030-01-31&by=day,client,product,operation,status`; with `&csv=true` as
 * CSV.
 */
export type ApiUsage = { usage: Array<ApiUsageRow>, };

/**
 * The requests of API clients. A field that `by` does not name is empty or 0.
 */
export type ApiUsageRow = { day: string, namespace: string, client: string, product: string, operation: string, status: number, requests: number, };

/**
 * `GET /v1/session`, or 401. `DELETE` signs out. `POST` with `{ "token": string }` signs in and sets the cookie. The
 * token is in the link that `meshstore dashboard` prints: `/dashboard/#token=…`.
 */
export type Session = { member: string, release: string,
/**
 * The user's name in the history; null for anonymous access.
 */
user: string | null,
/**
 * The namespaces that all responses are limited to; null for the whole mesh.
 */
namespaces: Array<string> | null,
/**
 * Whether the request may make changes: its user is at least an editor, and it has the header `x-csrf-token` of
 * the response to `POST`.
 */
mayWrite: boolean,
/**
 * Whether it also has an administrator's rights.
 */
isAdministrator: boolean, };

/**
 * `GET /v1/mesh/changes?before=REVISION`: the changes of the configuration, newest first.
 */
export type ConfigChanges = { changes: Array<ConfigChange>,
/**
 * There are older ones.
 */
more: boolean, };

/**
 * One revision of the configuration.
 */
export type ConfigChange = { revision: number, time: number, author: string,
/**
 * `api`, `rollback`, `rollout`, `federation`, or a controller such as `kubernetes`.
 */
source: string, message: string,
/**
 * The first 100, such as `VirtualService shop/reviews created`.
 */
resources: Array<string>, resourcesCount: number,
/**
 * The namespace of all its resources; empty if they have several, or none.
 */
namespace: string,
/**
 * The proxies that run this revision or a later one.
 */
synced: number, lagging: number, rejecting: number,
/**
 * The first few that lag or reject it, each with the reason.
 */
unsynced: Array<string>, };

/**
 * `GET /v1/identity/proofs/SERIAL`, for administrators: the proof that the CA log has the entry of a certificate.
 */
export type InclusionProof = { leafIndex: number, treeSize: number,
/**
 * When the CA has signed the tree head.
 */
signedAt: number,
/**
 * SHA-256, hexadecimal.
 */
rootHash: string,
/**
 * The hashes from the entry up to the root.
 */
auditPath: Array<string>,
/**
 * Why the proof is invalid; null if the member has verified it.
 */
error: string | null, };

/**
 * `GET /v1/mesh/rollouts` returns a list of them.
 */
export type Rollout = { namespace: string,
/**
 * Also that of its Service.
 */
name: string,
/**
 * `Pending`, `Progressing`, `Paused`, `Promoted` or `RolledBack`.
 */
phase: string,
/**
 * The percentage of the traffic that goes to the canary.
 */
weight: number,
/**
 * The weights of all steps.
 */
steps: Array<number>,
/**
 * When its present state began.
 */
since: number, message: string, stable: RolloutVersion, canary: RolloutVersion, };

/**
 * A version of a rollout, with its requests in the current step.
 */
export type RolloutVersion = { version: string,
/**
 * Its percentage of the traffic.
 */
weight: number, readyEndpoints: number, requests: number,
/**
 * Null without requests.
 */
errorPercent: number | null, meanMs: number | null, p95Ms: number | null, };

/**
 * A peer, as the command line and the dashboard show it.
 */
export type Peer = {
/**
 * Its name in this cluster.
 */
name: string,
/**
 * Its trust domain.
 */
trustDomain: string,
/**
 * Whether it responds.
 */
state: PeeringState,
/**
 * `Connected`, or the first step of the peering that fails, such as `Refused`.
 */
reason: string,
/**
 * How far this cluster is behind it, because its stream is down or its imports are throttled; null if it has never
 * responded.
 */
lagSeconds: number | null,
/**
 * The addresses of its east-west gateways.
 */
gateways: Array<string>,
/**
 * How many of them have passed the last probe.
 */
reachableGateways: number,
/**
 * The hosts that it exports to this cluster.
 */
imports: Array<string>,
/**
 * The services that it may call.
 */
exports: Array<string>,
/**
 * The entries of its CA log at the last check.
 */
caLogSize: number,
/**
 * The root hash of those entries, hexadecimal; empty before the first check.
 */
caLogRootHash: string,
/**
 * The SHA-256 fingerprints of its trusted root certificates, hexadecimal.
 */
rootFingerprints: Array<string>,
/**
 * Its problems, as messages.
 */
problems: Array<string>, };

/**
 * How urgent a problem is.
 */
export type Severity = "info" | "warning" | "critical";

/**
 * "none": this kind of problem has no alert. "pending": the problem has not lasted long enough yet.
 */
export type AlertState = "none" | "pending" | "firing" | "silenced";

/**
 * How fast an SLO spends its error budget.
 */
export type SloState = "ok" | "slow burn" | "fast burn" | "no traffic";

/**
 * Whether the deliveries to a telemetry backend succeed.
 */
export type DeliveryState = "working" | "failing" | "paused";

/**
 * A member's role in the Raft group; empty if the member does not respond.
 */
export type MemberRole = "leader" | "follower" | "learner" | "";

/**
 * The state of the connection to a peer cluster.
 */
export type PeeringState = "connected" | "connecting" | "unreachable";

/**
 * Whether a proxy runs the newest configuration.
 */
export type ProxyConfigState = "synced" | "updating" | "rejected" | "stopping" | "disconnected";
