// The steps on the dashboard's sample data, which has three incidents among 66 services.
// They use only the keyboard, except to drag.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkAccessibility, step, TIMEOUT } from "./steps.mjs";

const DEV = new URL("../../../control/dashboard/dev.mjs", import.meta.url).pathname;

export async function driveSample(page) {
  const TMPDIR = mkdtempSync(join(tmpdir(), "meshstore-sample-"));
  const server = spawn(process.execPath, [DEV, "--port", "0"], {
    env: { ...process.env, TMPDIR },
    stdio: ["ignore", "pipe", "inherit"],
  });
  const exit = once(server, "exit");
  try {
    const [link] = await Promise.race([once(server.stdout, "data"), exit]);
    await page.setViewportSize({ width: 1400, height: 900 });
    await page.goto(String(link).trim());
    await namesTheIncidents(page);
    await filtersTheGraph(page);
    await opensTheTrace(page);
    await choosesATimeRange(page);
    await opensTheRevision(page);
  } finally {
    server.kill();
    await exit;
    rmSync(TMPDIR, { recursive: true, force: true });
  }
}

const press = (page, role, name) => page.getByRole(role, { name }).first().press("Enter", TIMEOUT);
const query = (page) => new URLSearchParams(page.url().split("?")[1]);
const hasCards = (page, count) =>
  page
    .locator(".scene", {
      has: page.locator(`.card >> nth=${count - 1}`),
      hasNot: page.locator(`.card >> nth=${count}`),
    })
    .waitFor({ state: "attached", ...TIMEOUT });

async function namesTheIncidents(page) {
  await hasCards(page, 66);
  for (const cause of [/^fraud.billing is slow/, /^inventory.stock denies/, /^search.catalog is failing/]) {
    const { y, height } = await page.getByText(cause).boundingBox();
    assert.ok(y + height < page.viewportSize().height, `${cause} is below the fold`);
  }
  await checkAccessibility(page);
  step("three incidents among 66 services are named without a click");
}

async function filtersTheGraph(page) {
  await press(page, "button", /^Slow$/);
  await hasCards(page, 5);
  assert.equal(query(page).get("show"), "slow");
  await press(page, "button", /^fraud/);
  await page.locator(".panel:focus").waitFor(TIMEOUT);
  await page.emulateMedia({ colorScheme: "dark", reducedMotion: "reduce" });
  await checkAccessibility(page);
  await page.keyboard.press("Escape");
  await page.locator(".card:focus-within", { hasText: "fraud" }).waitFor(TIMEOUT);
  await press(page, "link", "Its paths");
  await hasCards(page, 6);
  step("a filter and the focus reduce the service graph, and the details take and return the keyboard focus");
}

async function opensTheTrace(page) {
  await press(page, "link", "See why");
  await page.locator("section:focus summary").first().press("Enter", TIMEOUT);
  await page.getByRole("list", { name: "Trace" }).getByText("fraud v1").waitFor(TIMEOUT);
  await checkAccessibility(page);
  step("“See why” opens the slowest requests and their trace");
}

async function choosesATimeRange(page) {
  const chart = page.getByRole("slider", { name: /^Latency/ });
  await chart.scrollIntoViewIfNeeded();
  const { width } = await chart.boundingBox();
  await chart.dragTo(chart, { sourcePosition: { x: 0.25 * width, y: 50 }, targetPosition: { x: 0.5 * width, y: 50 } });
  const dragged = Number(query(page).get("seconds"));
  assert.ok(dragged > 200 && dragged < 400, `a drag over a third of 15 minutes has chosen ${dragged} s`);
  await page
    .getByRole("heading", { name: /^Traffic.*–/ })
    .first()
    .waitFor(TIMEOUT);
  for (const key of ["Home", "Shift+ArrowRight", "Shift+ArrowRight", "Enter"]) await chart.press(key);
  assert.equal(query(page).get("seconds"), "15");
  await press(page, "link", /^Graph$/);
  await page.getByText("No incident in the traffic").waitFor(TIMEOUT);
  assert.equal(await page.locator(".incidents .healthy").count(), 0, "the sample has a lost member");
  await page.getByRole("combobox", { name: "Time range" }).selectOption("Now");
  step("pointer and keyboard choose a time range, which the next page keeps");
}

async function opensTheRevision(page) {
  await press(page, "link", "Revision 141");
  await page.locator("details[open] ins", { hasText: 'fixedDelay: "700ms"' }).waitFor(TIMEOUT);
  await page.getByText("rolled back by 140").waitFor(TIMEOUT);
  await checkAccessibility(page);
  step("an incident links to its revision");
}
