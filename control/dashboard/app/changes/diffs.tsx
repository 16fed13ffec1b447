import type { ResourceDiff } from "../api.generated";

/** Each resource with the old and the new values of its changed fields. */
export function Diffs({ diffs }: { diffs: ResourceDiff[] }) {
  return (
    <>
      {diffs.map(({ change, fields }) => (
        <div class="diff">
          <b>{change}</b>
          {fields.length === 0 && change.endsWith("configured") && <p class="soft">Only redacted values differ.</p>}
          {fields.map(({ field, before, after }) => (
            <code>
              {field}: {before && <del>{before}</del>} {before && after && "→"} {after && <ins>{after}</ins>}
            </code>
          ))}
        </div>
      ))}
    </>
  );
}
