// Bundles the dashboard from app/, and the book from docs/, into dist/, where build.rs finds them. `make build` runs this
// when a source has changed.
//
//   node bundle.mjs           once, minified
//   node dev.mjs              serves it with live data while you work on it
import { readdirSync, readFileSync, rmSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";
import { renderBook } from "./book.mjs";

const dist = new URL("dist/", import.meta.url).pathname;

export const options = {
  absWorkingDir: new URL(".", import.meta.url).pathname,
  entryPoints: [
    { in: "app/main.tsx", out: "app" },
    { in: "app/style/app.css", out: "app" },
    { in: "app/map/layout_worker.ts", out: "layout" },
    { in: "app/configuration/editor.ts", out: "editor" },
    { in: "app/index.html", out: "index" },
    { in: "app/icon.svg", out: "icon" },
    { in: "app/style/book.css", out: "book/style" },
    { in: "app/theme.ts", out: "book/theme" },
  ],
  outdir: dist,
  bundle: true,
  minify: true,
  format: "esm",
  target: "es2022",
  jsx: "automatic",
  jsxImportSource: "preact",
  loader: { ".html": "copy", ".svg": "copy" },
  legalComments: "eof",
  logLevel: "warning",
};

if (process.argv[1] === new URL(import.meta.url).pathname) {
  for (const name of readdirSync(dist)) if (name !== ".gitignore") rmSync(dist + name, { recursive: true });
  renderBook(`${dist}book`);
  await build(options);
  checkSize("the first paint", ["index.html", "icon.svg", "app.js", "app.css"], 100_000);
  checkSize("the layout of the service graph", ["layout.js"], 25_000);
  checkSize("the editor", ["editor.js"], 150_000);
}

/** The budgets of README.md. */
function checkSize(what, names, bytesMax) {
  const bytes = names.reduce((sum, name) => sum + gzipSync(readFileSync(dist + name)).length, 0);
  if (bytes <= bytesMax) return;
  // Otherwise the next `make` would take the bundle for finished.
  rmSync(`${dist}index.html`);
  throw new Error(`${what} has ${bytes} bytes compressed, but its budget is ${bytesMax}`);
}
