// The JSON API of a member, as the dashboard uses it. `control/observe/src/api` has the same types in Rust.
//
// All times are seconds of Unix time. All requests need the session cookie that `POST /v1/session` sets; without it the
// answer is 401. A refused request has the body { "error": string }. Every answer covers the whole cluster.

/** What was counted in a time, between two parties or of one. */
export interface Numbers {
  requestsPerSecond: number;
  /** Percent of requests without a response, with a status from 500, or with a gRPC status other than OK. */
  errorPercent: number;
  /** Percent of requests with a status from 400 to 499. */
  clientErrorPercent: number;
  /** Milliseconds; null without requests. */
  p50Ms: number | null;
  p99Ms: number | null;
  /** TCP connections that carry no HTTP. */
  connectionsPerSecond: number;
  requestBytesPerSecond: number;
  responseBytesPerSecond: number;
}

/** "down": no endpoint answers. "idle": no requests in the time. */
export type Health = "healthy" | "degraded" | "failing" | "down" | "idle";

export interface MemberProblem {
  name: string;
  /** Why the answer of this member is missing or out of date. */
  problem: string;
}

// GET /v1/mesh/graph?until=UNIX&seconds=60&expand=NAMESPACE,…&service=NAMESPACE/NAME
// `until`: the end of the time, by default now. `expand`: namespaces to show in full, although the graph is large. `service`:
// only this service with its callers and callees.
export interface Graph {
  until: number;
  /** The length of the time that was counted. */
  seconds: number;
  /** Of the whole mesh; each request counts once. */
  total: Numbers;
  nodes: GraphNode[];
  edges: GraphEdge[];
  /** Proxies that are behind, refuse configuration, or are gone. */
  proxiesWithProblems: number;
  proxies: number;
  problems: MemberProblem[];
}

export interface GraphNode {
  /** Unique in the graph and the same at each refresh. */
  id: string;
  /** "namespace": a whole namespace with all its services. "version": one version of a service. "outside": a host outside the
   * mesh. "client": a caller without a proxy. */
  kind: "client" | "gateway" | "service" | "version" | "namespace" | "outside";
  /** For people: "reviews", "v2", "api.example.com". */
  name: string;
  namespace: string;
  /** The ID of the service node that a version belongs to. */
  parent?: string;
  /** For a namespace: how many services it stands for. */
  services?: number;
  health: Health;
  /** Why the health is not "healthy", in a sentence. */
  reason?: string;
  /** Of the requests that it received. */
  numbers: Numbers;
}

export interface GraphEdge {
  from: string;
  to: string;
  /** null: no connection was made. */
  mutualTls: boolean | null;
  health: Health;
  numbers: Numbers;
}

// GET /v1/mesh/services?seconds=60
export interface Services {
  services: ServiceSummary[];
}

export interface ServiceSummary {
  namespace: string;
  name: string;
  health: Health;
  reason?: string;
  endpoints: number;
  numbers: Numbers;
}

// GET /v1/mesh/services/NAMESPACE/NAME?until=UNIX&seconds=900
export interface Service extends ServiceSummary {
  host: string;
  ports: { name: string; number: number; protocol: string }[];
  series: Series;
  callers: Neighbour[];
  callees: Neighbour[];
  splits: Split[];
  resources: AppliedResource[];
  instances: Instance[];
  objectives: Objective[];
}

/** Equal steps; index 0 begins at `start`. */
export interface Series {
  start: number;
  stepSeconds: number;
  /** Requests in each step. */
  succeeded: number[];
  clientErrors: number[];
  serverErrors: number[];
  unanswered: number[];
  /** Milliseconds. */
  p50Ms: (number | null)[];
  p99Ms: (number | null)[];
}

export interface Neighbour {
  namespace: string;
  name: string;
  /** Whether it has a page of its own. */
  isService: boolean;
  mutualTls: boolean | null;
  health: Health;
  numbers: Numbers;
}

/** One route that forwards requests to this service: what was asked for, beside what is seen. */
export interface Split {
  /** The VirtualService, or the route of the Gateway API. */
  kind: string;
  namespace: string;
  resource: string;
  /** For example "all requests", or "header end-user is jason". */
  match: string;
  destinations: { name: string; askedPercent: number; seenPercent: number | null }[];
}

/** A resource that changes what happens to requests of this service. */
export interface AppliedResource {
  kind: string;
  namespace: string;
  name: string;
  /** What it does here, in a sentence. */
  effect: string;
  /** The resource as YAML. */
  yaml: string;
}

export interface Instance {
  workload: string;
  version: string;
  /** IP:PORT. */
  address: string;
  state: "serving" | "avoided" | "gone";
  /** Why callers avoid it. */
  reason?: string;
  numbers: Numbers;
}

export interface Objective {
  namespace: string;
  name: string;
  /** Its host name. */
  service: string;
  /** For example "99.9 % of requests succeed in 30 days". */
  goal: string;
  targetPercent: number;
  seenPercent: number | null;
  /** Percent of the error budget; below 0 when it is overspent. */
  budgetLeftPercent: number;
  burnRates: { windowSeconds: number; rate: number }[];
  state: "ok" | "slow burn" | "fast burn" | "no traffic";
  /** What a bound rollout did; absent without one. */
  rollout?: string;
}

// GET /v1/mesh/status
export interface MeshStatus {
  revision: number;
  trustDomain: string;
  members: { name: string; address: string; problem: string }[];
  peers: Peer[];
  proxies: Proxy[];
  backends: Backend[];
  objectives: Objective[];
}

/** Another cluster of the federation. */
export interface Peer {
  name: string;
  trustDomain: string;
  state: "connected" | "connecting" | "unreachable";
  /** The age of what this cluster knows of it; null if it has never answered. */
  lagSeconds: number | null;
  gateways: string[];
  reachableGateways: number;
  imports: string[];
  exports: string[];
  ledgerSize: number;
  problems: string[];
}

export interface Proxy {
  namespace: string;
  name: string;
  kind: string;
  spiffeId: string;
  member: string;
  /** "synced", "updating", "refused", "stopping" or "gone". */
  state: string;
  problems: string[];
  /** The revision of its configuration. */
  revision: number;
  /** null: it reports none, as an Envoy. */
  certificateEnds: number | null;
}

/** A back end for telemetry, at one member. */
export interface Backend {
  name: string;
  member: string;
  state: "working" | "failing" | "paused";
  error?: string;
  /** Bytes that wait, and the most that may. */
  queued: number;
  queueMax: number;
  sent: number;
  dropped: number;
}

// GET /v1/mesh/search?q=TEXT
// Finds services, workloads, SPIFFE IDs and resources.
export interface SearchResults {
  results: {
    kind: "service" | "workload" | "resource";
    name: string;
    namespace: string;
    detail: string;
    /** A path of the dashboard, for example "#/service/default/reviews". */
    link: string;
  }[];
}

// GET /v1/mesh/tap?service=NAMESPACE/NAME&failed=true
// Server-sent events; the data of each is a TappedRequest.
export interface TappedRequest {
  time: number;
  source: string;
  destination: string;
  mutualTls: boolean;
  method: string;
  authority: string;
  path: string;
  /** 0 without a response. */
  responseCode: number;
  grpcStatus?: number;
  responseFlags: string;
  /** Why a proxy refused it, for example the policy. */
  details?: string;
  durationMs: number;
  route: string;
  upstream?: string;
  requestId: string;
  traceId?: string;
}

// POST /v1/session { "token": string }: signs in and sets the cookie. The token is in the link that `meshstore dashboard` prints:
// /dashboard/#token=…
// GET /v1/session: 200 with Session, or 401.
// DELETE /v1/session: signs out.
export interface Session {
  member: string;
  release: string;
}
