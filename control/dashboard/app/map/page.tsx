// The home page: the service graph, with request rates, latencies and errors.
import { useEffect, useState } from "preact/hooks";
import type { Graph } from "../api.generated";
import { usePolled } from "../client";
import { milliseconds, percent, rate } from "../format";
import { Command } from "../parts/command";
import { Icon } from "../parts/icons";
import { LoadingState } from "../parts/loading_state";
import { Attention } from "./attention";
import { GraphView } from "./graph";
import { Panel } from "./panel";
import { collapse, expanded, minutesAgo, selected } from "./state";
import { Timeline } from "./timeline";

export function MapPage() {
  const { value: graph, error } = usePolled<Graph>(usePath());
  if (!graph) return <LoadingState error={error} />;
  const deselect = (event: KeyboardEvent) => {
    if (event.key === "Escape") selected.value = null;
  };
  return (
    // biome-ignore lint/a11y/noStaticElementInteractions: handles keys that bubble up from the map's buttons
    <div class="map" onKeyDown={deselect}>
      <h1 class="hidden">Map of the mesh</h1>
      <Summary graph={graph} />
      <Attention graph={graph} />
      {graph.edges.length === 0 && <Empty graph={graph} />}
      <div class="stage">
        {graph.nodes.length > 0 && <GraphView graph={graph} />}
        <Panel graph={graph} />
      </div>
      <footer>
        <Expanded />
        <Legend />
        <Timeline />
      </footer>
    </div>
  );
}

/** The URL of the graph. For a time in the past, it stays the same until the user chooses another one. */
function usePath(): string {
  const [until, setUntil] = useState<number>();
  const ago = minutesAgo.value;
  useEffect(() => setUntil(ago === 0 ? undefined : Math.floor(Date.now() / 1000) - ago * 60), [ago]);
  const query = new URLSearchParams({ seconds: "60" });
  if (until) query.set("until", String(until));
  if (expanded.value.length > 0) query.set("expand", expanded.value.join(","));
  return `/v1/mesh/graph?${query}`;
}

function Summary({ graph }: { graph: Graph }) {
  const { total, proxies, proxiesWithProblems } = graph;
  const hasRequests = total.requestsPerSecond > 0;
  const success = 100 - total.errorPercent;
  return (
    <ul class="summary">
      <li>
        <b>{rate(total.requestsPerSecond)}</b> requests
      </li>
      <li class={hasRequests && success < 99 ? "bad" : undefined}>
        <b>{hasRequests ? percent(success) : "–"}</b> succeed
      </li>
      <li title="99th percentile latency">
        <b>{milliseconds(total.p99Ms)}</b> p99
      </li>
      <li class={proxiesWithProblems > 0 ? "warn" : undefined}>
        <a href="#/mesh">
          <b>{proxiesWithProblems}</b> of {proxies} proxies {proxiesWithProblems === 1 ? "has" : "have"} problems
        </a>
      </li>
      {graph.problems.map(({ name, problem }) => (
        <li class="warn" key={name}>
          Member {name}: {problem}
        </li>
      ))}
    </ul>
  );
}

/** The empty state of the map, with the next step. */
function Empty({ graph }: { graph: Graph }) {
  if (minutesAgo.value > 0) return <p class="note">There was no traffic at that time.</p>;
  if (graph.proxies === 0) {
    return (
      <div class="note">
        <p>No proxy is connected, so there is nothing to see yet. This starts a mesh with traffic on your machine:</p>
        <Command text="meshstore demo" />
      </div>
    );
  }
  return (
    <p class="note">No requests in the last minute. Send one through a proxy, and it shows here two seconds later.</p>
  );
}

/** The legend of the map's metrics. */
function Legend() {
  return (
    <small class="soft">
      {minutesAgo.value === 0 ? "Last minute" : "This minute"} · <b>/s</b>: requests per second · <b>p99</b>: 99th
      percentile latency
    </small>
  );
}

function Expanded() {
  if (expanded.value.length === 0) return null;
  return (
    <ul class="expanded">
      <li>
        <button type="button" onClick={() => (expanded.value = [])}>
          All namespaces
        </button>
      </li>
      {expanded.value.map((namespace) => (
        <li key={namespace}>
          <button type="button" onClick={() => collapse(namespace)} aria-label={`Collapse the namespace ${namespace}`}>
            {namespace} <Icon name="close" />
          </button>
        </li>
      ))}
    </ul>
  );
}
