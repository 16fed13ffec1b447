// What surrounds the mesh: a provider, an application, a browser, and a load balancer that sends each request to the other gateway.
// The working directory has the mesh's credentials. The arguments are the ports of the control plane, the dashboard and the two gateways.
import { execFile, execSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { chromium } from "playwright-core";
import { provider } from "./provider.mjs";

const [controlPlane, dashboardPort, ...gateways] = process.argv.slice(2);
const COOKIES = { maxHeaderSize: 64 << 10 };

execSync(
  `openssl req -x509 -newkey rsa:2048 -nodes -keyout web-ca.key -out web-ca.pem -subj /CN=ca &&
   openssl req -x509 -newkey rsa:2048 -nodes -keyout web.key -out web.pem -subj /CN=web -CA web-ca.pem -CAkey web-ca.key \
     -addext basicConstraints=CA:false -addext subjectAltName=DNS:localhost,IP:127.0.0.1`,
  { stdio: "pipe" },
);
const tls = { key: readFileSync("web.key"), cert: readFileSync("web.pem"), ...COOKIES };

async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return server.address().port;
}

/** While `pinned` is set, all requests go to one gateway. `callback` is the last request target that has come from the provider. */
export const balancer = { requests: 0, pinned: false, callback: "" };

function balance(request, response) {
  if (request.url === "/favicon.ico") return response.end();
  if (request.url.includes("/callback?")) balancer.callback = request.url;
  const headers = { ...request.headers, "x-forwarded-proto": "https", "x-forwarded-for": "192.0.2.1" };
  const port = gateways[balancer.pinned ? 0 : balancer.requests++ % 2];
  const upstream = http.request({ host: "127.0.0.1", port, path: request.url, method: request.method, headers, ...COOKIES });
  upstream.on("response", (reply) => reply.pipe(response.writeHead(reply.statusCode, reply.rawHeaders)));
  upstream.on("response", (reply) => reply.on("error", () => response.destroy()));
  request.pipe(upstream).on("error", () => response.destroy());
}

function echo(request, response) {
  // This response never ends.
  if (request.url === "/events") return response.writeHead(200, { "content-type": "text/event-stream" }).write("data: a\n\n");
  response.writeHead(200, { "content-type": "text/plain" }).end(JSON.stringify({ url: request.url, ...request.headers }));
}

const port = await listen(https.createServer(tls, balance));
export const dashboard = `https://localhost:${port}`;
export const wiki = `https://wiki.localhost:${port}`;
const providerServer = https.createServer(tls);
const issuer = `https://127.0.0.1:${await listen(providerServer)}`;
providerServer.on("request", provider(issuer, { mesh: `${dashboard}/v1/login/callback`, wiki: `${wiki}/.login/callback` }));

const variables = {
  APP_PORT: await listen(http.createServer(COOKIES, echo)),
  CA_BUNDLE: JSON.stringify(readFileSync("web-ca.pem", "utf8")),
  DASHBOARD: dashboard,
  DASHBOARD_PORT: dashboardPort,
  GATEWAY_0: gateways[0],
  GATEWAY_1: gateways[1],
  ISSUER: issuer,
  ROOTS: `${process.cwd()}/edge-0/roots.pem`,
};
const env = { ...process.env, MESHSTORE_CONFIG: "contexts.yaml", MESHSTORE_SERVER: `127.0.0.1:${controlPlane}` };

/** Runs a command. Without `--context`, the administrator runs it. */
export const meshstore = (line) => promisify(execFile)("meshstore", line.split(" "), { env });

/** Applies mesh.yaml, with one text replaced by another. */
export async function apply(from = "", to = "") {
  const text = readFileSync(new URL("mesh.yaml", import.meta.url), "utf8").replaceAll(from, to);
  writeFileSync("mesh.yaml", text.replace(/\$(\w+)/g, (_, name) => variables[name]));
  await meshstore("mesh apply -f mesh.yaml --wait");
}

/** Repeats a check until it does not throw. */
export async function eventually(check, attempts = 120) {
  try {
    return await check();
  } catch (error) {
    if (attempts === 0) throw error;
    await setTimeout(500);
    return eventually(check, attempts - 1);
  }
}

const executablePath = execSync("command -v chromium", { encoding: "utf8" }).trim();
// The provider's pages name a font of the internet.
export const browser = await chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP *.com ~NOTFOUND"] });

/** Opens a URL in a browser without cookies. */
export async function open(url) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const page = await context.newPage();
  await page.goto(url);
  return page;
}

/** Fills in the provider's forms, and waits until the browser has left the provider. */
export async function logIn(page, user) {
  await page.locator("[name=login]").fill(user);
  await page.locator("[name=password]").fill("any");
  await page.getByRole("button", { name: "Sign-in" }).click();
  return consent(page);
}

/** As `logIn`, for a user who has a session at the provider. */
export async function consent(page) {
  await page.getByRole("button", { name: "Continue" }).click();
  await page.waitForURL((url) => url.origin !== issuer);
  return page;
}

export const text = (page) => page.locator("body").innerText();

/** Sends a request from a page's script. Returns the status and the body, separated by a space. */
export function call(page, path, options = {}) {
  const send = async ([path, options]) => {
    const response = await fetch(path, options);
    return `${response.status} ${await response.text()}`;
  };
  return page.evaluate(send, [path, options]);
}
