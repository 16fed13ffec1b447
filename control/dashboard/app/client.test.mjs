import assert from "node:assert/strict";
import { test } from "node:test";
import { fetchJson, unreachableSince } from "./client";

test("a member's 5xx keeps its message, and that of a proxy means that the member is unreachable", async () => {
  globalThis.fetch = async () => Response.json({ error: "the member has no leader" }, { status: 503 });
  await assert.rejects(fetchJson("/v1/mesh/status"), { status: 503, message: "the member has no leader" });
  assert.equal(unreachableSince.value, null);

  globalThis.fetch = async () => new Response("<h1>Bad Gateway</h1>", { status: 502 });
  await assert.rejects(fetchJson("/v1/mesh/status"));
  assert.notEqual(unreachableSince.value, null);
});
