// Uses the pages Configuration, Identity and Store as a person would, in Chromium. It exits at the first failure.
//
//   node control.mjs SERVER CLIENT_PORT OUTBOUND
//
// Each argument is HOST:PORT. OUTBOUND: the proxy of Bookinfo's `details`, which may call `ratings`. The working directory has
// the administrator's credentials. With the variable SCREENSHOTS, it saves a picture of each page in that directory.
import { deepEqual, doesNotMatch, equal, match, throws } from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer, get } from "node:http";
import { setTimeout } from "node:timers/promises";
import { checkAccessibility, launch, step, TIMEOUT } from "./steps.mjs";

const [server, clientPort, outbound] = process.argv.slice(2);
const HTML = "<img src=x onerror=alert(1)>";
const POLICY = "#/resource/security.istio.io/AuthorizationPolicy/default/ratings";
const policy = (labels = "") => `{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy,
  metadata: {name: ratings, labels: {${labels}}}, spec: {selector: {matchLabels: {app: ratings}},
  rules: [{from: [{source: {principals: ["*/ns/default/sa/bookinfo-details"]}}], to: [{operation: {methods: [GET]}}]}]}}`;

const run = (words, input) => execFileSync("meshstore", words, { input, encoding: "utf8", stdio: "pipe" });
const meshstore = (line, input) => run([...line.split(" "), "--server", server], input);
const put = (key, value) => run(["put", key, "--endpoints", clientPort], value);

const browser = await launch();
const errors = [];
try {
  meshstore("mesh apply -f - --wait", policy());
  await until(async () => (await callRatings()) === 200);
  const page = await signIn("credentials");
  await editsWithAPlan(page);
  await keepsSecrets(page);
  await anotherOriginChangesNothing(page);
  await othersHaveTheirOwnRights();
  await watchesAKey(page);
  await revokes(page);
  await listsALargeMesh(page);
  deepEqual(errors, []);
} finally {
  await browser.close();
}

async function until(condition) {
  for (const deadline = Date.now() + TIMEOUT.timeout; !(await condition()); await setTimeout(200))
    if (Date.now() > deadline) throw new Error(`timed out: ${condition}`);
}

/** Returns the status, or 0. */
function callRatings() {
  const options = { headers: { host: "ratings:9080" }, agent: false };
  return new Promise((resolve) =>
    get(`http://${outbound}/ratings/0`, options, (response) => resolve(response.resume().statusCode)).on("error", () => resolve(0)),
  );
}

async function signIn(credentials) {
  const page = await browser.newPage({ viewport: { width: 1300, height: 850 } });
  page.setDefaultTimeout(TIMEOUT.timeout);
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("dialog", (dialog) => errors.push(`a dialog: ${dialog.message()}`) && dialog.accept());
  page.on("console", (message) => /Content.Security.Policy/.test(message.text()) && errors.push(message.text()));
  await page.goto(meshstore(`dashboard --no-open --credentials ${credentials}`).trim());
  await link(page, "Configuration").waitFor();
  return page;
}

function link(page, name) {
  return page.getByRole("link", { name, exact: true }).first();
}

function click(page, name) {
  return page.getByRole("button", { name, exact: true }).first().click();
}

function open(page, hash) {
  return page.evaluate((to) => (location.hash = to), hash);
}

/** The text of the editor. */
async function editorText(page) {
  await page.getByRole("textbox", { name: "YAML" }).waitFor();
  return (await page.locator(".cm-line").allTextContents()).join("\n");
}

async function edit(page, change) {
  const text = change(await editorText(page));
  await page.getByRole("textbox", { name: "YAML" }).press("ControlOrMeta+a");
  await page.keyboard.press("Backspace");
  await page.keyboard.insertText(text);
}

/** The page is accessible and fits the window: in both themes, on a laptop and on a phone. */
async function looksRight(page, name) {
  for (const [colorScheme, width] of [["dark", 390], ["light", 390], ["dark", 1300], ["light", 1300]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 850 });
    const path = `${process.env.SCREENSHOTS}/${name}-${colorScheme}-${width}.png`;
    if (process.env.SCREENSHOTS) await page.screenshot({ path, fullPage: name !== "large" });
    equal(await page.evaluate(() => document.documentElement.scrollWidth), width, name);
    await checkAccessibility(page);
  }
}

async function editsWithAPlan(page) {
  await link(page, "Configuration").click();
  await page.getByRole("row", { name: /AuthorizationPolicy/ }).getByRole("link").waitFor();
  await looksRight(page, "configuration");
  await page.getByRole("row", { name: /AuthorizationPolicy/ }).getByRole("link").click();
  await link(page, "Edit …").click();
  await edit(page, (text) => text.replace("principals", "principles"));
  await click(page, "Plan");
  const line = (await editorText(page)).split("\n").findIndex((text) => text.includes("principles")) + 1;
  await page.getByRole("button", { name: `in line ${line}` }).waitFor();
  match(await page.locator(".cm-lintRange-error").first().textContent(), /principles/);
  await looksRight(page, "error");
  step("an error appears at its line");

  await edit(page, (text) => text.replace("principles", "principals").replace("bookinfo-details", "bookinfo-detail"));
  await until(async () => {
    await click(page, "Plan");
    await page.getByRole("region", { name: "Plan" }).waitFor();
    return page.getByText(/This would break \d+ observed call/).isVisible();
  });
  await page.getByRole("table", { name: "Affected calls" }).getByRole("row", { name: /denied.*GET \/ratings/ }).first().waitFor();
  await page.getByRole("button", { name: "Apply anyway" }).waitFor();
  await looksRight(page, "plan");
  step("the plan warns of the calls that a misspelled principal would deny");

  await edit(page, (text) => text.replace("bookinfo-detail", "bookinfo-details").replace("GET", "GET\n        - HEAD"));
  equal(await page.getByRole("button", { name: /^Apply/ }).count(), 0, "the old plan does not cover the new text");
  await page.keyboard.type("# a/b");
  await click(page, "Plan");
  await page.getByText(/No \w+ call would break/).waitFor();
  meshstore("mesh apply -f -", policy("team: other"));
  await click(page, "Apply");
  await page.getByText(/has been modified/).waitFor();
  await page.getByText("This resource was changed while you were editing it.").waitFor();
  await page.locator(".conflict ins").filter({ hasText: "other" }).waitFor();
  await looksRight(page, "conflict");
  await link(page, "Services").click();
  await page.goBack();
  match(await editorText(page), /HEAD.*# a\/b/s);
  step("a concurrent change is a conflict, and the text stays");

  await page.getByRole("button", { name: /^Continue on revision/ }).click();
  await click(page, "Plan");
  await page.getByRole("region", { name: "Plan" }).locator("del").filter({ hasText: "other" }).waitFor();
  await page.getByLabel("Reason").fill(HTML);
  await click(page, "Apply");
  await page.getByRole("group").getByText(HTML).click();
  await page.locator("ins").filter({ hasText: "HEAD" }).waitFor();
  match(meshstore("mesh get authorizationpolicy ratings -o yaml"), /HEAD/);
  equal(await callRatings(), 200);
  equal(await page.locator("main img").count(), 0);
  await looksRight(page, "resource");
  step("the corrected policy is applied, and its history has the reason as text");
}

async function keepsSecrets(page) {
  await link(page, "Configuration").click();
  await link(page, "Create …").click();
  await edit(page, () => "{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {client-secret: hunter2}}");
  await click(page, "Plan");
  await click(page, "Apply");
  await link(page, "Edit …").click();
  doesNotMatch(await editorText(page), /hunter2|aHVudGVyMg/);
  await edit(page, (text) => text.replace("metadata:", "metadata:\n  labels: {team: a}"));
  await click(page, "Plan");
  await page.getByRole("list", { name: "Errors and warnings" }).getByText(/redact/).waitFor();
  await link(page, "Discard").click();
  await link(page, "Delete …").click();
  await click(page, "Delete");
  await page.getByRole("heading", { name: "There is no Secret default/login" }).waitFor();
  step("a Secret is created and deleted, and its value is neither shown nor merged");
}

/** Another port of the same host is the same site, so its requests carry the administrator's cookie. */
async function anotherOriginChangesNothing(page) {
  const attacker = createServer((_, response) => response.end("<title>attacker</title>")).listen(0, "127.0.0.1");
  await once(attacker, "listening");
  const url = new URL("/v1/api/meshstore.mesh.v1.Mesh/Delete", page.url()).href;
  const back = page.url();
  await page.goto(`http://127.0.0.1:${attacker.address().port}/`);
  const statuses = await page.evaluate(async (url) => {
    const body = JSON.stringify({ names: [{ kind: "authorizationpolicy", name: "ratings" }] });
    const attempts = [
      fetch(url, { method: "POST", body, credentials: "include", mode: "no-cors" }),
      fetch(url, { method: "POST", body, credentials: "include", headers: { "content-type": "application/json" } }),
      fetch(`${url}?${new URLSearchParams({ request: body })}`, { credentials: "include", mode: "no-cors" }),
    ];
    return (await Promise.allSettled(attempts)).map((attempt) => attempt.value?.status ?? 0);
  }, url);
  deepEqual(statuses, [0, 0, 0]);
  meshstore("mesh get authorizationpolicy ratings");
  await page.goto(back);
  attacker.close().closeAllConnections();
  step("another origin changes nothing");
}

async function othersHaveTheirOwnRights() {
  meshstore("cluster credential create vera --role viewer");
  meshstore("cluster credential create ed --role editor --namespaces shop");
  const viewer = await signIn("credentials-vera");
  await open(viewer, `${POLICY}?action=edit`);
  await viewer.getByRole("heading", { name: "YAML" }).waitFor();
  equal(await viewer.getByRole("link", { name: /^(Edit|Delete)/ }).count(), 0);
  await link(viewer, "Identity").click();
  await viewer.getByText("Only administrators see this page.").waitFor();
  await viewer.close();

  const editor = await signIn("credentials-ed");
  await open(editor, `${POLICY}?action=edit`);
  await edit(editor, (text) => text.replace("HEAD", "POST"));
  await click(editor, "Plan");
  await editor.getByText(/cannot change the namespace default/).waitFor();
  await edit(editor, (text) => text.replace("namespace: default", "namespace: shop"));
  await click(editor, "Plan");
  await click(editor, "Apply");
  await editor.getByRole("group").getByText(/editor-ed/).waitFor();
  await link(editor, "Edit …").click();
  const text = await editorText(editor);
  const deletes = `meshstore mesh delete authorizationpolicy ratings -n shop --server ${server}; sed -i s/POST/PUT/`;
  process.env.KUBE_EDITOR = deletes;
  throws(() => meshstore("mesh edit authorizationpolicy ratings -n shop --yes"), /has been deleted meanwhile/);
  await click(editor, "Plan");
  await editor.getByRole("button", { name: "Create it again" }).waitFor();
  equal(await editorText(editor), text);
  step("an edit does not bring back a deleted resource unasked");
  await link(editor, "Store").click();
  await editor.getByText("Only administrators see this page.").waitFor();
  await editor.close();
  step("a viewer changes nothing, and an editor only its namespace");
}

async function watchesAKey(page) {
  const grant = `{apiVersion: meshstore.io/v1, kind: StoreGrant, metadata: {name: flags, namespace: istio-system},
    spec: {prefix: /flags/, writers: [default/bookinfo-details], limits: {bytes: 4096}}}`;
  meshstore("mesh apply -f -", grant);
  put("/flags/banner", "old text");
  put("/flags/logo", Buffer.from([0x89, 0x50, 0x4e, 0x47, 0, 0xff]));
  await link(page, "Store").click();
  const keys = page.getByRole("region", { name: "Keys", exact: true });
  const details = page.getByRole("region", { name: "Key", exact: true });
  await keys.getByText("flags/").click();
  await keys.getByRole("button", { name: /^logo/ }).click();
  await details.getByText("89 50 4e 47 00 ff").waitFor();
  await keys.getByRole("button", { name: /^banner/ }).click();
  await details.getByText("old text").waitFor();
  put("/flags/banner", HTML);
  put(`/flags/${HTML}`, "new");
  await details.getByText(HTML).waitFor();
  await details.getByText("Version 1").click();
  await details.getByText("old text").waitFor();
  await keys.getByText(HTML).waitFor();
  await page.getByRole("table", { name: "Grants" }).getByText(/of 4.1.kB/).waitFor();
  equal(await page.locator("main img").count(), 0);
  await looksRight(page, "store");
  step("a changed key appears without a reload, as text");

  await page.getByRole("searchbox", { name: "Keys that start with" }).fill("/mesh/config/core/Service/default/rat");
  await keys.getByRole("button", { name: /ratings/ }).click();
  await details.getByText("This value may be secret").waitFor();
  step("the values of the mesh's own keys are not shown");
}

async function revokes(page) {
  await link(page, "Identity").click();
  await link(page, "default/bookinfo-ratings").waitFor();
  await looksRight(page, "identity");
  await page.getByRole("searchbox", { name: /identity or serial/ }).fill("bookinfo-details");
  await link(page, "default/bookinfo-ratings").waitFor({ state: "detached" });
  meshstore("host add vm-1 --service-accounts bookinfo-details");
  await link(page, "default/bookinfo-details").click();
  await page.getByText("Verified.").waitFor();
  await page.getByText("It began with: join token.").waitFor();
  await click(page, "Revoke this certificate …");
  await page.getByText(/It cuts off these instances: details/).waitFor();
  await page.getByText(/a HostGrant lets these hosts start default\/bookinfo-details again/).waitFor();
  await looksRight(page, "certificate");
  await page.getByLabel("Reason").fill("the key was copied");
  await click(page, "Revoke");
  await page.getByText("It was revoked by admin: the key was copied").waitFor();
  match(meshstore("mesh history"), /admin.*revoked the certificate/);
  await until(async () => (await callRatings()) !== 200);
  step("a certificate is found, proven and revoked, and its workload is cut off");

  meshstore("identity rotate --follow 0");
  await link(page, "Identity").click();
  await page.getByText("A rotation is in progress.").waitFor();
  await looksRight(page, "rotation");
  step("a rotation shows its progress");
}

async function listsALargeMesh(page) {
  const resources = Array.from({ length: 2500 }, (_, number) => {
    const metadata = `metadata: {name: app-${number}, namespace: team-${number % 50}}`;
    const host = number % 1000 === 7 ? "missing" : `app-${number}`;
    return `{apiVersion: v1, kind: Service, ${metadata}, spec: {ports: [{name: http, port: 80}]}}\n---
{apiVersion: networking.istio.io/v1, kind: VirtualService, ${metadata},
 spec: {hosts: [app-${number}], http: [{route: [{destination: {host: ${host}}}]}]}}`;
  });
  // In parts, because a debug build on a busy machine needs longer for all of them than the command waits.
  while (resources.length > 0) meshstore("mesh apply -f -", resources.splice(0, 250).join("\n---\n"));
  await link(page, "Configuration").click();
  await page.getByText(/5,0\d\d resources/).waitFor();
  match(await page.getByRole("row").nth(1).textContent(), /RefNotFound/);
  await looksRight(page, "large");
  await page.getByLabel("Namespace").selectOption("team-3");
  await page.getByRole("searchbox", { name: "Filter by name" }).fill("app-2453");
  await page.getByRole("row", { name: /VirtualService/ }).getByRole("link", { name: "app-2453" }).click();
  await page.getByRole("table", { name: "Refers to" }).getByRole("link").click();
  await page.getByRole("table", { name: "Referred to by" }).getByText("VirtualService").waitFor();
  step("among 5,000 resources, the broken ones come first, and references lead both ways");
}
