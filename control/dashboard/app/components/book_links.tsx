/** The path of a page, with an optional anchor. It has no other dot, so no text can link to outside the book. */
const PAGE = /(?<![\w/.-])(docs\/[\w/-]+\.md(?:#[\w-]+)?)/;

/** A text in which each `docs/PATH.md` links to that page of the book, which the member serves. */
export function BookLinks({ text }: { text: string }) {
  const link = (path: string) => <a href={path.replace("docs/", "book/").replace(".md", ".html")}>{path}</a>;
  return <>{text.split(PAGE).map((part, at) => (at % 2 === 1 ? link(part) : part))}</>;
}
