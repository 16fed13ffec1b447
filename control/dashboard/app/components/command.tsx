import { useState } from "preact/hooks";
import { Icon } from "./icons";

/** A command to copy into a terminal. */
export function Command({ text }: { text: string }) {
  const [isCopied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return (
    <div class="command">
      <code>{text}</code>
      {navigator.clipboard && (
        <button type="button" class="quiet" onClick={copy} aria-label={`Copy: ${text}`}>
          {isCopied ? "Copied" : <Icon name="copy" />}
        </button>
      )}
    </div>
  );
}
