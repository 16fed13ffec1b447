import assert from "node:assert/strict";
import { test } from "node:test";
import { dayOf, days, totals } from "./usage";

test("a total counts its 429s", () => {
  const rows = [
    { client: "a", status: 200, requests: 3 },
    { client: "a", status: 429, requests: 1 },
    { client: "b", status: 200, requests: 5 },
  ];
  const sums = totals(rows, ["client"]).map((one) => `${one.key}: ${one.limited} of ${one.requests}`);
  assert.deepEqual(sums, ["a: 1 of 4", "b: 0 of 5"]);
});

test("a period has all its days, up to a year", () => {
  assert.deepEqual(days("2028-02-28", "2028-03-01").map(dayOf), ["2028-02-28", "2028-02-29", "2028-03-01"]);
  assert.equal(days("0002-01-01", "2028-03-01").length, 366);
  assert.deepEqual(days("2028-03-02", "2028-03-01"), []);
});
