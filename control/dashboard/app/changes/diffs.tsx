import { titleOf, useRead } from "../grpc";
import type { FieldChange, ResourceDiff, ResourceName } from "../grpc.generated";

/** The words of `kubectl apply`. */
export const ACTIONS = { UNCHANGED: "unchanged", CREATED: "created", UPDATED: "configured", DELETED: "deleted" };
/** The diff between two revisions never changes, so it is only requested again after an error. */
const DIFF_POLL_MS = 60_000;

/** What has changed after the revision `from`, up to `to`. */
export function RevisionDiffs(request: { from: number; to: number; filter?: ResourceName }) {
  const { value, error } = useRead("meshstore.mesh.v1.Mesh/Diff", request, DIFF_POLL_MS);
  return error ? <p class="note failing">{error.message}</p> : <Diffs diffs={value?.diffs ?? []} />;
}

/** Each resource with the old and the new values of its changed fields. */
export function Diffs({ diffs }: { diffs: ResourceDiff[] }) {
  return (
    <>
      {diffs.map(({ change, fields }) => (
        <div class="diff">
          <b>
            {titleOf(change.resource)} {ACTIONS[change.action]}
          </b>
          {fields.length === 0 && change.action === "UPDATED" && <p class="soft">Only redacted values differ.</p>}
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
