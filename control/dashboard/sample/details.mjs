// The parts of the sample responses that are mostly text.

/** Of reviews, the third version gets more than its weight. A fault aborts some requests to ratings. */
export function splits(service, stats, received, until) {
  if (service.name === "ratings") {
    const destinations = [{ name: "v1", configuredPercent: 100, observedPercent: 58 }];
    return [{ namespace: "default", resource: "ratings", match: "all requests", destinations }];
  }
  if (service.name !== "reviews") return [];
  const total = stats(received, until).requestsPerSecond;
  const seen = (version) =>
    (stats(
      received.filter((one) => one.to.endsWith(version)),
      until,
    ).requestsPerSecond /
      total) *
    100;
  const all = { v1: 50, v2: 30, v3: 20 };
  const route = { namespace: "default", resource: "reviews" };
  return [
    {
      ...route,
      match: "header end-user is jason",
      destinations: [{ name: "v2", configuredPercent: 100, observedPercent: null }],
    },
    {
      ...route,
      match: "all requests",
      destinations: Object.entries(all).map(([name, configuredPercent]) => ({
        name,
        configuredPercent,
        observedPercent: seen(name),
      })),
    },
  ];
}

export function appliedResources({ namespace, name }) {
  const resource = (kind, group, called, effect, spec) => ({
    kind,
    namespace,
    name: called,
    effect,
    yaml: `apiVersion: ${group}\nkind: ${kind}\nmetadata:\n  name: ${called}\n  namespace: ${namespace}\nspec:\n${spec}\n`,
  });
  const networking = "networking.istio.io/v1";
  const security = "security.istio.io/v1";
  const route =
    "  hosts: [reviews]\n  http:\n  - route:\n    - destination: {host: reviews, subset: v1}\n      weight: 50\n    - destination: {host: reviews, subset: v2}\n      weight: 30\n    - destination: {host: reviews, subset: v3}\n      weight: 20";
  return [
    resource("VirtualService", networking, name, "sends requests to v1, v2 and v3 by weight", route),
    resource(
      "DestinationRule",
      networking,
      name,
      "names the versions v1, v2 and v3",
      `  host: ${name}\n  subsets:\n  - name: v1\n    labels: {version: v1}`,
    ),
    resource(
      "AuthorizationPolicy",
      security,
      name,
      "allows GET from productpage",
      `  selector:\n    matchLabels: {app: ${name}}\n  action: ALLOW\n  rules:\n  - from:\n    - source: {principals: [cluster.local/ns/default/sa/bookinfo-productpage]}\n    to:\n    - operation: {methods: [GET]}`,
    ),
    resource("PeerAuthentication", security, "default", "requires mutual TLS", "  mtls: {mode: STRICT}"),
  ];
}

/** One certificate expires soon. */
export function certificates(name, until) {
  return name === "details-v1" ? until + 1500 : until + 82000 - name.length * 1300;
}

export function tappedRequest(call, hasFailed) {
  const node = (text) => text.split("@").join(" ").split("/")[1].trim();
  const details = call.clientErrors
    ? "no ALLOW rule matches, of default/deny-all, default/ratings"
    : "upstream connect error: connection refused";
  const hex = (length) => Array.from({ length }, () => Math.floor(Math.random() * 16).toString(16)).join("");
  return {
    time: Date.now() / 1000,
    source: node(call.from),
    destination: node(call.to),
    mutualTls: call.mutualTls === true,
    method: "GET",
    authority: `${node(call.to).split(" ")[0]}:9080`,
    path: `/${node(call.to).split(" ")[0]}/${Math.floor(Math.random() * 9)}`,
    responseCode: hasFailed ? (call.clientErrors ? 403 : 503) : 200,
    responseFlags: hasFailed ? (call.clientErrors ? "UAEX" : "UF") : "",
    details: hasFailed ? details : undefined,
    durationMs: call.p50 * (0.6 + Math.random() * 1.5),
    route: "default/reviews: all requests",
    upstream: hasFailed ? undefined : "10.0.3.17:9080",
    requestId: `${hex(8)}-${hex(4)}-${hex(4)}-${hex(12)}`,
    traceId: hex(32),
  };
}
