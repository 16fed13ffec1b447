/** Text that keeps its lines, and scrolls sideways. */
export function CodeBlock({ text }: { text: string }) {
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it
    <pre class="code-block" tabIndex={0}>
      {text}
    </pre>
  );
}
