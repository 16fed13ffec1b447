// Hash routing: the pages and their URL fragments.
import { signal } from "@preact/signals";

export type Route =
  | { page: "map" }
  | { page: "services" }
  /** `showsFailures`: with a live view of the requests that fail. */
  | { page: "service"; namespace: string; name: string; showsFailures: boolean }
  | { page: "changes" }
  | { page: "apis" }
  | { page: "mesh" }
  | { page: "unknown" };

export const route = signal<Route>(parse(location.hash));
addEventListener("hashchange", () => {
  route.value = parse(location.hash);
  scrollTo(0, 0);
});

export const serviceLink = (namespace: string, name: string) =>
  `#/service/${encodeURIComponent(namespace)}/${encodeURIComponent(name)}`;
export const failuresLink = (namespace: string, name: string) => `${serviceLink(namespace, name)}/failures`;

export function parse(hash: string): Route {
  const [page, namespace, name, part] = hash.replace(/^#\/?/, "").split("/").map(decode);
  // A sign-in link, "#token=…", opens the map.
  if (!page || page.startsWith("token=")) return { page: "map" };
  if (page === "services" || page === "changes" || page === "apis" || page === "mesh") return { page };
  if (page === "service" && namespace && name) return { page, namespace, name, showsFailures: part === "failures" };
  return { page: "unknown" };
}

function decode(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
