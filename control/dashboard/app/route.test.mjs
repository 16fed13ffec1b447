import assert from "node:assert/strict";
import { test } from "node:test";

// The page parses its URL when it starts.
globalThis.location = { hash: "#token=k3-_x" };
const page = new EventTarget();
globalThis.addEventListener = page.addEventListener.bind(page);
globalThis.scrollTo = () => {};
const { route, serviceLink, parse } = await import("./route.ts");

function open(hash) {
  location.hash = hash;
  page.dispatchEvent(new Event("hashchange"));
}

test("a sign-in link opens the map", () => {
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
    showsFailures: false,
  });
  assert.deepEqual(parse("#/nowhere"), { page: "unknown" });
});
