// The line of an edge: from its row, through the points of the layout, to the other row.
import { CARD_WIDTH, type Card, COLUMN_WIDTH, type Direction, type Edge, HEAD_HEIGHT, ROW_HEIGHT } from "./cards";
import type { Layout, Point, Route } from "./layout";

const ARROW = 7;

export interface Line {
  path: string;
  arrow: string;
}

/** `straight`: how long the line is straight behind its label. */
export function line(edge: Edge, route: Route, cards: Map<string, Card>, layout: Layout, straight: number): Line {
  const { direction } = layout;
  // All is computed as if the edges ran to the right, and transposed at the end.
  const transposed = (point: Point): Point => (direction === "down" ? { x: point.y, y: point.x } : point);
  const [from, to] = [transposed(layout.cards[edge.from]!), transposed(layout.cards[edge.to]!)];
  const isForward = from.x < to.x;
  const start = port(from, cards.get(edge.from)!, edge.fromRow, isForward ? 1 : -1, direction);
  const end = port(to, cards.get(edge.to)!, edge.toRow, isForward ? -1 : 1, direction);
  const sign = isForward ? 1 : -1;
  const tip = { x: end.x - sign * 2, y: end.y };
  const stops = [
    start,
    ...flattened(route.points.map(transposed), sign, [straight, direction === "down" ? HEAD_HEIGHT : CARD_WIDTH]),
    { x: tip.x - sign * ARROW, y: tip.y },
  ];
  return { path: curve(stops, transposed), arrow: arrow(tip, sign, transposed) };
}

/** Where a line meets a row: at the side of the card. */
function port(middle: Point, card: Card, row: number, side: 1 | -1, direction: Direction): Point {
  const [length, breadth] = direction === "down" ? [card.height, card.width] : [card.width, card.height];
  const x = middle.x + (side * length) / 2;
  if (row < 0 || card.versions.length === 0) {
    // Beside the name, which is the card's first line.
    return { x, y: direction === "down" ? middle.y : middle.y - breadth / 2 + HEAD_HEIGHT / 2 };
  }
  if (direction === "down") return { x, y: middle.y + (row - (card.versions.length - 1) / 2) * COLUMN_WIDTH };
  return { x, y: middle.y - breadth / 2 + HEAD_HEIGHT + (row + 0.5) * ROW_HEIGHT };
}

/** Lines are straight behind labels and beside cards, which alternate, and bend between them. */
function flattened(points: Point[], sign: number, lengths: [number, number]): Point[] {
  return points.flatMap(({ x, y }, at) => {
    const half = (sign * lengths[at % 2]!) / 2;
    return half === 0
      ? [{ x, y }]
      : [
          { x: x - half, y },
          { x: x + half, y },
        ];
  });
}

function curve([start, ...rest]: Point[], transposed: (point: Point) => Point): string {
  const at = (x: number, y: number) => formatPoint(transposed({ x, y }));
  let last = start!;
  let path = `M${at(last.x, last.y)}`;
  for (const next of rest) {
    const middle = (last.x + next.x) / 2;
    path += `C${at(middle, last.y)} ${at(middle, next.y)} ${at(next.x, next.y)}`;
    last = next;
  }
  return path;
}

function arrow(tip: Point, sign: number, transposed: (point: Point) => Point): string {
  const base = tip.x - sign * ARROW;
  const corners = [{ x: base, y: tip.y - 4 }, tip, { x: base, y: tip.y + 4 }];
  return `M${corners.map((corner) => formatPoint(transposed(corner))).join("L")}Z`;
}

const formatPoint = ({ x, y }: Point) => `${Math.round(x * 10) / 10} ${Math.round(y * 10) / 10}`;
