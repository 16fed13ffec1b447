// Lays out cards and edges.
import * as dagre from "@dagrejs/dagre";
import type { Direction } from "./cards";
import { fold } from "./fold";
import { groupBy } from "./group";

const MARGIN = 16;
const GAP = 20;
/** The minimum zoom at which text is readable. */
const READABLE = 0.55;

export interface Point {
  x: number;
  y: number;
}

interface Size {
  width: number;
  height: number;
}

export interface LayoutRequest {
  key: string;
  direction: Direction;
  /** Space for the label of an edge. */
  label: Size;
  window: Size;
  cards: { id: string; width: number; height: number }[];
  edges: { id: string; from: string; fromRow: number; to: string; toRow: number }[];
}

export interface Route {
  /** Between the two cards, in the direction of the calls. */
  points: Point[];
  label: Point;
}

export interface Layout extends Size {
  key: string;
  direction: Direction;
  /** Edges of a large mesh have no space for labels. */
  isFolded: boolean;
  /** The center of each card. */
  cards: Record<string, Point>;
  edges: Record<string, Route>;
}

/** Connected cards by rank, and below them the isolated ones. */
export function place(request: LayoutRequest): Layout {
  const connected = new Set(request.edges.flatMap(({ from, to }) => [from, to]));
  const arranged = arrange({ ...request, cards: request.cards.filter(({ id }) => connected.has(id)) });
  return addRows(
    arranged,
    request.cards.filter(({ id }) => !connected.has(id)),
  );
}

function addRows(layout: Layout, cards: LayoutRequest["cards"]): Layout {
  const step = Math.max(...cards.map(({ width }) => width)) + GAP;
  const columns = Math.max(1, Math.floor((layout.width - MARGIN) / step), Math.ceil(Math.sqrt(cards.length / 2)));
  let top = Math.max(layout.height, MARGIN);
  let { width } = layout;
  for (let at = 0; at < cards.length; at += columns) {
    const row = cards.slice(at, at + columns);
    row.forEach(({ id, width, height }, column) => {
      layout.cards[id] = { x: MARGIN + column * step + width / 2, y: top + height / 2 };
    });
    top += Math.max(...row.map(({ height }) => height)) + GAP;
    width = Math.max(width, MARGIN + row.length * step);
  }
  return { ...layout, width, height: top };
}

function arrange(request: LayoutRequest): Layout {
  if (request.cards.length === 0) return { ...request, isFolded: false, width: 0, height: 0, cards: {}, edges: {} };
  const graph = new dagre.graphlib.Graph({ multigraph: true });
  const isDown = request.direction === "down";
  graph.setGraph({
    rankdir: isDown ? "TB" : "LR",
    nodesep: isDown ? 20 : 44,
    edgesep: isDown ? 8 : 14,
    ranksep: isDown ? 36 : 48,
    marginx: MARGIN,
    marginy: MARGIN,
    // Network simplex takes seconds for hundreds of edges.
    ranker: request.edges.length > 100 ? "tight-tree" : "network-simplex",
  });
  graph.setDefaultEdgeLabel(() => ({}));
  for (const { id, width, height } of request.cards) graph.setNode(id, { width, height });
  for (const { id, from, to } of request.edges) graph.setEdge(from, to, { ...request.label, labelpos: "c" }, id);
  dagre.layout(graph);

  const { width = 0, height = 0 } = graph.graph() as { width?: number; height?: number };
  const cards = Object.fromEntries(request.cards.map(({ id }) => [id, point(graph.node(id) as Point)]));
  const { key, direction, window } = request;
  const layout = { key, direction, isFolded: false, width, height, cards, edges: routes(graph, request) };
  if (scale(layout, window) > READABLE) return layout;
  const folded = fold(layout, request);
  return scale(folded, window) > 1.3 * scale(layout, window) ? folded : layout;
}

/** How large the whole layout can be shown in the window. */
const scale = (layout: Layout, window: Size) => Math.min(window.width / layout.width, window.height / layout.height);

const point = ({ x, y }: Point): Point => ({ x, y });

/** Edges between the same two cards get their routes in the order of their rows, so that they do not cross. */
function routes(graph: dagre.Graph, request: LayoutRequest): Record<string, Route> {
  const across = (route: Route) => (request.direction === "down" ? route.label.x : route.label.y);
  const groups = groupBy(request.edges, (edge) => `${edge.from} ${edge.to}`);
  const found: Record<string, Route> = {};
  for (const edges of groups.values()) {
    const free = edges
      .map((edge) => route(graph.edge(edge.from, edge.to, edge.id)))
      .sort((a, b) => across(a) - across(b));
    const byRow = [...edges].sort((a, b) => a.fromRow - b.fromRow || a.toRow - b.toRow);
    for (const [at, edge] of byRow.entries()) found[edge.id] = free[at]!;
  }
  return found;
}

/** Without the first and the last point: the line begins and ends at a row, which the layout does not know. */
function route(edge: { points: Point[]; x: number; y: number }): Route {
  return { points: edge.points.slice(1, -1).map(point), label: point(edge) };
}
