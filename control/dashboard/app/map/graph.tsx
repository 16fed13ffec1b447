// The drawing of the mesh. Cards and edge labels are HTML, lines are SVG below them.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Graph } from "../api.generated";
import { Icon, type IconName } from "../parts/icons";
import { CardView } from "./card";
import { type Direction, type Drawing, draw, type Edge, focus } from "./cards";
import { EdgeLabel, EdgeLine, LABEL } from "./edge";
import type { Layout, LayoutRequest } from "./layout";
import { expanded, selected } from "./state";
import { type Box, useView, type View } from "./view";

/** Below this scale, cards show their names alone, larger. */
const OVERVIEW = 0.6;
/** Below this width, the layout runs top to bottom instead of left to right. */
const NARROW = 1000;

export function GraphView({ graph }: { graph: Graph }) {
  const box = useRef<HTMLDivElement>(null);
  const view = useView(box);
  const direction = useDirection();
  const drawing = useMemo(() => draw(focus(graph, expanded.value), direction), [graph, direction, expanded.value]);
  const layout = useLayout(drawing, box);
  useEffect(() => layout && view.show(layout), [layout]);
  useEffect(() => {
    const box = layout && boxOf(selected.value, graph, drawing, layout);
    if (box) view.reveal(box);
  }, [selected.value, layout === undefined]);
  const deselect = (event: MouseEvent) => {
    if (event.target === event.currentTarget) selected.value = null;
  };
  return (
    // biome-ignore lint/a11y/noStaticElementInteractions lint/a11y/useKeyWithClickEvents: Escape deselects too, see MapPage
    <div class={`canvas ${direction}`} ref={box} onClick={deselect}>
      {layout ? <Scene drawing={drawing} layout={layout} view={view} /> : <p class="waiting">Arranging the map …</p>}
      <div class="zoom">
        <ZoomButton icon="plus" text="Zoom in" onClick={() => view.zoomBy(1.3)} />
        <ZoomButton icon="minus" text="Zoom out" onClick={() => view.zoomBy(1 / 1.3)} />
        <ZoomButton icon="fit" text="Zoom to fit" onClick={() => view.fit()} />
      </div>
    </div>
  );
}

function ZoomButton({ icon, text, onClick }: { icon: IconName; text: string; onClick: () => void }) {
  return (
    <button type="button" onClick={onClick} title={text} aria-label={text}>
      <Icon name={icon} />
    </button>
  );
}

function useDirection(): Direction {
  const query = useMemo(() => matchMedia(`(max-width: ${NARROW}px)`), []);
  const [isNarrow, setNarrow] = useState(query.matches);
  useEffect(() => {
    const onChange = () => setNarrow(query.matches);
    query.addEventListener("change", onChange);
    return () => query.removeEventListener("change", onChange);
  }, []);
  return isNarrow ? "down" : "right";
}

/** The newest layout. It is computed again only when cards or edges are added or removed. A failure goes to the error boundary. */
function useLayout(drawing: Drawing, box: { current: HTMLElement | null }): Layout | undefined {
  const [layout, setLayout] = useState<Layout>();
  const [failure, setFailure] = useState<Error>();
  const worker = useRef<Worker>(undefined);
  useEffect(() => {
    const started = new Worker("layout.js", { type: "module" });
    started.onmessage = (event: MessageEvent<Layout>) => setLayout(event.data);
    // A script that cannot be loaded gives an event without a message.
    started.onerror = (event) =>
      setFailure(new Error(`cannot arrange the map: ${event.message ?? "layout.js did not load"}`));
    worker.current = started;
    return () => started.terminate();
  }, []);
  useEffect(() => worker.current?.postMessage(layoutRequest(drawing, box.current!)), [drawing.key]);
  if (failure) throw failure;
  return layout;
}

function layoutRequest({ key, direction, cards, edges }: Drawing, box: HTMLElement): LayoutRequest {
  return {
    key,
    direction,
    label: LABEL,
    window: { width: box.clientWidth, height: box.clientHeight },
    cards: [...cards].map(([id, { width, height }]) => ({ id, width, height })),
    edges: edges.map(({ id, from, fromRow, to, toRow }) => ({ id, from, fromRow, to, toRow })),
  };
}

interface SceneProperties {
  drawing: Drawing;
  layout: Layout;
  view: View;
}

/** Everything that pans and zooms together. What the layout does not know yet is left out until the next one, a moment later. */
function Scene({ drawing, layout, view }: SceneProperties) {
  const { x, y, scale, isAnimated } = view.position.value;
  const near = neighbours(drawing, selected.value);
  const edges = drawing.edges.filter(
    (edge) => layout.edges[edge.id] && layout.cards[edge.from] && layout.cards[edge.to],
  );
  return (
    <div
      class={`scene ${isAnimated ? "animated" : ""} ${scale < OVERVIEW ? "overview" : ""}`}
      style={{ transform: `translate(${x}px, ${y}px) scale(${scale})` }}
    >
      <svg width={layout.width} height={layout.height} aria-hidden="true">
        {edges.map((edge) => (
          <EdgeLine key={edge.id} edge={edge} drawing={drawing} layout={layout} emphasis={emphasis(near, edge.id)} />
        ))}
      </svg>
      {[...drawing.cards].map(([id, card]) => {
        const at = layout.cards[id];
        return (
          at && (
            <CardView
              key={id}
              card={card}
              left={at.x - card.width / 2}
              top={at.y - card.height / 2}
              emphasis={emphasis(near, id)}
              view={view}
            />
          )
        );
      })}
      {!layout.isFolded &&
        edges.map((edge) => (
          <EdgeLabel
            key={edge.id}
            edge={edge}
            drawing={drawing}
            at={layout.edges[edge.id]!.label}
            emphasis={emphasis(near, edge.id)}
            view={view}
          />
        ))}
    </div>
  );
}

/** The card of a node, or the label of an edge. */
function boxOf(id: string | null, { nodes }: Graph, { cards }: Drawing, layout: Layout): Box | undefined {
  if (id === null) return undefined;
  const cardId = nodes.find((node) => node.id === id)?.parent ?? id;
  const size = cards.get(cardId) ?? LABEL;
  const center = layout.cards[cardId] ?? layout.edges[id]?.label;
  return (
    center && {
      left: center.x - size.width / 2,
      top: center.y - size.height / 2,
      width: size.width,
      height: size.height,
    }
  );
}

/** The selected card or edge, and what it touches. */
function neighbours(drawing: Drawing, id: string | null): Set<string> | undefined {
  if (!id) return undefined;
  const touches = ({ id: edgeId, from, to, data }: Edge) => [edgeId, from, to, data.from, data.to].includes(id);
  const edges = drawing.edges.filter(touches);
  if (!drawing.cards.has(id) && edges.length === 0) return undefined;
  return new Set([id, ...edges.flatMap((edge) => [edge.id, edge.from, edge.to])]);
}

const emphasis = (near: Set<string> | undefined, id: string) => (!near ? "" : near.has(id) ? "near" : "far");
