// The parts of the sample responses that are mostly text.

/** Only a service with several versions has splits. `route`: the name of the one that has requests. */
export function splits({ namespace, name, versions }, route) {
  if (versions.length < 2) return [];
  const resource = { kind: "VirtualService", namespace, resource: name };
  const share = (version, at) => ({ name: version, configuredPercent: 50, observedPercent: 48 + 4 * at });
  return [
    {
      ...resource,
      route: route.replace("[1]", "[0]"),
      match: "header end-user is jason",
      destinations: [{ name: "v2", configuredPercent: 100, observedPercent: null }],
    },
    { ...resource, route, match: "all requests", destinations: versions.map(share) },
  ];
}

export function appliedResources({ namespace, name }) {
  const resource = (kind, group, resourceName, effect, spec) => ({
    kind,
    namespace,
    name: resourceName,
    effect,
    yaml: `apiVersion: ${group}\nkind: ${kind}\nmetadata:\n  name: ${resourceName}\n  namespace: ${namespace}\nspec:\n${spec}\n`,
  });
  const networking = "networking.istio.io/v1";
  const security = "security.istio.io/v1";
  const route = `  hosts: [${name}]\n  http:\n  - route:\n    - destination: {host: ${name}, subset: v1}`;
  return [
    resource("VirtualService", networking, name, "sends requests to the subset v1", route),
    resource(
      "DestinationRule",
      networking,
      name,
      "defines the subset v1",
      `  host: ${name}\n  subsets:\n  - name: v1\n    labels: {version: v1}`,
    ),
    resource(
      "AuthorizationPolicy",
      security,
      name,
      "allows GET from checkout",
      `  selector:\n    matchLabels: {app: ${name}}\n  action: ALLOW\n  rules:\n  - from:\n    - source: {principals: [cluster.local/ns/orders/sa/checkout]}\n    to:\n    - operation: {methods: [GET]}`,
    ),
    resource("PeerAuthentication", security, "default", "requires mutual TLS", "  mtls: {mode: STRICT}"),
  ];
}
