import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { BookLinks } from "./components/book_links";

test("each link and anchor of the rendered book leads somewhere, and no page has an inline style", (context) => {
  const book = mkdtempSync(join(tmpdir(), "meshstore-book-"));
  context.after(() => rmSync(book, { recursive: true }));
  // The renderer finds docs/ by its own path, so it cannot be bundled with this test.
  const render = `import("./book.mjs").then(({ renderBook }) => renderBook(${JSON.stringify(book)}))`;
  execFileSync(process.execPath, ["--eval", render]);
  const names = readdirSync(book, { recursive: true }).filter((name) => name.endsWith(".html"));
  const pages = new Map(names.map((name) => [name, readFileSync(join(book, name), "utf8").split("<main>")[1]]));
  assert.ok(pages.has("tasks/alerts.html"));
  for (const [name, content] of pages) {
    assert.doesNotMatch(content, /<(style|script)|<[^>]* style=|\{\{#/, name);
    for (const [link, path, anchor] of content.matchAll(/<(?:a href|img src)="(?!\w+:)([^"#]*)#?([^"]*)"/g)) {
      const target = path ? join(dirname(name), path) : name;
      assert.ok(
        anchor ? pages.get(target)?.includes(` id="${anchor}"`) : existsSync(join(book, target)),
        `${name}: ${link}`,
      );
    }
  }
});

test("only the path of a page in the book becomes a link", () => {
  const links = (text) => BookLinks({ text }).props.children.flatMap((part) => part.props?.href ?? []);
  assert.deepEqual(links("See docs/operations/storage.md. Or docs/tasks/alerts.md#silences, too."), [
    "book/operations/storage.html",
    "book/tasks/alerts.html#silences",
  ]);
  assert.deepEqual(links("docs/../../v1/login.md https://example.com/docs/a.md"), []);
});
