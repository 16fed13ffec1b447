// The tree of keys. Each open level polls one page of its entries, so a million keys cost no more than a hundred.
import { useState } from "preact/hooks";
import { size } from "../format";
import { useRead } from "../grpc";
import type { KeyEntry } from "../grpc.generated";
import { parameters, setParameters } from "../route";
import { fromBase64, keyText } from "./bytes";

/** Each open level polls, so one key with a thousand slashes must not open them all. */
const OPENED_DEPTH_MAX = 8;

/** `prefix`: in base64. The entries of the root show their whole keys. */
export function Level({ prefix, depth }: { prefix: string; depth: number }) {
  /** Where the pages up to the current one start, except for the first. */
  const [starts, setStarts] = useState<string[]>([]);
  const { value, error } = useRead("meshstore.mesh.v1.KeyBrowser/ListKeys", { prefix, start: starts.at(-1) });
  if (!value) return <p class={error ? "bad" : "soft"}>{error?.message ?? "Loading …"}</p>;
  const { entries, nextStart } = value;
  const skipped = depth === 0 ? 0 : fromBase64(prefix).length;
  return (
    <ul>
      {entries.length === 0 && <li class="empty">No keys.</li>}
      {entries.map((entry) => {
        const name = keyText(fromBase64(entry.key).subarray(skipped)) || "(the prefix itself)";
        if (!entry.isPrefix) return <Leaf key={entry.key} entry={entry} name={name} />;
        return (
          <Branch
            key={`${entry.key}/`}
            prefix={entry.key}
            name={name}
            depth={depth + 1}
            isOnly={entries.length === 1}
          />
        );
      })}
      {(starts.length > 0 || nextStart) && (
        <li class="links">
          <button
            type="button"
            class="action"
            disabled={starts.length === 0}
            onClick={() => setStarts(starts.slice(0, -1))}
          >
            Previous
          </button>
          <span class="soft">page {starts.length + 1}</span>
          <button type="button" class="action" disabled={!nextStart} onClick={() => setStarts([...starts, nextStart])}>
            Next
          </button>
        </li>
      )}
    </ul>
  );
}

/** A branch starts open if it is the only entry, or has the chosen key. */
function Branch({ prefix, name, depth, isOnly }: { prefix: string; name: string; depth: number; isOnly: boolean }) {
  const [isOpen, setOpen] = useState(
    () => depth <= OPENED_DEPTH_MAX && (isOnly || chosenKey().startsWith(atob(prefix))),
  );
  return (
    <li>
      <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>{name}</summary>
        {isOpen && <Level prefix={prefix} depth={depth} />}
      </details>
    </li>
  );
}

/** One character for each byte. The URL may have been typed, so its base64 may be invalid. */
function chosenKey(): string {
  try {
    return atob(parameters.value.get("key") ?? "");
  } catch {
    return "";
  }
}

function Leaf({ entry: { key, modRevision, valueBytes, hasLease }, name }: { entry: KeyEntry; name: string }) {
  return (
    <li>
      <button type="button" aria-pressed={parameters.value.get("key") === key} onClick={() => setParameters({ key })}>
        <span>{name}</span>
        {hasLease && <span class="pill idle">lease</span>}
        <small>
          {size(valueBytes)} · rev {modRevision}
        </small>
      </button>
    </li>
  );
}
