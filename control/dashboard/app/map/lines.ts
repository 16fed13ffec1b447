// The SVG paths of an edge's route.
import type { Point } from "./layout";

const ARROW = 8;
const CORNER_RADIUS = 8;

/** The line with rounded corners, and the arrowhead at its end. */
export function line(route: Point[]): { path: string; arrow: string } {
  // Segments that meet at a box repeat their point.
  const points = route.filter((point, at) => at === 0 || distance(point, route[at - 1]!) > 0.01);
  const tip = points.at(-1)!;
  const base = towards(tip, points.at(-2)!, ARROW);
  const corners = points.slice(1, -1).map((corner, at) => {
    const near = (other: Point) => towards(corner, other, Math.min(CORNER_RADIUS, distance(corner, other) / 2));
    return `L${format(near(points[at]!))}Q${format(corner)} ${format(near(points[at + 2]!))}`;
  });
  const wing = (sign: number) => ({ x: base.x + sign * (tip.y - base.y), y: base.y - sign * (tip.x - base.x) });
  return {
    path: `M${format(points[0]!)}${corners.join("")}L${format(base)}`,
    arrow: `M${[wing(0.55), tip, wing(-0.55)].map(format).join("L")}Z`,
  };
}

const distance = (a: Point, b: Point) => Math.hypot(a.x - b.x, a.y - b.y);

function towards(from: Point, to: Point, length: number): Point {
  const share = length / distance(from, to);
  return { x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share };
}

const format = ({ x, y }: Point) => `${x.toFixed(1)} ${y.toFixed(1)}`;
