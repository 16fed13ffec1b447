import assert from "node:assert/strict";
import { test } from "node:test";
import { duration, milliseconds, percent, rate } from "./format.ts";

const plain = (text) => text.replace("\u202f", " ");

test("percentages never round up to 100 or down to 0", () => {
  const cases = [
    [0, "0 %"],
    [0.01, "<0.1 %"],
    [2.34, "2.3 %"],
    [42.4, "42 %"],
    [97.84, "97.8 %"],
    [99.999, "99.99 %"],
    [100, "100 %"],
    [-120, "-120 %"],
  ];
  for (const [value, text] of cases) assert.equal(plain(percent(value)), text);
});

test("numbers have a human-readable unit and precision", () => {
  assert.deepEqual([0, 0.01, 4.26, 340.2, 9_960].map(rate), ["0/s", "<0.1/s", "4.3/s", "340/s", "10k/s"]);
  assert.deepEqual(
    [null, 0.42, 84.4, 1234, 61_000].map((one) => plain(milliseconds(one))),
    ["–", "0.4 ms", "84 ms", "1.2 s", "61 s"],
  );
  assert.deepEqual(
    [40, 150, 86_000, 900_000].map((one) => plain(duration(one))),
    ["40 s", "2 min", "23 h", "10 days"],
  );
});
