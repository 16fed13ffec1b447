// A rollback in two steps: a dry run shows all that it undoes, and only that is then confirmed.
import { useState } from "preact/hooks";
import type { RollbackResult } from "../api.generated";
import { useWrite } from "../client";
import { Diffs } from "./diffs";

/** An empty `namespace` means the whole mesh. */
export function Rollback({ to, namespace }: { to: number; namespace: string }) {
  const [result, setResult] = useState<RollbackResult>();
  const { write, isPending, failure } = useWrite<RollbackResult>(setResult);
  const send = (fields: { dryRun: true } | { unchangedSince: number; message: string }) =>
    write("POST", "/v1/mesh/rollback", { to, namespace, ...fields });
  const confirm = (event: SubmitEvent) => {
    event.preventDefault();
    const message = String(new FormData(event.currentTarget as HTMLFormElement).get("message"));
    void send({ unchangedSince: result!.readRevision, message });
  };
  if (result?.revision) return <p role="status">Rolled back, as revision {result.revision}.</p>;
  const isConfirmable = result && result.errors.length === 0 && result.diffs.length > 0;
  return (
    <>
      {[failure, ...(result?.errors ?? [])].filter(Boolean).map((error) => (
        <p class="note failing" role="alert">
          {error}
        </p>
      ))}
      {result?.warnings.map((warning) => (
        <p class="warn">{warning}</p>
      ))}
      {result?.errors.length === 0 && !isConfirmable && <p role="status">There is nothing to roll back.</p>}
      {isConfirmable ? (
        <form class="note rollback" onSubmit={confirm}>
          <p>This undoes the change above and all later ones{namespace && ` in the namespace ${namespace}`}:</p>
          <Diffs diffs={result.diffs} />
          <div class="controls">
            <label>
              Reason <input name="message" maxLength={200} />
            </label>
            <button type="submit" class="action danger" disabled={isPending}>
              Roll back
            </button>
            <button type="button" class="action" onClick={() => setResult(undefined)}>
              Cancel
            </button>
          </div>
        </form>
      ) : (
        <button type="button" class="action" disabled={isPending} onClick={() => send({ dryRun: true })}>
          Roll back to before this change …
        </button>
      )}
    </>
  );
}
