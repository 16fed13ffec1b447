import assert from "node:assert/strict";
import { test } from "node:test";
import { ask, silentSince } from "./client";

test("a member's 5xx keeps its message, and that of a proxy means silence", async () => {
  globalThis.fetch = async () => Response.json({ error: "the member has no leader" }, { status: 503 });
  await assert.rejects(ask("/v1/mesh/status"), { status: 503, message: "the member has no leader" });
  assert.equal(silentSince.value, null);

  globalThis.fetch = async () => new Response("<h1>Bad Gateway</h1>", { status: 502 });
  await assert.rejects(ask("/v1/mesh/status"));
  assert.notEqual(silentSince.value, null);
});
