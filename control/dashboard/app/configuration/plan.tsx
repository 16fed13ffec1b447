// What a change would do, and the form that confirms it.
import type { ComponentChildren } from "preact";
import { Diffs } from "../changes/diffs";
import { type Column, Table } from "../components/table";
import { plural } from "../format";
import type { AffectedCall, PlanResponse } from "../grpc.generated";

/** The time window whose calls are replayed: the default of `mesh plan`. */
export const REPLAYED_SECONDS = 3600;

const EFFECTS = {
  DENIED: ["failing", "denied"],
  FAILS: ["failing", "fails"],
  REROUTED: ["accent", "rerouted"],
  NOT_EVALUATED: ["degraded", "not evaluated"],
};

const columns: Column<AffectedCall>[] = [
  { title: "Effect", cell: ({ effect }) => <span class={`pill ${EFFECTS[effect][0]}`}>{EFFECTS[effect][1]}</span> },
  {
    title: "Call",
    cell: (one) => (
      <div class="wrapped">
        {one.from} → {one.to} <code>{one.request}</code>
        <small class="why">
          {one.reason} {one.resource && `(${one.resource})`}
        </small>
      </div>
    ),
  },
  {
    title: "Count",
    cell: (one) => one.count.toLocaleString("en"),
    order: (one) => one.count,
    isNumber: true,
    isMinor: true,
  },
];

const count = ({ calls }: PlanResponse, ...effects: AffectedCall["effect"][]) =>
  calls.filter((call) => effects.includes(call.effect)).length;
const broken = (plan: PlanResponse) => count(plan, "DENIED", "FAILS");

export function Plan({ plan, children }: { plan: PlanResponse; children: ComponentChildren }) {
  if (plan.diffs.length === 0) return <p class="note">This changes no resource.</p>;
  return (
    <section aria-label="Plan" class="plan">
      <h2>Plan</h2>
      <Verdict plan={plan} />
      {plan.calls.length > 0 && (
        <Table label="Affected calls" columns={columns} rows={plan.calls} rowKey={(_, at) => String(at)} empty="" />
      )}
      <div class="note stack">
        <Diffs diffs={plan.diffs} />
        <p class="soft">
          {plan.changedProxies.length} of {plural(plan.proxies, "proxy", "proxies")} would get new configuration.
        </p>
      </div>
      {children}
    </section>
  );
}

/** It is green only if calls were replayed, and all of them were evaluated. */
function Verdict({ plan }: { plan: PlanResponse }) {
  const unknown = count(plan, "NOT_EVALUATED");
  const rerouted = count(plan, "REROUTED");
  const isCertain = plan.replayed > 0 && unknown === 0 && plan.gaps.length === 0;
  const headline =
    broken(plan) > 0
      ? `This would break ${plural(broken(plan), "observed call")}.`
      : plan.replayed === 0
        ? "No calls were observed in the last hour, so the effect on calls is unknown."
        : `No ${isCertain ? "observed" : "evaluated"} call would break.`;
  return (
    <p class={`note ${broken(plan) > 0 ? "failing" : isCertain ? "healthy" : "degraded"}`} role="status">
      <b>{headline}</b>{" "}
      {plan.replayed > 0 &&
        `Of ${plural(plan.replayed, "distinct call")} in the last hour, ${rerouted} would be rerouted`}
      {plan.replayed > 0 && (unknown > 0 ? `, and ${unknown} could not be evaluated.` : ".")}
      {plan.gaps.map((gap) => (
        <span class="why">Incomplete: {gap}.</span>
      ))}
    </p>
  );
}

interface ConfirmProperties {
  plan: PlanResponse;
  verb: "Apply" | "Delete" | "Create it again";
  isPending?: boolean;
  onConfirm: (message: string) => void;
}

export function Confirm({ plan, verb, isPending, onConfirm }: ConfirmProperties) {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    onConfirm(String(new FormData(event.currentTarget as HTMLFormElement).get("message")));
  };
  const isHarmful = broken(plan) > 0;
  return (
    <form class="controls" onSubmit={submit}>
      <label class="grow">
        Reason <input type="text" name="message" maxLength={200} placeholder="for the history" />
      </label>
      <button type="submit" class={isHarmful || verb !== "Apply" ? "action danger" : "primary"} disabled={isPending}>
        {isHarmful ? `${verb} anyway` : verb}
      </button>
    </form>
  );
}
