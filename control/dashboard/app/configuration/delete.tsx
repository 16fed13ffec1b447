// Deletes a resource, after showing the plan of that.
import { useEffect, useState } from "preact/hooks";
import { useCall } from "../grpc";
import type { PlanResponse } from "../grpc.generated";
import { Diagnostics } from "./diagnostics";
import { Confirm, Plan, REPLAYED_SECONDS } from "./plan";

interface Properties {
  yaml: string;
  namespace: string;
  isInKubernetes: boolean;
  /** The resource's page. It shows the deletion in its history. */
  cancelLink: string;
}

export function Delete({ yaml, namespace, isInKubernetes, cancelLink }: Properties) {
  const [plan, setPlan] = useState<PlanResponse>();
  const planning = useCall("meshstore.mesh.v1.Explain/Plan", setPlan);
  const deleting = useCall("meshstore.mesh.v1.Mesh/Delete", () => location.replace(cancelLink));
  const request = { sources: [{ name: "resource", text: yaml }], defaultNamespace: namespace };
  const makePlan = () => {
    setPlan(undefined);
    deleting.reset();
    void planning.call({ ...request, delete: true, seconds: REPLAYED_SECONDS });
  };
  useEffect(makePlan, []);
  const { failure, rejection } = deleting.failure ? deleting : planning;
  return (
    <>
      {planning.isPending && <p role="status">Replaying the observed calls …</p>}
      {failure && !rejection && (
        <p class="note failing" role="alert">
          {failure}
        </p>
      )}
      <Diagnostics errors={rejection?.errors} warnings={plan?.result.warnings} />
      {plan && !failure && (
        <Plan plan={plan}>
          {isInKubernetes ? (
            <p>Kubernetes owns this resource. Delete it with kubectl.</p>
          ) : (
            <Confirm
              plan={plan}
              verb="Delete"
              isPending={deleting.isPending}
              onConfirm={(message) => deleting.call({ ...request, message, planned: plan.result.changes })}
            />
          )}
        </Plan>
      )}
      <div class="controls">
        {failure && (
          <button type="button" class="action" onClick={makePlan}>
            Plan again
          </button>
        )}
        <a href={cancelLink}>Cancel</a>
      </div>
    </>
  );
}
