// What the browser tests share.
import { execFileSync } from "node:child_process";
import axe from "axe-core";
import { chromium } from "playwright-core";

/** Timeout for steps that wait for traffic in the mesh. */
export const TIMEOUT = { timeout: 60_000 };

/** Starts the Chromium of the PATH, without its own requests to the internet. */
export function launch() {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  const args = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"];
  return chromium.launch({ executablePath, args });
}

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

/** Silences the first problem that can alert, and expires the silence. */
export async function silencesAProblem(page) {
  await page.getByRole("link", { name: "Alerts", exact: true }).click();
  await page.getByRole("button", { name: "Silence …" }).first().click(TIMEOUT);
  await page.getByLabel("Comment").fill("planned work");
  await checkAccessibility(page);
  await page.getByRole("button", { name: "Create silence" }).click();
  await page.getByRole("cell", { name: "silenced", exact: true }).first().waitFor(TIMEOUT);
  const silence = page.getByRole("table", { name: "Silences" }).getByRole("row", { name: /planned work/ });
  await silence.getByRole("button", { name: "Expire now" }).click(TIMEOUT);
  await silence.waitFor({ state: "detached", ...TIMEOUT });
  step("the Alerts page creates and expires a silence");
}
