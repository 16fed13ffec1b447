import type { FieldChange, ResourceDiff } from "../api.generated";

/** Each resource with the old and the new values of its changed fields. */
export function Diffs({ diffs }: { diffs: ResourceDiff[] }) {
  return (
    <>
      {diffs.map(({ change, fields }) => (
        <div class="diff">
          <b>{change}</b>
          {fields.length === 0 && change.endsWith("configured") && <p class="soft">Only redacted values differ.</p>}
          {fields.map((field) => (
            <Field {...field} />
          ))}
        </div>
      ))}
    </>
  );
}

function Field({ field, before, after }: FieldChange) {
  const [old, next] = [before, after].map(indented);
  return (
    <code class={`${old}${next}`.includes("\n") ? "block" : undefined}>
      {field}: {old && <del>{old}</del>} {old && next && "→"} {next && <ins>{next}</ins>}
    </code>
  );
}

/** JSON in the block style of YAML, as users write resources. */
function indented(json: string): string {
  try {
    return lines(JSON.parse(json)).join("\n");
  } catch {
    // An absent or redacted value.
    return json;
  }
}

function lines(value: unknown): string[] {
  if (!isNested(value)) return [JSON.stringify(value)];
  if (Array.isArray(value)) return value.flatMap((item) => lines(item).map((line, at) => (at ? "  " : "- ") + line));
  return Object.entries(value).flatMap(([name, item]) =>
    isNested(item) ? [`${name}:`, ...lines(item).map((line) => `  ${line}`)] : [`${name}: ${JSON.stringify(item)}`],
  );
}

const isNested = (value: unknown): value is object =>
  typeof value === "object" && value !== null && Object.keys(value).length > 0;
