// The unhealthy services, the worst first: the same as on the cards, as an overview.
import type { Graph, GraphNode, Health } from "../api.generated";
import { HealthMark } from "../parts/health";
import { open } from "./state";

const SHOWN_MAX = 4;
const severity: Partial<Record<Health, number>> = { down: 3, failing: 2, degraded: 1 };
const severityOf = (node: GraphNode) => severity[node.health] ?? 0;

export function Attention({ graph }: { graph: Graph }) {
  const nodes = new Map(graph.nodes.map((node) => [node.id, node]));
  const found = needingAttention(graph.nodes);
  if (found.length === 0) return <p class="attention">{graph.edges.length > 0 && "No service has a problem."}</p>;
  const name = (node: GraphNode) => [node.parent && nodes.get(node.parent)?.name, node.name].filter(Boolean).join(" ");
  return (
    <ul class="attention" aria-label="What needs attention">
      {found.slice(0, SHOWN_MAX).map((node) => (
        <li key={node.id}>
          <button type="button" onClick={() => open(node)}>
            <HealthMark health={node.health} />
            <span>
              <b>{name(node)}</b> {node.reason}
            </span>
          </button>
        </li>
      ))}
      {found.length > SHOWN_MAX && (
        <li>
          <a href="#/services">{found.length - SHOWN_MAX} more</a>
        </li>
      )}
    </ul>
  );
}

/** Of a service and its versions, only those that are worst. */
function needingAttention(nodes: GraphNode[]): GraphNode[] {
  const worstVersion = new Map<string, number>();
  for (const node of nodes) {
    if (node.parent) worstVersion.set(node.parent, Math.max(worstVersion.get(node.parent) ?? 0, severityOf(node)));
  }
  const services = new Map(nodes.map((node) => [node.id, severityOf(node)]));
  const isWorst = (node: GraphNode) =>
    node.parent
      ? severityOf(node) > (services.get(node.parent) ?? 0)
      : severityOf(node) >= (worstVersion.get(node.id) ?? 0);
  const worst = nodes.filter((node) => severityOf(node) > 0 && isWorst(node));
  return worst.sort((a, b) => severityOf(b) - severityOf(a) || b.stats.errorPercent - a.stats.errorPercent);
}
