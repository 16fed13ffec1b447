import assert from "node:assert/strict";
import { test } from "node:test";
import { meshProblems } from "./problems.ts";

test("each problem of the mesh itself is named once", () => {
  const graph = { proxies: 3, proxiesWithProblems: 0, problems: [] };
  const status = { members: [{ name: "a", problem: "" }], peers: [], backends: [{ name: "otel", state: "working" }] };
  assert.deepEqual(meshProblems(graph, status), []);
  const lost = { name: "b", problem: "no response" };
  const paused = { name: "otel", state: "paused" };
  const peers = [{ name: "west", state: "unreachable", problems: [] }];
  assert.deepEqual(
    meshProblems(
      { ...graph, proxiesWithProblems: 1, problems: [lost] },
      { members: [lost], peers, backends: [paused, paused] },
    ),
    [
      "Member b: no response",
      "Telemetry backend otel is paused",
      "Peer west: unreachable",
      "1 of 3 proxies has problems",
    ],
  );
});
