// Two meshes with mock traffic, for work on the dashboard without a running mesh.
//
// A mesh is { services, calls }. A call's source and destination are `NAMESPACE/NAME@VERSION`; its metrics are those of
// a quiet moment.

const service = (namespace, name, versions, more) => ({ namespace, name, versions, kind: "service", ...more });
const call = (from, to, rate, p50, more) => ({
  from,
  to,
  rate,
  p50,
  errors: 0,
  clientErrors: 0,
  mutualTls: true,
  ...more,
});

/** The demo's mesh, with a slow version, a failing one and one that is down. */
export function bookinfo() {
  return {
    services: [
      service("", "Browsers", [], { kind: "client" }),
      service("default", "ingress", [], { kind: "gateway" }),
      service("default", "productpage", ["v1"]),
      service("default", "details", ["v1"]),
      service("default", "reviews", ["v1", "v2", "v3"]),
      service("default", "ratings", ["v1"]),
      service("default", "mongodb", ["v1"], { isDown: true }),
      service("", "www.googleapis.com", [], { kind: "external" }),
    ],
    calls: [
      call("/Browsers@", "default/ingress@", 12, 31, { mutualTls: false, clientErrors: 1.5 }),
      call("default/ingress@", "default/productpage@v1", 12, 28),
      call("default/productpage@v1", "default/details@v1", 12, 3),
      call("default/productpage@v1", "default/reviews@v1", 6, 5),
      call("default/productpage@v1", "default/reviews@v2", 3, 16),
      call("default/productpage@v1", "default/reviews@v3", 3, 24, { errors: 14 }),
      call("default/reviews@v2", "default/ratings@v1", 3, 2),
      call("default/reviews@v3", "default/ratings@v1", 3, 2, { errors: 3, clientErrors: 12 }),
      call("default/ratings@v1", "default/mongodb@v1", 0.4, 9, { errors: 100, mutualTls: null }),
      call("default/details@v1", "/www.googleapis.com@", 0.8, 84, { mutualTls: false }),
    ],
  };
}

const regions = ["eu", "us", "asia", "test", "core"];
// In both lists, earlier entries call later ones.
const teams = [
  ["storefront", "mobile", "partners"],
  ["accounts", "cart", "catalog", "checkout", "delivery"],
  ["fraud", "identity", "inventory", "messaging"],
];
const parts = [
  ["api", "gateway"],
  ["worker", "search", "feed", "sync", "events"],
  ["store", "cache", "index"],
];

/** 3,000 services in 60 namespaces. */
export function large() {
  const random = generator(26);
  const any = (list) => list[Math.floor(random() * list.length)];
  const namespaces = teams.map((tier) => tier.flatMap((team) => regions.map((region) => `${team}-${region}`)));
  const servicesOf = (namespace) =>
    parts.map((tier) =>
      [1, 2, 3, 4, 5].flatMap((at) =>
        tier.map((part) => service(namespace, at === 1 ? part : `${part}-${at}`, ["v1"])),
      ),
    );
  const tiers = new Map(namespaces.flat().map((namespace) => [namespace, servicesOf(namespace)]));
  const made = (from, to) => {
    const errors = random() < 0.004 ? 40 : random() < 0.01 ? 4 : 0;
    const node = (one) => `${one.namespace}/${one.name}@v1`;
    return call(node(from), node(to), Math.round(random() ** 4 * 400) / 10, 2 + random() * 60, { errors });
  };
  const inside = [...tiers.values()].flatMap(([front, middle, back]) => [
    ...middle.map((one) => made(any(front), one)),
    ...back.map((one) => made(any(middle), one)),
  ]);
  const between = [0, 1].flatMap((tier) =>
    namespaces[tier].flatMap((from) =>
      [1, 2].map(() => made(any(tiers.get(from)[1]), tiers.get(any(namespaces[tier + 1]))[0][0])),
    ),
  );
  return { services: [...tiers.values()].flat(2), calls: [...inside, ...between] };
}

/** A seeded PRNG: the graph is the same each time. */
function generator(seed) {
  let state = seed;
  return () => {
    state = (state * 1664525 + 1013904223) % 4294967296;
    return state / 4294967296;
  };
}
