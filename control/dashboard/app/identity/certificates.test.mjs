import assert from "node:assert/strict";
import { test } from "node:test";
import { queryOf } from "./certificates";

test("a search is a serial number or an identity", () => {
  for (const [search, query] of [
    [`${"4A:".repeat(15)}4B`, { serial: `${"4a".repeat(15)}4b` }],
    [" spiffe://east.example/ns/shop/sa/cart ", { namespace: "shop", serviceAccount: "cart" }],
    ["shop/", { namespace: "shop", serviceAccount: "" }],
    ["cart", { namespace: "", serviceAccount: "cart" }],
    ["", { namespace: "", serviceAccount: "" }],
  ])
    assert.deepEqual(queryOf(search), query, search);
});
