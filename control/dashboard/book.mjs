// Renders the book in docs/ as static pages, which the dashboard links to. So a reader needs no access to the internet.
//
// The pages have the paths and the anchors that mdBook gives them. They have no inline style or script, because the
// dashboard's Content Security Policy holds for them too.
import { copyFileSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { fileURLToPath } from "node:url";
import MarkdownIt from "markdown-it";

const DOCS = fileURLToPath(new URL("../../docs", import.meta.url));

const markdown = new MarkdownIt({ html: true });
const { escapeHtml } = markdown.utils;

/** Writes a page for each Markdown file into `directory`, and copies the images. */
export function renderBook(directory) {
  for (const source of filesIn(DOCS).filter((file) => /\.(md|png|svg)$/.test(file))) {
    const target = join(directory, relative(DOCS, source).replace(/\.md$/, ".html"));
    mkdirSync(dirname(target), { recursive: true });
    if (source.endsWith(".md")) writeFileSync(target, page(source));
    else copyFileSync(source, target);
  }
}

function filesIn(directory) {
  return readdirSync(directory, { withFileTypes: true }).flatMap((entry) =>
    entry.isDirectory() ? filesIn(join(directory, entry.name)) : [join(directory, entry.name)],
  );
}

function page(source) {
  const included = (_, file) => readFileSync(join(dirname(source), file), "utf8").trimEnd();
  const tokens = markdown.parse(readFileSync(source, "utf8").replace(/\{\{#include (\S+)\}\}/g, included), {});
  const [title] = addAnchors(tokens);
  tokens.flatMap((token) => token.children ?? [token]).forEach(adapt);
  // Keyboard users must be able to scroll wide code.
  const content = markdown.renderer.render(tokens, markdown.options, {}).replaceAll("<pre>", '<pre tabindex="0">');
  const root = relative(dirname(source), DOCS) || ".";
  return `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>${escapeHtml(title)} · meshstore</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="icon" href="${root}/../icon.svg" type="image/svg+xml">
<link rel="stylesheet" href="${root}/style.css">
<script type="module" src="${root}/theme.js"></script>
<nav aria-label="Book">
<a class="logo" href="${root}/index.html"><img src="${root}/../icon.svg" alt="" width="24" height="24">meshstore</a>
<a href="${root}/SUMMARY.html">Contents</a>
<a href="${root}/../">Dashboard</a>
</nav>
<main>
${content}</main>
`;
}

/** Gives each heading its ID, and returns the texts of the headings. A repeated ID gets a number. */
function addAnchors(tokens) {
  const counts = new Map();
  return tokens.flatMap((token, at) => {
    if (token.type !== "heading_open") return [];
    const text = tokens[at + 1].children.map((child) => child.content).join("");
    const id = text
      .toLowerCase()
      .replace(/[^\p{L}\p{N}\s_-]/gu, "")
      .replace(/\s/g, "-");
    const count = counts.get(id) ?? 0;
    counts.set(id, count + 1);
    token.attrSet("id", count === 0 ? id : `${id}-${count}`);
    return [text];
  });
}

function adapt(token) {
  const href = token.attrGet("href");
  if (href && !href.includes("://")) token.attrSet("href", href.replace(/\.md(?=#|$)/, ".html"));
  if (token.type === "table_open") token.attrSet("tabindex", "0");
  // The alignment of a column is the only style that Markdown has.
  const alignment = token.attrGet("style")?.replace("text-align:", "");
  if (alignment) token.attrs = [["class", alignment]];
}
