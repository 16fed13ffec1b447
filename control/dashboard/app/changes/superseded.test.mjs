import assert from "node:assert/strict";
import { test } from "node:test";
import { superseded } from "./superseded.ts";

const change = (...resources) => ({ resources, resourcesCount: resources.length });

test("a revision is superseded as far as later ones change its resources", () => {
  const first = change("VirtualService shop/web created", "Service shop/web created");
  const second = change("VirtualService shop/web deleted");
  assert.equal(superseded(first, [change("Service shop/web-2 created")]), undefined);
  assert.deepEqual(superseded(first, [second]), { by: second, isWhole: false });
  assert.deepEqual(superseded(first, [change("Service shop/web configured"), second]), { by: second, isWhole: true });
});
