// An edge of the map: its line, and a label with its metrics.
import { useMemo } from "preact/hooks";
import { accessibleText, failures, Lock, p99, traffic } from "../parts/health";
import type { Drawing, Edge } from "./cards";
import type { Layout } from "./layout";
import { line } from "./lines";
import { selected } from "./state";
import type { View } from "./view";

/** The size of the label. */
export const LABEL = { width: 92, height: 36 };
/** Lines are straight for this length behind their labels. */
const STRAIGHT = { right: 50, down: 30 };

interface LineProperties {
  edge: Edge;
  drawing: Drawing;
  layout: Layout;
  emphasis: string;
}

export function EdgeLine({ edge, drawing, layout, emphasis }: LineProperties) {
  const { direction } = layout;
  const straight = layout.isFolded ? 0 : STRAIGHT[direction];
  const { path, arrow } = useMemo(
    () => line(edge, layout.edges[edge.id]!, drawing.cards, layout, straight),
    [layout, drawing.key],
  );
  const { stats, health } = edge.data;
  const calls = stats.requestsPerSecond + stats.connectionsPerSecond;
  return (
    // biome-ignore lint/a11y/noStaticElementInteractions: the edge's label is a button that does the same
    <g class={`line ${health} ${emphasis}`} stroke-width={width(calls)} onClick={() => (selected.value = edge.id)}>
      <path class="hit-area" d={path} />
      <path class="stroke" d={path} />
      {calls > 0 && <path class="flow" d={path} />}
      <path class="arrow" d={arrow} />
    </g>
  );
}

/** The width is logarithmic: one pixel for each factor of ten. */
const width = (calls: number) => Math.min(5, Math.max(1.25, 1.75 + Math.log10(Math.max(calls, 0.1)))).toFixed(1);

interface LabelProperties {
  edge: Edge;
  drawing: Drawing;
  at: { x: number; y: number };
  emphasis: string;
  view: View;
}

export function EdgeLabel({ edge, drawing, at, emphasis, view }: LabelProperties) {
  const { stats, mutualTls, health } = edge.data;
  const failed = failures(stats);
  const name = (card: string, row: number) => {
    const { node, versions } = drawing.cards.get(card)!;
    return [node.name, versions[row]?.name].filter(Boolean).join(" ");
  };
  const calls = `${name(edge.from, edge.fromRow)} calls ${name(edge.to, edge.toRow)}: `;
  return (
    <button
      type="button"
      class={`label ${health} ${emphasis}`}
      style={{ left: `${at.x}px`, top: `${at.y}px` }}
      onClick={() => (selected.value = edge.id)}
      onFocus={() => view.reveal({ left: at.x - LABEL.width / 2, top: at.y - LABEL.height / 2, ...LABEL })}
      title={calls + accessibleText(stats)}
      aria-pressed={selected.value === edge.id}
    >
      <span class="hidden">{calls}</span>
      <span>
        <Lock mutualTls={mutualTls} /> {traffic(stats)}
      </span>
      {failed ? <b>{failed}</b> : <small>{p99(stats)}</small>}
    </button>
  );
}
