import assert from "node:assert/strict";
import { test } from "node:test";
import { summaryOf, verdictOf } from "./status";

const status = (type, value, warnings = []) => ({ conditions: [{ type, status: value, reason: "Why" }], warnings });

test("a resource is green only if no condition reports a fault, and nothing warns", () => {
  for (const [one, verdict, summary] of [
    [status("Accepted", "True"), "healthy", "Accepted"],
    [status("Conflicted", "False"), "healthy", "Accepted"],
    [status("Promoted", "False"), "healthy", "Accepted"],
    [status("Accepted", "True", [{}, {}]), "degraded", "2 warnings"],
    [status("Accepted", "Unknown"), "failing", "Why"],
    [status("Conflicted", "True"), "failing", "Why"],
    [status("OfALaterRelease", "False", [{}]), "failing", "Why"],
  ])
    assert.deepEqual([verdictOf(one), summaryOf(one)], [verdict, summary], JSON.stringify(one));
});
