// Large meshes have few steps of calls, but many services in each: one column of them would be unreadably long. This folds each
// step into several columns, so that the map has the shape of the window.

import { groupBy } from "./group";
import type { Layout, LayoutRequest, Point, Route } from "./layout";

const GAP = 16;
/** Between two steps, for the lines. */
const STEP_GAP = 110;
const MARGIN = 16;

export function fold(layout: Layout, { cards: sizes, links, direction, window }: LayoutRequest): Layout {
  const isDown = direction === "down";
  // All is computed as if the calls went to the right, and turned at the end.
  const turned = ({ x, y }: Point): Point => (isDown ? { x: y, y: x } : { x, y });
  const largest = {
    x: Math.max(...sizes.map(({ width }) => width)) + GAP,
    y: Math.max(...sizes.map(({ height }) => height)) + GAP,
  };
  const cell = turned(largest);
  const shape = turned({ x: window.width, y: window.height });
  const steps = stepsOf(Object.entries(layout.cards).map(([id, at]) => ({ id, ...turned(at) })));

  const length = (rows: number) =>
    steps.reduce((sum, step) => sum + Math.ceil(step.length / rows) * cell.x + STEP_GAP, -STEP_GAP);
  const longest = Math.max(...steps.map((step) => step.length));
  let rows = 1;
  while (rows < longest && length(rows) / (rows * cell.y) > shape.x / shape.y) rows++;

  const cards: Record<string, Point> = {};
  let left = MARGIN - GAP / 2;
  for (const step of steps) {
    const columns = Math.ceil(step.length / rows);
    const top = MARGIN + ((rows - Math.ceil(step.length / columns)) * cell.y) / 2;
    step.forEach((id, at) => {
      cards[id] = turned({
        x: left + ((at % columns) + 0.5) * cell.x,
        y: top + (Math.floor(at / columns) + 0.5) * cell.y,
      });
    });
    left += columns * cell.x + STEP_GAP;
  }
  // Cards below each other begin at one line.
  for (const { id, width } of sizes) cards[id]!.x -= (largest.x - GAP - width) / 2;
  const end = turned({ x: left - STEP_GAP + MARGIN, y: rows * cell.y + 2 * MARGIN });
  return { ...layout, cards, links: direct(links, cards), width: end.x, height: end.y, isFolded: true };
}

/** The IDs of the cards in each step of calls, in their order across the calls. */
function stepsOf(places: { id: string; x: number; y: number }[]): string[][] {
  const steps = groupBy(places, ({ x }) => Math.round(x));
  const ordered = [...steps.entries()].sort(([a], [b]) => a - b);
  return ordered.map(([, step]) => step.sort((a, b) => a.y - b.y).map(({ id }) => id));
}

/** Lines go directly from card to card, with their numbers in the middle. */
function direct(links: LayoutRequest["links"], cards: Layout["cards"]): Layout["links"] {
  const route = (from: Point, to: Point): Route => ({
    points: [],
    label: { x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 },
  });
  return Object.fromEntries(links.map(({ id, from, to }) => [id, route(cards[from]!, cards[to]!)]));
}
