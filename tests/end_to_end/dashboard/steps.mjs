// What the steps on the demo and on the sample share.
import axe from "axe-core";

/** Timeout for steps that wait for traffic in the mesh. */
export const TIMEOUT = { timeout: 60_000 };

export function step(what) {
  console.log(`✓ ${what}`);
}

export async function checkAccessibility(page) {
  // Unlike a script element, this is not subject to the Content Security Policy.
  if (await page.evaluate(() => !globalThis.axe)) await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => globalThis.axe.run({ resultTypes: ["violations"] }));
  const found = violations.map(({ id, nodes: [first] }) => `${id}: ${first.html}\n${first.failureSummary}`);
  if (found.length > 0) throw new Error(`axe finds on ${page.url()}:\n${found.join("\n")}`);
}
