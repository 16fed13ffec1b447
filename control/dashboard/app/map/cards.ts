// From the member's graph to what is drawn: a card for each service with a row for each version, and edges between rows.
import type { Graph, GraphEdge, GraphNode } from "../api.generated";
import { groupBy } from "./group";

/** The rank direction of the layout. */
export type Direction = "right" | "down";

export interface Card {
  node: GraphNode;
  /** The name of a service's only version. */
  version?: string;
  /** Two or more. */
  versions: GraphNode[];
  width: number;
  height: number;
}

/** One edge of the graph. Rows count from 0; -1 is the card itself. */
export interface Edge {
  id: string;
  data: GraphEdge;
  from: string;
  fromRow: number;
  to: string;
  toRow: number;
}

export interface Drawing {
  cards: Map<string, Card>;
  edges: Edge[];
  direction: Direction;
  /** Changes when the drawing needs a new layout. Metrics do not change it. */
  key: string;
}

// In pixels, as in the style sheet.
export const HEAD_HEIGHT = 50;
export const ROW_HEIGHT = 28;
export const COLUMN_WIDTH = 68;
export const COLUMNS_HEIGHT = 42;
export const CARD_WIDTH = 172;
/** Of a wide font. */
const CHAR_WIDTH = 9.4;
/** Longer names are truncated. */
const CHARS_MAX = 28;

/** Of a large mesh, the expanded namespaces with those that they call or are called by. */
export function focus(graph: Graph, expanded: string[]): Graph {
  if (expanded.length === 0) return graph;
  const own = new Set(
    graph.nodes.filter((node) => node.kind !== "namespace" && expanded.includes(node.namespace)).map((node) => node.id),
  );
  const edges = graph.edges.filter((edge) => own.has(edge.from) || own.has(edge.to));
  const shown = new Set([...own, ...edges.flatMap((edge) => [edge.from, edge.to])]);
  return { ...graph, edges, nodes: graph.nodes.filter((node) => shown.has(node.id)) };
}

export function draw(graph: Graph, direction: Direction): Drawing {
  const versions = groupBy(
    graph.nodes.filter((node) => node.parent !== undefined),
    (node) => node.parent!,
  );
  const cards = new Map<string, Card>();
  for (const node of sorted(graph.nodes)) {
    if (node.parent !== undefined) continue;
    const own = sorted(versions.get(node.id) ?? []);
    const rows = own.length > 1 ? own : [];
    const version = own.length === 1 ? own[0]!.name : undefined;
    const letters = Math.min(CHARS_MAX, node.name.length + (version ? version.length + 1 : 0));
    const width = letters * CHAR_WIDTH + (node.kind === "service" ? 52 : 74);
    cards.set(node.id, { node, version, versions: rows, ...size(Math.max(width, CARD_WIDTH), rows.length, direction) });
  }
  const edges = edgesBetween(graph, cards);
  const parts = [
    direction,
    ...[...cards].map(([id, card]) => `${id} ${card.width} ${card.height}`),
    ...edges.map((edge) => edge.id),
  ];
  return { cards, edges, direction, key: parts.join("\n") };
}

function size(width: number, rows: number, direction: Direction): { width: number; height: number } {
  if (rows === 0) return { width, height: HEAD_HEIGHT };
  if (direction === "right") return { width, height: HEAD_HEIGHT + rows * ROW_HEIGHT + 6 };
  return { width: Math.max(width, rows * COLUMN_WIDTH + 2), height: HEAD_HEIGHT + COLUMNS_HEIGHT };
}

function edgesBetween(graph: Graph, cards: Map<string, Card>): Edge[] {
  const nodes = new Map(graph.nodes.map((node) => [node.id, node]));
  const locate = (id: string) => {
    const card = nodes.get(id)?.parent ?? id;
    return { card, row: cards.get(card)?.versions.findIndex((version) => version.id === id) ?? -1 };
  };
  const edges = graph.edges.map((edge) => {
    const [from, to] = [locate(edge.from), locate(edge.to)];
    return {
      id: `${edge.from} ${edge.to}`,
      data: edge,
      from: from.card,
      fromRow: from.row,
      to: to.card,
      toRow: to.row,
    };
  });
  const isDrawn = (edge: Edge) => cards.has(edge.from) && cards.has(edge.to) && edge.from !== edge.to;
  return edges.filter(isDrawn).sort((a, b) => compare(a.id, b.id));
}

/** The same order at each refresh gives the same layout. */
const sorted = (nodes: GraphNode[]) => [...nodes].sort((a, b) => compare(a.id, b.id));
const compare = (a: string, b: string) => (a < b ? -1 : a > b ? 1 : 0);
