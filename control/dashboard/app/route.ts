// Hash routing. The fragment has the page, and as its query all that the user has chosen, so that a link shows the same.
import { batch, signal } from "@preact/signals";

const PAGES_WITHOUT_SUBJECT = [
  "services",
  "hosts",
  "alerts",
  "changes",
  "apis",
  "configuration",
  "identity",
  "store",
  "mesh",
] as const;

export type Route =
  | { page: "map" }
  | { page: (typeof PAGES_WITHOUT_SUBJECT)[number] }
  | { page: "service"; namespace: string; name: string }
  /** `id`: a request ID or a trace ID. */
  | { page: "request"; id: string }
  | { page: "external"; name: string }
  | ({ page: "resource" } & ResourceId)
  | { page: "certificate"; serial: string }
  | { page: "unknown" };

/** A parameter without a value is removed. */
type Changes = Record<string, string | number | null | undefined>;

/** The parameters of the time range, which links pass on to the next page. */
const SHARED = ["until", "seconds"];

export const route = signal<Route>(parse(location.hash));
export const parameters = signal(queryOf(location.hash));
let path = pathOf(location.hash);
addEventListener("hashchange", read);

function read() {
  batch(() => {
    parameters.value = queryOf(location.hash);
    if (pathOf(location.hash) === path) return;
    path = pathOf(location.hash);
    route.value = parse(location.hash);
  });
}

/** Changes parameters of this page. The browser's Back button undoes that, unless `replaces` is set. */
export function setParameters(changes: Changes, { replaces = false } = {}): void {
  const hash = withQuery(path, { ...Object.fromEntries(parameters.value), ...changes });
  if (replaces) history.replaceState(null, "", hash);
  else history.pushState(null, "", hash);
  read();
}

/** The link to a page, such as `#/services`, in the current time range. */
export function link(to: string, more: Changes = {}): string {
  return withQuery(to, { ...Object.fromEntries(SHARED.map((name) => [name, parameters.value.get(name)])), ...more });
}

export const serviceLink = (namespace: string, name: string, more?: Changes) =>
  link(`#/service/${encodeURIComponent(namespace)}/${encodeURIComponent(name)}`, more);

/** The name of a resource of the configuration. `group` is empty for Kubernetes' core kinds. */
export interface ResourceId {
  group: string;
  kind: string;
  namespace: string;
  name: string;
}

/** A path has no empty segment, so "core" stands for the empty group, and "-" for no namespace. */
export const resourceLink = ({ group, kind, namespace, name }: ResourceId, more?: Changes) =>
  link(`#/resource/${[group || "core", kind, namespace || "-", name].map(encodeURIComponent).join("/")}`, more);

export const certificateLink = (serial: string) => link(`#/certificate/${serial}`);

/** To the flight recorder on the page of a service. */
export const recordedLink = (namespace: string, name: string, requests: "failed" | "slowest") =>
  serviceLink(namespace, name, { requests });

/** `service`: as `NAMESPACE/NAME`. An editor may only read the requests of a named service. */
export const requestLink = (id: string, service?: string) => link(`#/request/${encodeURIComponent(id)}`, { service });

/** A path or a fragment with a query. */
export function withQuery(to: string, values: Changes): string {
  const present = Object.entries(values).flatMap(([name, value]) => (value ? [[name, String(value)]] : []));
  return present.length === 0 ? to : `${to}?${new URLSearchParams(present)}`;
}

export function parse(hash: string): Route {
  const [page, first, second, third, fourth] = pathOf(hash).slice("#/".length).split("/").map(decode);
  if (!page) return { page: "map" };
  const known = PAGES_WITHOUT_SUBJECT.find((name) => name === page);
  if (known) return { page: known };
  if (page === "external" && first) return { page, name: first };
  if (page === "service" && first && second) return { page, namespace: first, name: second };
  if (page === "request" && first) return { page, id: first };
  if (page === "certificate" && first) return { page, serial: first };
  if (page === "resource" && first && second && third && fourth) {
    const group = first === "core" ? "" : first;
    return { page, group, kind: second, namespace: third === "-" ? "" : third, name: fourth };
  }
  return { page: "unknown" };
}

/** A sign-in link, "#token=…", opens the service graph. The token must not get into other links. */
function pathOf(hash: string): string {
  return hash.startsWith("#/") ? hash.split("?")[0]! : "#/";
}

function queryOf(hash: string): URLSearchParams {
  return new URLSearchParams(hash.split("?")[1]);
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
