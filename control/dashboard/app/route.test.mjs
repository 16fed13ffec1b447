import assert from "node:assert/strict";
import { test } from "node:test";

// The page parses its URL when it starts.
globalThis.location = { hash: "#token=k3-_x" };
const page = new EventTarget();
globalThis.addEventListener = page.addEventListener.bind(page);
globalThis.history = { pushState: (_, __, hash) => (location.hash = hash) };
const { route, serviceLink, parse } = await import("./route.ts");
const { range, setRange } = await import("./time_range.ts");

function open(hash) {
  location.hash = hash;
  page.dispatchEvent(new Event("hashchange"));
}

test("a sign-in link opens the service graph", () => {
  assert.deepEqual(route.value, { page: "map" });
  open("#/services");
  assert.deepEqual(route.value, { page: "services" });
  open("#token=k3-_x");
  assert.deepEqual(route.value, { page: "map" });
});

test("a service's link opens its page, whatever its name", () => {
  const service = { namespace: "default", name: "a/b c" };
  assert.deepEqual(parse(serviceLink(service.namespace, service.name)), {
    page: "service",
    ...service,
  });
  assert.deepEqual(parse("#/nowhere"), { page: "unknown" });
});

test("the time range is in the URL, and links keep it but nothing else", () => {
  open("#/?show=slow");
  setRange({ until: 1000, seconds: 120 });
  assert.equal(location.hash, "#/?show=slow&until=1000&seconds=120");
  assert.equal(serviceLink("shop", "web"), "#/service/shop/web?until=1000&seconds=120");
  setRange({ until: Date.now(), seconds: 300 });
  assert.deepEqual(range.value, { until: undefined, seconds: 300 });
  open("#/?until=1e300&seconds=999999999");
  assert.deepEqual(range.value, { until: undefined, seconds: 30 * 86_400 });
});
