// What the user has chosen on the map. It stays while other pages are open.
import { signal } from "@preact/signals";
import type { GraphNode } from "../api.generated";

/** The ID of a node or an edge. */
export const selected = signal<string | null>(null);
/** Namespaces that are shown in full, although the mesh is large. */
export const expanded = signal<string[]>([]);
/** The end of the time that the map shows, in minutes before now. */
export const minutesAgo = signal(0);

/** Expands a namespace, or selects any other node. */
export function open(node: GraphNode): void {
  // A node that is merged from several namespaces has no namespace.
  if (node.kind === "namespace" && node.namespace) expanded.value = [...expanded.value, node.namespace];
  else selected.value = node.id;
}

export function collapse(namespace: string): void {
  expanded.value = expanded.value.filter((one) => one !== namespace);
}
