// Serves the API of app/api.generated.ts from a sample mesh. The metrics change with time, and are the same for each
// time.
import { appliedResources, certificates, splits, tappedRequest } from "./details.mjs";

const NODES_MAX = 100;
const now = () => Math.floor(Date.now() / 1000);

/** The JSON for a path below /v1/, or undefined. */
export function respond(mesh, url) {
  const path = url.pathname.replace("/v1/", "").split("/").map(decodeURIComponent);
  const until = Number(url.searchParams.get("until") ?? now());
  if (path[0] === "session") return { member: "sample", release: "0.2.0" };
  if (path[1] === "graph") return graph(mesh, until, new Set((url.searchParams.get("expand") ?? "").split(",")));
  if (path[1] === "services" && path[3]) return servicePage(mesh, path[2], path[3], until);
  if (path[1] === "services")
    return { services: mesh.services.filter(isService).map((one) => summary(mesh, one, until)) };
  if (path[1] === "status") return status(mesh, until);
  if (path[1] === "api-usage") return { usage: apiUsage(url.searchParams.get("to")) };
  if (path[1] === "search") return { results: search(mesh, url.searchParams.get("q") ?? "") };
  return undefined;
}

/** An endless list of requests, for the tap. */
export function tapped(mesh, name, onlyFailed) {
  const calls = mesh.calls.filter(
    (one) => one.rate > 0 && [one.from, one.to].some((node) => node.startsWith(`${name}@`)),
  );
  const failing = calls.filter((one) => one.errors > 0);
  const from = onlyFailed ? failing : calls;
  const one = from[Math.floor(Math.random() * from.length)];
  return one && tappedRequest(one, onlyFailed || Math.random() * 100 < one.errors);
}

/** The last week of two API clients. */
function apiUsage(to) {
  const calls = [
    { client: "acme", product: "paid", operation: "listReviews", status: 200, requests: 9000 },
    { client: "hobbyist", product: "free", operation: "getReview", status: 200, requests: 700 },
    { client: "hobbyist", product: "free", operation: "getReview", status: 429, requests: 400 },
  ];
  return [0, 1, 2, 3, 4, 5, 6].flatMap((ago) => {
    const day = new Date(Date.parse(to) - ago * 86_400_000).toISOString().slice(0, 10);
    return calls.map((one) => ({ ...one, day, namespace: "default", requests: one.requests - ago * 50 }));
  });
}

const isService = (one) => one.kind === "service";
const id = (one) => `${one.namespace}/${one.name}`;

// Rises and falls by a third, differently for each call.
function wave(call, time) {
  const phase = [...call.to].reduce((sum, letter) => sum + letter.charCodeAt(0), 0);
  return 1 + 0.2 * Math.sin(time / 47 + phase) + 0.13 * Math.sin(time / 7 + phase * 3);
}

function stats(calls, time) {
  const seen = calls.map((one) => ({ ...one, rate: one.rate * wave(one, time), slow: wave(one, time * 1.7) }));
  const rate = seen.reduce((sum, one) => sum + one.rate, 0);
  const mean = (pick) => (rate ? seen.reduce((sum, one) => sum + pick(one) * one.rate, 0) / rate : 0);
  const p50 = mean((one) => one.p50 * one.slow);
  return {
    requestsPerSecond: rate,
    errorPercent: mean((one) => (one.errors * one.slow > 99 ? 100 : one.errors * one.slow)),
    clientErrorPercent: mean((one) => one.clientErrors),
    p50Ms: rate ? p50 : null,
    p99Ms: rate ? p50 * 4.2 : null,
    connectionsPerSecond: 0,
    requestBytesPerSecond: rate * 640,
    responseBytesPerSecond: rate * 5200,
  };
}

function health(seen, isDown) {
  if (isDown) return { health: "down", reason: "no healthy endpoint: connection refused" };
  if (!seen.requestsPerSecond) return { health: "idle", reason: "no requests" };
  const errors = seen.errorPercent;
  if (errors > 10) return { health: "failing", reason: `${errors.toFixed(0)} % of requests fail` };
  if (errors > 1) return { health: "degraded", reason: `${errors.toFixed(1)} % of requests fail` };
  if (seen.clientErrorPercent > 10) return { health: "degraded", reason: "many requests fail with a 4xx status" };
  return { health: "healthy" };
}

function summary(mesh, one, time) {
  const seen = stats(
    mesh.calls.filter((call) => call.to.startsWith(`${id(one)}@`)),
    time,
  );
  const endpoints = one.isDown ? 0 : one.versions.length;
  return { namespace: one.namespace, name: one.name, endpoints, stats: seen, ...health(seen, one.isDown) };
}

function graph(mesh, until, expanded) {
  const isLarge = mesh.services.length > NODES_MAX;
  const isShown = (namespace) => !isLarge || expanded.has(namespace);
  const nodeId = (node) => {
    const [service, version] = node.split("@");
    const namespace = service.split("/")[0];
    return isShown(namespace) ? (version && !isLarge ? node : service) : namespace;
  };
  const groups = (key) => {
    const found = new Map();
    for (const call of mesh.calls) {
      const name = key(call);
      if (name) found.set(name, [...(found.get(name) ?? []), call]);
    }
    return found;
  };
  const received = groups((call) => nodeId(call.to));
  const ofServices = groups((call) => call.to.split("@")[0]);
  const node = (one) => {
    const seen = stats(ofServices.get(id(one)) ?? [], until);
    return {
      id: id(one),
      kind: one.kind,
      name: one.name,
      namespace: one.namespace,
      stats: seen,
      ...health(seen, one.isDown),
    };
  };
  const version = (one, name) => {
    const seen = stats(received.get(`${id(one)}@${name}`) ?? [], until);
    const about = { kind: "version", name, namespace: one.namespace, parent: id(one) };
    return { id: `${id(one)}@${name}`, ...about, stats: seen, ...health(seen, one.isDown) };
  };
  const namespace = (name) => {
    const seen = stats(received.get(name) ?? [], until);
    const services = mesh.services.filter((one) => one.namespace === name).length;
    return { id: name, kind: "namespace", name, namespace: name, services, stats: seen, ...health(seen) };
  };
  const shown = mesh.services.filter((one) => isShown(one.namespace));
  const hidden = [...new Set(mesh.services.map((one) => one.namespace))].filter((name) => !isShown(name));
  const nodes = [...shown.map(node), ...hidden.map(namespace)];
  if (!isLarge) nodes.push(...shown.flatMap((one) => one.versions.map((name) => version(one, name))));
  const pairs = groups((call) =>
    nodeId(call.from) === nodeId(call.to) ? "" : `${nodeId(call.from)} ${nodeId(call.to)}`,
  );
  const edges = [...pairs].map(([key, calls]) => {
    const [from, to] = key.split(" ");
    const seen = stats(calls, until);
    return { from, to, mutualTls: calls[0].mutualTls, stats: seen, health: health(seen).health };
  });
  const total = { ...stats(mesh.calls, until) };
  return { until, seconds: 60, total, nodes, edges, proxies: 8, proxiesWithProblems: 1, problems: [] };
}

function series(calls, until, seconds) {
  const stepSeconds = seconds > 900 ? 60 : 5;
  const start = until - (until % stepSeconds) - seconds;
  const steps = Array.from({ length: seconds / stepSeconds }, (_, at) => stats(calls, start + at * stepSeconds));
  const count = (pick) => steps.map((one) => Math.round((one.requestsPerSecond * stepSeconds * pick(one)) / 100));
  return {
    start,
    stepSeconds,
    succeeded: count((one) => 100 - one.errorPercent - one.clientErrorPercent),
    clientErrors: count((one) => one.clientErrorPercent),
    serverErrors: count((one) => one.errorPercent * 0.8),
    noResponse: count((one) => one.errorPercent * 0.2),
    p50Ms: steps.map((one) => one.p50Ms),
    p99Ms: steps.map((one) => one.p99Ms),
  };
}

function servicePage(mesh, namespace, name, until) {
  const one = mesh.services.find(
    (service) => service.namespace === namespace && service.name === name && isService(service),
  );
  if (!one) return undefined;
  const received = mesh.calls.filter((call) => call.to.startsWith(`${id(one)}@`));
  const neighbours = (calls, side) => {
    const names = [...new Set(calls.map((call) => call[side].split("@")[0]))];
    return names.map((node) => {
      const between = calls.filter((call) => call[side].startsWith(`${node}@`));
      const seen = stats(between, until);
      const [namespace, name] = node.split("/");
      const isPage = mesh.services.some((service) => id(service) === node && isService(service));
      return {
        namespace,
        name,
        isService: isPage,
        mutualTls: between[0].mutualTls,
        stats: seen,
        health: health(seen).health,
      };
    });
  };
  const instance = (version, at) => ({
    workload: `${name}-${version}`,
    version,
    address: `10.0.3.${17 + at}:9080`,
    state: one.isDown ? "unhealthy" : "serving",
    reason: one.isDown ? "connection refused, 12 consecutive times" : undefined,
    stats: stats(
      received.filter((call) => call.to.endsWith(`@${version}`)),
      until,
    ),
  });
  return {
    ...summary(mesh, one, until),
    host: `${name}.${namespace}.svc.cluster.local`,
    ports: [{ name: "http", number: 9080, protocol: "HTTP" }],
    series: series(received, until, 900),
    callers: neighbours(received, "from"),
    callees: neighbours(
      mesh.calls.filter((call) => call.from.startsWith(`${id(one)}@`)),
      "to",
    ),
    splits: splits(one, stats, received, until),
    resources: appliedResources(one),
    instances: one.versions.map(instance),
    objectives: objectives.filter((objective) => objective.service.startsWith(`${name}.${namespace}.`)),
  };
}

const objectives = [
  {
    namespace: "default",
    name: "reviews-latency",
    service: "reviews.default.svc.cluster.local",
    description: "99 % of requests succeed in 7 days",
    targetPercent: 99,
    observedPercent: 97.8,
    budgetLeftPercent: -120,
    burnRates: [
      { windowSeconds: 300, rate: 6.2 },
      { windowSeconds: 3600, rate: 3.1 },
      { windowSeconds: 21600, rate: 2.2 },
    ],
    state: "fast burn",
  },
  {
    namespace: "default",
    name: "page-is-fast",
    service: "productpage.default.svc.cluster.local",
    description: "99.5 % of requests complete within 250 ms in 30 days",
    targetPercent: 99.5,
    observedPercent: 99.83,
    budgetLeftPercent: 66,
    burnRates: [
      { windowSeconds: 300, rate: 0.2 },
      { windowSeconds: 3600, rate: 0.4 },
      { windowSeconds: 21600, rate: 0.3 },
    ],
    state: "ok",
  },
];

function status(mesh, until) {
  const workloads = mesh.services.filter((one) => one.kind !== "external" && one.kind !== "client").slice(0, 400);
  const backend = { member: "a", queueMax: 16_800_000, dropped: 0, sent: 48210 + (until % 10000) * 12 };
  return {
    revision: 214,
    trustDomain: "cluster.local",
    peers: [],
    members: [
      { name: "a", address: "https://127.0.0.1:2381", problem: "" },
      { name: "b", address: "https://127.0.0.1:2382", problem: "" },
      { name: "c", address: "https://127.0.0.1:2383", problem: "no response for 12 s: connection refused" },
    ],
    proxies: workloads.flatMap((one) =>
      (one.versions.length ? one.versions : [""]).map((version) => proxy(one, version, until)),
    ),
    backends: [
      { ...backend, name: "collector", state: "working", queued: 5200 },
      {
        ...backend,
        name: "archive",
        state: "failing",
        queued: 4_210_000,
        error: "http://127.0.0.1:9009: connection refused",
      },
    ],
    objectives,
  };
}

function proxy(one, version, until) {
  const name = version ? `${one.name}-${version}` : one.name;
  const isBehind = name === "reviews-v3";
  return {
    namespace: one.namespace,
    name,
    kind: one.kind === "gateway" ? "gateway" : "sidecar",
    spiffeId: `spiffe://cluster.local/ns/${one.namespace}/sa/bookinfo-${one.name}`,
    member: "a",
    state: isBehind ? "rejected" : "synced",
    problems: isBehind ? ["VirtualService default/reviews: the route has a regular expression that is too large"] : [],
    revision: isBehind ? 209 : 214,
    certificateNotAfter: certificates(name, until),
  };
}

function search(mesh, text) {
  const found = mesh.services.filter((one) => isService(one) && one.name.includes(text.toLowerCase())).slice(0, 8);
  const results = found.map((one) => ({
    kind: "service",
    name: one.name,
    namespace: one.namespace,
    detail: one.versions.join(", "),
    link: `#/service/${one.namespace}/${one.name}`,
  }));
  if ("reviews-v3".includes(text)) {
    const detail = "spiffe://cluster.local/ns/default/sa/bookinfo-reviews";
    results.push({
      kind: "workload",
      name: "reviews-v3",
      namespace: "default",
      detail,
      link: "#/service/default/reviews",
    });
  }
  return results;
}
