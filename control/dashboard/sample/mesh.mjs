// A mesh with mock traffic, for work on the dashboard without a running mesh.
//
// A mesh is { services, calls, incidents }. A call's source and destination are `NAMESPACE/NAME@VERSION`. Its metrics are
// the baseline; from `ONSET` on, those of its `fault` replace them.

/** When the incidents began, in seconds of Unix time. */
export const ONSET = Math.floor(Date.now() / 5000) * 5 - 240;

const service = (id, more) => {
  const [namespace, name] = id.split("/");
  return { id, namespace, name, cluster: "", versions: ["v1"], kind: "service", ...more };
};
const node = (name) => (name.includes("@") ? name : `${name}@v1`);
const call = (from, to, rate, p50, more) => ({ from: node(from), to: node(to), rate, p50, mutualTls: true, ...more });

const slow = (p50) => ({ fault: { p50, slow: true, reason: `p50 is ${p50} ms, usually ${p50 - 700} ms` } });
const failing = (errors, why) => ({ fault: { errors, why, reason: `${errors} % of requests fail: ${why}` } });
const DENIAL = "no ALLOW rule matches, of stock/inventory";
const denied = { fault: { denied: 100, why: DENIAL, reason: `100 % are denied: ${DENIAL}` } };

/** The services that the incidents are about. */
function core() {
  const calls = [
    call("/clients", "edge/ingress", 42, 38, { mutualTls: null }),
    call("edge/ingress", "edge/web", 30, 36, slow(736)),
    call("edge/ingress", "edge/partner-api", 12, 22, failing(35, "500 from the application")),
    call("edge/web", "orders/checkout", 9, 28, slow(728)),
    call("edge/web", "catalog/search@v1", 8, 12),
    call("edge/web", "catalog/search@v2", 8, 1, failing(100, "no healthy upstream")),
    call("edge/partner-api", "orders/cart", 6, 9, failing(70, "500 from the application")),
    call("orders/checkout", "billing/payments", 9, 19, { ...slow(719), grpc: "/shop.Payments/Charge" }),
    call("orders/checkout", "stock/inventory", 9, 4),
    call("orders/cart", "stock/inventory", 4, 1, denied),
    call("billing/payments", "billing/fraud", 9, 8, slow(708)),
    call("billing/payments", "/api.stripe.com", 3, 84, { mutualTls: false }),
    call("stock/inventory", "stock/postgres", 0, 0, { connections: 12, mutualTls: false }),
    call("catalog/search@v1", "catalog/ranking", 5, 31),
  ];
  const special = {
    "/clients": { kind: "client" },
    "edge/ingress": { kind: "gateway" },
    "/api.stripe.com": { kind: "external" },
    "catalog/search": { versions: ["v1", "v2"] },
    "catalog/ranking": { cluster: "west.example" },
  };
  return { services: servicesOf(calls, special), calls };
}

function servicesOf(calls, special) {
  const ids = new Set(calls.flatMap(({ from, to }) => [from, to].map((one) => one.split("@")[0])));
  return [...ids].map((id) => service(id, special[id]));
}

const incidents = [
  {
    summary:
      "fraud.billing is slow (700 ms self time); it delays payments.billing, checkout.orders, web.edge and ingress.edge.",
    cause: "billing/fraud",
    affected: ["billing/payments", "orders/checkout", "edge/web", "edge/ingress"],
    revision: 141,
  },
  {
    summary: `inventory.stock denies calls: ${DENIAL}; it affects cart.orders and partner-api.edge.`,
    cause: "stock/inventory",
    affected: ["orders/cart", "edge/partner-api"],
    revision: 142,
  },
  {
    summary: "search.catalog is failing: 50 % of requests fail: no healthy upstream; it affects web.edge.",
    cause: "catalog/search",
    affected: ["edge/web"],
    revision: 143,
  },
];

const TEAMS = ["edge", "orders", "catalog", "billing", "stock", "accounts"];
const TIERS = [
  ["api", "admin", "mobile"],
  ["worker", "feed", "sync"],
  ["store", "cache", "index"],
];

/** A shop of this many nodes, with three incidents: a slow service, a policy that omits a caller, and an empty subset. */
export function shop(size) {
  const random = generator(26);
  const any = (list) => list[Math.floor(random() * list.length)];
  const { services, calls } = core();
  const connect = (from, to) => {
    if (from && to) calls.push(call(from, to, 0.2 + Math.round(random() ** 4 * 200) / 10, 2 + random() * 30));
  };
  const count = Math.max(TEAMS.length, Math.round(size / 25));
  const namespaces = Array.from({ length: count }, (_, at) => ({
    name: numbered(TEAMS[at % TEAMS.length], Math.floor(at / TEAMS.length)),
    tiers: [[], [], []],
  }));
  for (let at = 0; services.length < size; at++) {
    const { name, tiers } = namespaces[at % count];
    const tier = Math.floor(at / count) % 3;
    const nth = tiers[tier].length;
    const id = `${name}/${numbered(TIERS[tier][nth % 3], Math.floor(nth / 3))}`;
    services.push(service(id));
    tiers[tier].push(id);
  }
  for (const [at, { tiers }] of namespaces.entries()) {
    for (const tier of [1, 2]) {
      for (const id of tiers[tier]) {
        for (const caller of new Set([any(tiers[tier - 1]), any(tiers[tier - 1])])) connect(caller, id);
      }
    }
    // Each team calls those of the next row: edge, then orders and catalog, then the others.
    const row = (index) => [0, 1, 1, 2, 2, 2][index % TEAMS.length];
    const next = namespaces.filter((_, other) => row(other) === row(at) + 1);
    for (const id of next.length > 0 ? tiers[1] : []) connect(id, any(any(next).tiers[0]));
  }
  return { services, calls, incidents };
}

/** A deep graph of 12 or more nodes in one namespace. An external service fails, a host is slow, and a Gateway has no proxy. */
export function boutique(size) {
  const calls = [
    call("/clients", "shop/gateway", 42, 38, { mutualTls: null }),
    call("shop/gateway", "shop/frontend", 42, 36),
    call("shop/frontend", "shop/checkout", 9, 28, failing(35, "500 from the application")),
    call("shop/frontend", "shop/recommendations", 14, 12, slow(712)),
    call("shop/frontend", "shop/cart", 11, 6),
    call("shop/recommendations", "shop/catalog@v1", 12, 5),
    call("shop/recommendations", "shop/catalog@v2", 2, 5),
    call("shop/checkout", "shop/cart", 9, 6),
    call("shop/checkout", "shop/shipping", 9, 7, slow(707)),
    call("shop/checkout", "shop/payments", 9, 19, failing(35, "500 from the application")),
    call("shop/cart", "shop/redis", 0, 0, { connections: 12 }),
    call("shop/payments", "/api.stripe.com", 9, 14, failing(35, "503 from the application")),
  ];
  const services = servicesOf(calls, {
    "/clients": { kind: "client" },
    "shop/gateway": { kind: "gateway" },
    "/api.stripe.com": { kind: "external" },
    "shop/catalog": { versions: ["v1", "v2"] },
  });
  services.push(service("shop/partners", { kind: "gateway", versions: [] }));
  const random = generator(26);
  const tiers = [["shop/frontend"], [], [], []];
  for (let at = 0; services.length < size; at++) {
    const callers = tiers[at % 3];
    const anyCaller = () => callers[Math.floor(random() * callers.length)];
    const id = `shop/${numbered(TIERS[at % 3][Math.floor(at / 3) % 3], Math.floor(at / 9))}`;
    services.push(service(id));
    tiers[(at % 3) + 1].push(id);
    for (const caller of new Set([anyCaller(), callers.at(-1)])) calls.push(call(caller, id, 2, 9));
  }
  return { services, calls, incidents: boutiqueIncidents };
}

const boutiqueIncidents = [
  {
    summary: "api.stripe.com is failing: 35 % of the requests fail; it affects payments and checkout.",
    cause: "/api.stripe.com",
    affected: ["shop/payments", "shop/checkout"],
  },
  {
    summary: "The network of the host app-2 is slow (700 ms for each call); it affects recommendations and shipping.",
    cause: "host/app-2",
    affected: ["shop/recommendations", "shop/shipping"],
  },
];

const numbered = (name, nth) => (nth === 0 ? name : `${name}-${nth + 1}`);

/** A seeded PRNG: the graph is the same each time. */
function generator(seed) {
  let state = seed;
  return () => {
    state = (state * 1664525 + 1013904223) % 4294967296;
    return state / 4294967296;
  };
}
