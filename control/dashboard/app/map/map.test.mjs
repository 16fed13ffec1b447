import assert from "node:assert/strict";
import { test } from "node:test";
import { respond } from "../../sample/api.mjs";
import { bookinfo, large } from "../../sample/mesh.mjs";
import { draw, focus } from "./cards.ts";
import { place } from "./layout.ts";

const graphOf = (mesh, query = "") => respond(mesh, new URL(`http://sample/v1/mesh/graph?${query}`));
const window = { width: 1400, height: 700 };
const label = { width: 92, height: 36 };

function layoutOf(graph, direction = "right") {
  const { cards, edges, key } = draw(graph, direction);
  const sizes = [...cards].map(([id, { width, height }]) => ({ id, width, height }));
  return { sizes, layout: place({ key, direction, window, label, edges, cards: sizes }) };
}

test("new metrics do not change the layout, a new edge does", () => {
  const first = graphOf(bookinfo(), "until=1000");
  const key = (graph) => draw(graph, "right").key;
  assert.equal(key(graphOf(bookinfo(), "until=2000")), key(first));
  assert.notEqual(key({ ...first, edges: first.edges.slice(1) }), key(first));
});

test("cards do not overlap, in small and large meshes", () => {
  const withoutEdges = { ...graphOf(large()), edges: [] };
  for (const graph of [graphOf(bookinfo()), graphOf(large()), withoutEdges]) {
    for (const direction of ["right", "down"]) {
      const { sizes, layout } = layoutOf(graph, direction);
      const boxes = sizes.map(({ id, width, height }) => ({ id, ...layout.cards[id], width, height }));
      for (const [at, a] of boxes.entries()) {
        for (const b of boxes.slice(at + 1)) {
          const isApart =
            Math.abs(a.x - b.x) >= (a.width + b.width) / 2 || Math.abs(a.y - b.y) >= (a.height + b.height) / 2;
          assert.ok(isApart, `${direction}: ${a.id} and ${b.id}`);
        }
      }
    }
  }
});

test("an expanded namespace is shown with what it calls, and nothing else", () => {
  const shown = focus(graphOf(large(), "expand=checkout-eu"), ["checkout-eu"]);
  const own = shown.nodes.filter((node) => node.namespace === "checkout-eu");
  assert.equal(own.length, 50);
  assert.ok(shown.nodes.length < 60);
});
