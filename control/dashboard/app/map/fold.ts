// Large meshes have few ranks, but many services in each: one column of them would be unreadably long. This folds each
// rank into several columns, so that the map has the shape of the window.

import { groupBy } from "./group";
import type { Layout, LayoutRequest, Point, Route } from "./layout";

const GAP = 16;
/** Between two ranks, for the lines. */
const RANK_GAP = 110;
const MARGIN = 16;

export function fold(layout: Layout, { cards: sizes, edges, direction, window }: LayoutRequest): Layout {
  const isDown = direction === "down";
  // All is computed as if the edges ran to the right, and transposed at the end.
  const transposed = ({ x, y }: Point): Point => (isDown ? { x: y, y: x } : { x, y });
  const largest = {
    x: Math.max(...sizes.map(({ width }) => width)) + GAP,
    y: Math.max(...sizes.map(({ height }) => height)) + GAP,
  };
  const cell = transposed(largest);
  const shape = transposed({ x: window.width, y: window.height });
  const ranks = ranksOf(Object.entries(layout.cards).map(([id, at]) => ({ id, ...transposed(at) })));

  const length = (rows: number) =>
    ranks.reduce((sum, rank) => sum + Math.ceil(rank.length / rows) * cell.x + RANK_GAP, -RANK_GAP);
  const longest = Math.max(...ranks.map((rank) => rank.length));
  let rows = 1;
  while (rows < longest && length(rows) / (rows * cell.y) > shape.x / shape.y) rows++;

  const cards: Record<string, Point> = {};
  let left = MARGIN - GAP / 2;
  for (const rank of ranks) {
    const columns = Math.ceil(rank.length / rows);
    const top = MARGIN + ((rows - Math.ceil(rank.length / columns)) * cell.y) / 2;
    rank.forEach((id, at) => {
      cards[id] = transposed({
        x: left + ((at % columns) + 0.5) * cell.x,
        y: top + (Math.floor(at / columns) + 0.5) * cell.y,
      });
    });
    left += columns * cell.x + RANK_GAP;
  }
  // Cards below each other begin at one line.
  for (const { id, width } of sizes) cards[id]!.x -= (largest.x - GAP - width) / 2;
  const end = transposed({ x: left - RANK_GAP + MARGIN, y: rows * cell.y + 2 * MARGIN });
  return { ...layout, cards, edges: direct(edges, cards), width: end.x, height: end.y, isFolded: true };
}

/** The IDs of the cards in each rank, in their order within the rank. */
function ranksOf(positions: { id: string; x: number; y: number }[]): string[][] {
  const ranks = groupBy(positions, ({ x }) => Math.round(x));
  const ordered = [...ranks.entries()].sort(([a], [b]) => a - b);
  return ordered.map(([, rank]) => rank.sort((a, b) => a.y - b.y).map(({ id }) => id));
}

/** Lines go directly from card to card, with their labels in the middle. */
function direct(edges: LayoutRequest["edges"], cards: Layout["cards"]): Layout["edges"] {
  const route = (from: Point, to: Point): Route => ({
    points: [],
    label: { x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 },
  });
  return Object.fromEntries(edges.map(({ id, from, to }) => [id, route(cards[from]!, cards[to]!)]));
}
