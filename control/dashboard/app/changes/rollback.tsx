// A rollback in two steps: a dry run shows all that it undoes, and only that is then confirmed.
import { useState } from "preact/hooks";
import { useCall } from "../grpc";
import type { Diagnostic, RollbackResponse } from "../grpc.generated";
import { Diffs } from "./diffs";

const textOf = ({ resource, message }: Diagnostic) => `${resource}: ${message}`;

/** An empty `namespace` means the whole mesh. */
export function Rollback({ to, namespace }: { to: number; namespace: string }) {
  const [response, setResponse] = useState<RollbackResponse>();
  const { call, isPending, failure, rejection } = useCall("meshstore.mesh.v1.Mesh/Rollback", setResponse);
  const send = (fields: { dryRun: true } | { unchangedSince: number; message: string }) => {
    setResponse(undefined);
    void call({ to, filter: { namespace }, ...fields });
  };
  const confirm = (event: SubmitEvent) => {
    event.preventDefault();
    const message = String(new FormData(event.currentTarget as HTMLFormElement).get("message"));
    send({ unchangedSince: response!.readRevision, message });
  };
  if (response?.result.revision) return <p role="status">Rolled back, as revision {response.result.revision}.</p>;
  const isConfirmable = response && response.diffs.length > 0;
  return (
    <>
      {(rejection?.errors.map(textOf) ?? [failure]).filter(Boolean).map((error) => (
        <p class="note failing" role="alert">
          {error}
        </p>
      ))}
      {response?.result.warnings.map((warning) => (
        <p class="warn">{textOf(warning)}</p>
      ))}
      {response && !isConfirmable && <p role="status">There is nothing to roll back.</p>}
      {isConfirmable ? (
        <form class="note rollback" onSubmit={confirm}>
          <p>This undoes the change above and all later ones{namespace && ` in the namespace ${namespace}`}:</p>
          <Diffs diffs={response.diffs} />
          <div class="controls">
            <label>
              Reason <input name="message" maxLength={200} />
            </label>
            <button type="submit" class="action danger" disabled={isPending}>
              Roll back
            </button>
            <button type="button" class="action" onClick={() => setResponse(undefined)}>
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
