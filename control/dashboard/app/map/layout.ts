// Lays out cards, boxes and edges with ELK's layered algorithm, which routes edges around the cards.
//
// - Each box is laid out by itself, so a change in one namespace does not rearrange the others. An edge that leaves a
//   box is split into segments, which meet at a port of the box.
// - No two edges share a port. ELK would merge their lines, which would show calls that do not exist.
// - Cards and boxes keep their order from the previous layout.
import type { ELK, ElkExtendedEdge, ElkNode, ElkPort, LayoutOptions } from "elkjs/lib/elk-api";
import { type Card, COLUMN_WIDTH, type Drawing, type Edge, HEAD_HEIGHT, LABEL, ROW_HEIGHT } from "./cards";
import { groupBy } from "./group";

export interface Point {
  x: number;
  y: number;
}

export interface Size {
  width: number;
  height: number;
}

export type Rectangle = Point & Size;

export interface Route {
  /** From the caller to the callee. */
  points: Point[];
  label?: Rectangle;
}

export interface Layout extends Size {
  cards: Map<string, Rectangle>;
  boxes: Map<string, Rectangle>;
  edges: Map<string, Route>;
}

export async function place(elk: Pick<ELK, "layout">, drawing: Drawing, previous?: Layout): Promise<Layout> {
  const root = await elk.layout(elkGraph(drawing, previous));
  const size = { width: root.width ?? 0, height: root.height ?? 0 };
  const layout: Layout = { ...size, cards: new Map(), boxes: new Map(), edges: new Map() };
  const segments = new Map<string, Route>();
  const read = (node: ElkNode, origin: Point) => {
    const absolute = ({ x = 0, y = 0 }) => ({ x: origin.x + x, y: origin.y + y });
    const rectangle = ({ x = 0, y = 0, width = 0, height = 0 }) => ({ ...absolute({ x, y }), width, height });
    for (const { id, sections = [], labels } of node.edges ?? []) {
      const points = sections.flatMap((one) => [one.startPoint, ...(one.bendPoints ?? []), one.endPoint]);
      segments.set(id, { points: points.map(absolute), label: labels?.[0] && rectangle(labels[0]) });
    }
    for (const child of node.children ?? []) {
      if (drawing.cards.has(child.id)) layout.cards.set(child.id, rectangle(child));
      if (drawing.boxes.has(child.id)) layout.boxes.set(child.id, rectangle(child));
      read(child, absolute(child));
    }
  };
  read(root, { x: 0, y: 0 });
  for (const edge of drawing.edges) {
    const own: Route[] = [];
    while (segments.has(segmentId(edge, own.length))) own.push(segments.get(segmentId(edge, own.length))!);
    layout.edges.set(edge.id, { points: own.flatMap((one) => one.points), label: own.find((one) => one.label)?.label });
  }
  return layout;
}

const ROOT = "";
const PACKED = {
  "elk.algorithm": "box",
  "elk.padding": "[top=0,left=0,bottom=0,right=0]",
  "elk.spacing.nodeNode": "14",
};
const segmentId = (edge: Edge, at: number) => `${edge.id}\n${at}`;
const portId = (edge: Edge, node: string) => `${edge.id}\n${node}`;

function elkGraph(drawing: Drawing, previous?: Layout): ElkNode {
  const nodes = new Map<string, ElkNode>();
  const add = (parent: string, node: ElkNode) => {
    const at = previous?.cards.get(node.id) ?? previous?.boxes.get(node.id);
    if (at) node.layoutOptions = { ...node.layoutOptions, "elk.position": `(${at.x},${at.y})` };
    nodes.get(parent)?.children?.push(node);
    nodes.set(node.id, node);
  };
  const container = (id: string) => {
    const layoutOptions = options(drawing, id, previous !== undefined);
    return { id, layoutOptions, children: [], edges: [], ports: [] };
  };
  nodes.set(ROOT, container(ROOT));
  const connected = new Set(drawing.edges.flatMap(({ from, to }) => [from, to]));
  for (const [id, { width, height, versions, boxes }] of drawing.cards) {
    for (const [at, box] of boxes.entries()) if (!nodes.has(box)) add(boxes[at - 1] ?? ROOT, container(box));
    const layoutOptions = { "elk.portConstraints": versions.length > 0 ? "FIXED_POS" : "FIXED_SIDE" };
    const parent = boxes.at(-1) ?? ROOT;
    // Cards without edges would make the first layer long, so they are packed in a group.
    const group = `${parent}\nisolated`;
    if (!connected.has(id) && !nodes.has(group)) add(parent, { id: group, layoutOptions: PACKED, children: [] });
    add(connected.has(id) ? parent : group, { id, width, height, layoutOptions, ports: [] });
  }
  for (const edge of drawing.edges) addSegments(edge, drawing, nodes);
  for (const [id, card] of drawing.cards) if (card.versions.length > 0) pinPorts(nodes.get(id)!, card, drawing);
  return nodes.get(ROOT)!;
}

function options({ direction, hasLabels, boxes }: Drawing, id: string, keepsOrder: boolean): LayoutOptions {
  const isRoot = id === ROOT;
  return {
    "elk.algorithm": "layered",
    "elk.direction": direction.toUpperCase(),
    "elk.portConstraints": "FIXED_SIDE",
    "elk.padding": `[top=${isRoot ? 16 : 38},left=16,bottom=16,right=16]`,
    "elk.spacing.nodeNode": isRoot ? "24" : "14",
    "elk.spacing.edgeNode": "10",
    "elk.spacing.edgeEdge": "6",
    "elk.layered.spacing.nodeNodeBetweenLayers": hasLabels ? "14" : "36",
    "elk.layered.spacing.edgeNodeBetweenLayers": "14",
    "elk.layered.spacing.edgeEdgeBetweenLayers": "6",
    // Straight edges suit a small map. In a large one they take much space, and one new card shifts many.
    "elk.layered.nodePlacement.strategy": hasLabels ? "NETWORK_SIMPLEX" : "SIMPLE",
    "elk.layered.crossingMinimization.semiInteractive": String(keepsOrder),
    // A new edge would pack the components anew, and other layerings move cards between layers to shorten it.
    "elk.separateConnectedComponents": String(boxes.get(id)?.kind !== "namespace"),
    "elk.layered.layering.strategy": hasLabels ? "NETWORK_SIMPLEX" : "LONGEST_PATH_SOURCE",
    "elk.layered.thoroughness": "3",
  };
}

/** The segments lead out of the caller's boxes, across the innermost common one, and into the callee's boxes. */
function addSegments(edge: Edge, { cards, direction, hasLabels }: Drawing, nodes: Map<string, ElkNode>) {
  const path = (card: string) => [ROOT, ...cards.get(card)!.boxes, card];
  const from = path(edge.from);
  const to = path(edge.to);
  const common = from.findIndex((id, at) => id !== to[at]) - 1;
  const outwards = from.slice(common + 1).reverse();
  const inwards = to.slice(common + 1);
  const stops = [...outwards, ...inwards];
  const containers = [...outwards.slice(1), from[common]!, ...inwards.slice(0, -1)];
  for (const [at, id] of stops.entries()) {
    const side = SIDES[direction][at < outwards.length ? "out" : "in"];
    nodes.get(id)!.ports!.push({ id: portId(edge, id), width: 0, height: 0, layoutOptions: { "elk.port.side": side } });
  }
  for (const [at, container] of containers.entries()) {
    const segment: ElkExtendedEdge = {
      id: segmentId(edge, at),
      sources: [portId(edge, stops[at]!)],
      targets: [portId(edge, stops[at + 1]!)],
    };
    // ELK skips a label without a text.
    if (hasLabels && container === from[common])
      segment.labels = [{ text: "label", ...LABEL, layoutOptions: { "elk.edgeLabels.inline": "true" } }];
    nodes.get(container)!.edges!.push(segment);
  }
}

const SIDES = { right: { in: "WEST", out: "EAST" }, down: { in: "NORTH", out: "SOUTH" } };

/** Puts each port of a card beside its version. */
function pinPorts(node: ElkNode, card: Card, { edges, direction }: Drawing) {
  const ports = new Map<string, ElkPort>(node.ports!.map((port) => [port.id, port]));
  for (const [end, row] of [["from", "fromRow"] as const, ["to", "toRow"] as const]) {
    const own = edges.filter((edge) => edge[end] === node.id);
    for (const [index, inRow] of groupBy(own, (edge) => edge[row])) {
      const [start, length] = extent(card, index, direction);
      for (const [at, edge] of inRow.entries()) {
        const along = start + (length * (at + 1)) / (inRow.length + 1);
        const side = end === "from" ? 1 : 0;
        const point = direction === "right" ? { x: side * card.width, y: along } : { x: along, y: side * card.height };
        Object.assign(ports.get(portId(edge, node.id))!, point);
      }
    }
  }
}

/** The start and the length of a version along the side of its card. */
function extent({ width, versions }: Card, row: number, direction: Drawing["direction"]): [number, number] {
  if (direction === "right") return row < 0 ? [0, HEAD_HEIGHT] : [HEAD_HEIGHT + row * ROW_HEIGHT, ROW_HEIGHT];
  const column = width / versions.length;
  return row < 0 ? [0, COLUMN_WIDTH / 3] : [row * column, column];
}
