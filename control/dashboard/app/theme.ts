// Light and dark themes. The default is `prefers-color-scheme`.
import { effect, signal } from "@preact/signals";

export type Theme = "system" | "light" | "dark";

const KEY = "meshstore-theme";
const system = matchMedia("(prefers-color-scheme: dark)");

export const theme = signal<Theme>((localStorage.getItem(KEY) as Theme | null) ?? "system");

/** Whether the page is dark now. Canvases are redrawn when it changes. */
export const isDark = signal(false);

effect(() => {
  localStorage.setItem(KEY, theme.value);
  document.documentElement.dataset.theme = theme.value;
  isDark.value = theme.value === "dark" || (theme.value === "system" && system.matches);
});
system.addEventListener("change", () => {
  if (theme.value === "system") isDark.value = system.matches;
});

/** A color of the style sheet, as a canvas needs it. */
export function color(name: string): string {
  const probe = document.createElement("i");
  probe.style.color = `var(--${name})`;
  document.body.append(probe);
  const found = getComputedStyle(probe).color;
  probe.remove();
  return found;
}
