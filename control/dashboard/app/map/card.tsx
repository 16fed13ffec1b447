// A card of the map: a service with its versions, or another node.
import type { GraphNode } from "../api.generated";
import { plural } from "../format";
import { failures, HealthMark, p99, traffic } from "../parts/health";
import { Icon, type IconName } from "../parts/icons";
import type { Card } from "./cards";
import { open, selected } from "./state";
import type { View } from "./view";

interface CardProperties {
  card: Card;
  left: number;
  top: number;
  emphasis: string;
  view: View;
}

const kinds: Partial<Record<GraphNode["kind"], { icon: IconName; text: string }>> = {
  client: { icon: "client", text: "Client without a sidecar" },
  gateway: { icon: "gateway", text: "Gateway" },
  external: { icon: "external", text: "External service" },
  namespace: { icon: "namespace", text: "Namespace" },
};

export function CardView({ card, left, top, emphasis, view }: CardProperties) {
  const { node, versions, width, height } = card;
  const isNamespace = node.kind === "namespace";
  return (
    <div
      class={`card ${node.kind} ${node.health} ${emphasis}`}
      style={{ left: `${left}px`, top: `${top}px`, width: `${width}px`, height: `${height}px` }}
      onFocusCapture={() => view.reveal({ left, top, width, height })}
    >
      <button
        type="button"
        class="head"
        onClick={() => open(node)}
        aria-pressed={isNamespace ? undefined : selected.value === node.id}
        title={node.reason}
      >
        <span class="name">
          {kinds[node.kind] && <Icon name={kinds[node.kind]!.icon} />}
          <b>{node.name}</b>
          {card.version && <span class="soft">{card.version}</span>}
          {node.kind !== "client" && <HealthMark health={node.health} />}
        </span>
        <small>{about(node)}</small>
      </button>
      {versions.length > 0 && (
        <div class="versions">
          {versions.map((version) => (
            <button
              key={version.id}
              type="button"
              class={version.health}
              onClick={() => (selected.value = version.id)}
              aria-pressed={selected.value === version.id}
            >
              <span>{version.name}</span>
              <small>{traffic(version.stats)}</small>
              <HealthMark health={version.health} />
            </button>
          ))}
        </div>
      )}
    </div>
  );
}

/** The second line of a card: what matters most about it now. */
function about(node: GraphNode): string {
  if (node.health === "down") return "no healthy endpoint";
  const failed = failures(node.stats);
  if (node.kind === "namespace")
    return [plural(node.services ?? 0, "service"), failed ?? traffic(node.stats)].join(" · ");
  const hasStats = node.stats.requestsPerSecond + node.stats.connectionsPerSecond > 0;
  if (!hasStats) return kinds[node.kind]?.text ?? "no requests";
  return [traffic(node.stats), failed ?? p99(node.stats)].filter(Boolean).join(" · ");
}
