// What is wrong besides the incidents. The service graph must not look healthy while any of it is.
import type { Graph, MeshStatus } from "../api.generated";
import { plural } from "../format";

/** The problems of the control plane and the proxies, as sentences. */
export function meshProblems(graph: Graph, status: MeshStatus | undefined): string[] {
  const { proxies, proxiesWithProblems } = graph;
  const members = [...graph.problems, ...(status?.members ?? [])].filter(({ problem }) => problem);
  // A backend is paused after repeated failures.
  const backends = status?.backends.filter(({ state }) => state !== "working") ?? [];
  const peers = status?.peers.filter(({ state, problems }) => state === "unreachable" || problems.length > 0) ?? [];
  const problems = [
    ...new Map(members.map(({ name, problem }) => [name, `Member ${name}: ${problem}`])).values(),
    ...backends.map(({ name, state }) => `Telemetry backend ${name} is ${state}`),
    ...peers.map(({ name, state, problems }) => `Peer ${name}: ${problems[0] ?? state}`),
  ];
  const have = proxiesWithProblems === 1 ? "has" : "have";
  if (proxiesWithProblems > 0)
    problems.push(`${proxiesWithProblems} of ${plural(proxies, "proxy", "proxies")} ${have} problems`);
  // Each member reports each backend.
  return [...new Set(problems)];
}
