import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

// The bundle is part of the binary, but cargo-deny sees only crates.
test("each package that is bundled has a license that deny.toml allows", () => {
  const [, list] = readFileSync("../../deny.toml", "utf8").match(/^\[licenses\]$.*?^allow = \[(.*?)\]/ms);
  const allowed = [...list.matchAll(/^\s*"(.+?)"/gm)].map(([, license]) => license);
  const { packages } = JSON.parse(readFileSync("package-lock.json", "utf8"));
  for (const [name, { dev, license }] of Object.entries(packages))
    assert.ok(dev || allowed.includes(license), `${name} is under ${license}`);
});
