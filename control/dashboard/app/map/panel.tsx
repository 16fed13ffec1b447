// Details of the selected card or edge, beside the graph.
import type { Graph, GraphEdge, GraphNode, TrafficStats } from "../api.generated";
import { milliseconds, percent, rate, size } from "../format";
import { Command } from "../parts/command";
import { HealthMark, HealthPill, Lock, traffic } from "../parts/health";
import { Icon } from "../parts/icons";
import { failuresLink, serviceLink } from "../route";
import { selected } from "./state";

export function Panel({ graph }: { graph: Graph }) {
  const nodes = new Map(graph.nodes.map((node) => [node.id, node]));
  const node = nodes.get(selected.value ?? "");
  const edge = graph.edges.find((one) => `${one.from} ${one.to}` === selected.value);
  if (!node && !edge) return null;
  return (
    <aside class="panel" aria-label="Details">
      <button type="button" class="quiet close" onClick={close} aria-label="Close the details">
        <Icon name="close" />
      </button>
      {node ? <NodeDetails node={node} graph={graph} nodes={nodes} /> : <EdgeDetails edge={edge!} nodes={nodes} />}
      <h3>In a terminal</h3>
      <Command text="meshstore mesh graph" />
    </aside>
  );
}

const close = () => (selected.value = null);

type Nodes = Map<string, GraphNode>;

/** "reviews v2" for a version, else the node's name. */
function title(node: GraphNode | undefined, nodes: Nodes): string {
  const service = node?.parent && nodes.get(node.parent);
  return service ? `${service.name} ${node.name}` : (node?.name ?? "unknown");
}

/** The service whose page has more about this node. Gateways, clients and external services have no page. */
function serviceOf(node: GraphNode, nodes: Nodes): GraphNode | undefined {
  const service = node.parent ? nodes.get(node.parent) : node;
  return service?.kind === "service" ? service : undefined;
}

const kinds: Record<GraphNode["kind"], string> = {
  client: "a client without a sidecar",
  gateway: "a gateway",
  service: "a service",
  version: "a version",
  namespace: "a namespace",
  external: "an external service",
};

function NodeDetails({ node, graph, nodes }: { node: GraphNode; graph: Graph; nodes: Nodes }) {
  const own = new Set([node.id, ...graph.nodes.filter((one) => one.parent === node.id).map((one) => one.id)]);
  const service = serviceOf(node, nodes);
  return (
    <>
      <h2>{title(node, nodes)}</h2>
      <p class="soft">
        {kinds[node.kind]}
        {node.namespace && ` in ${node.namespace}`}
      </p>
      <Reason health={node.health} reason={node.reason} />
      {service && <PageLink service={service} health={node.health} />}
      <MetricList stats={node.stats} />
      <Calls title="Inbound" edges={graph.edges.filter((edge) => own.has(edge.to))} other="from" nodes={nodes} />
      <Calls title="Outbound" edges={graph.edges.filter((edge) => own.has(edge.from))} other="to" nodes={nodes} />
    </>
  );
}

function connection({ mutualTls, stats }: GraphEdge): string {
  if (mutualTls !== null) return mutualTls ? "over mutual TLS" : "without mutual TLS";
  return stats.requestsPerSecond + stats.connectionsPerSecond > 0
    ? "from a client without a sidecar"
    : "no connection was made";
}

function EdgeDetails({ edge, nodes }: { edge: GraphEdge; nodes: Nodes }) {
  const callee = nodes.get(edge.to);
  const service = callee && serviceOf(callee, nodes);
  return (
    <>
      <h2>
        {title(nodes.get(edge.from), nodes)} <Icon name="arrow" /> {title(callee, nodes)}
      </h2>
      <p class="soft">{connection(edge)}</p>
      <Reason health={edge.health} reason={edge.health === "healthy" ? undefined : callee?.reason} />
      {service && <PageLink service={service} health={edge.health} />}
      <MetricList stats={edge.stats} />
    </>
  );
}

/** To the service's page; where requests fail, to the live view that says why. */
function PageLink({ service: { namespace, name }, health }: { service: GraphNode; health: GraphNode["health"] }) {
  const isFailing = health === "degraded" || health === "failing";
  return (
    <a class="button" href={(isFailing ? failuresLink : serviceLink)(namespace, name)}>
      {isFailing ? "See why requests fail" : `Open ${name}`} <Icon name="arrow" />
    </a>
  );
}

function Reason({ health, reason }: Pick<GraphNode, "health" | "reason">) {
  return (
    <p class="reason">
      <HealthPill health={health} /> {reason}
    </p>
  );
}

function MetricList({ stats }: { stats: TrafficStats }) {
  const rows: [string, string, string?][] = [
    ["Requests", rate(stats.requestsPerSecond)],
    ["Error rate", percent(stats.errorPercent), stats.errorPercent > 0 ? "bad" : undefined],
    ["Client errors (4xx)", percent(stats.clientErrorPercent), stats.clientErrorPercent > 0 ? "warn" : undefined],
    ["Latency p50", milliseconds(stats.p50Ms)],
    ["Latency p99", milliseconds(stats.p99Ms)],
    ["Request throughput", `${size(stats.requestBytesPerSecond)}/s`],
    ["Response throughput", `${size(stats.responseBytesPerSecond)}/s`],
  ];
  if (stats.connectionsPerSecond > 0) rows.unshift(["TCP connections", rate(stats.connectionsPerSecond)]);
  return (
    <dl class="stats">
      {rows.map(([name, value, tone]) => (
        <div>
          <dt>{name}</dt>
          <dd class={tone}>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

interface CallsProperties {
  title: string;
  edges: GraphEdge[];
  other: "from" | "to";
  nodes: Nodes;
}

function Calls({ title: heading, edges, other, nodes }: CallsProperties) {
  if (edges.length === 0) return null;
  // Of a service with several versions, each has its own calls.
  const own = other === "from" ? "to" : "from";
  const isOneVersion = new Set(edges.map((edge) => edge[own])).size === 1;
  const ownVersion = (edge: GraphEdge) => !isOneVersion && `${own} ${nodes.get(edge[own])?.name}`;
  return (
    <>
      <h3>{heading}</h3>
      <ul class="calls">
        {edges.map((edge) => (
          <li key={`${edge.from} ${edge.to}`}>
            <button type="button" onClick={() => (selected.value = `${edge.from} ${edge.to}`)}>
              <HealthMark health={edge.health} />
              <span>{title(nodes.get(edge[other]), nodes)}</span>
              {ownVersion(edge) && <small class="soft">{ownVersion(edge)}</small>}
              <Lock mutualTls={edge.mutualTls} />
              <small>{traffic(edge.stats)}</small>
            </button>
          </li>
        ))}
      </ul>
    </>
  );
}
