import type { Objective } from "../api.generated";
import { Heading } from "../components/range_picker";
import { duration, percent } from "../format";
import { serviceLink } from "../route";

const states: Record<Objective["state"], { tone: string; text: string }> = {
  ok: { tone: "healthy", text: "Within budget" },
  "slow burn": { tone: "degraded", text: "Slow burn" },
  "fast burn": { tone: "failing", text: "Fast burn" },
  "no traffic": { tone: "idle", text: "No requests" },
};

const EXHAUSTED = { tone: "failing", text: "Budget exhausted" };

/** SLOs with their remaining error budgets. `withService`: names the service, on pages of more than one. */
export function Slos({ objectives, withService = false }: { objectives: Objective[]; withService?: boolean }) {
  return (
    <section>
      <Heading time="each over its own window, until now">SLOs</Heading>
      <ul class="objectives">
        {objectives.map((one) => (
          <SloView key={`${one.namespace}/${one.name}`} objective={one} withService={withService} />
        ))}
      </ul>
    </section>
  );
}

function SloView({ objective, withService }: { objective: Objective; withService: boolean }) {
  const isBudgetExhausted = objective.budgetRemainingPercent < 0;
  // The state is of the current burn rate, which is low again after an incident.
  const { tone, text } = isBudgetExhausted && objective.state !== "fast burn" ? EXHAUSTED : states[objective.state];
  const left = isBudgetExhausted ? 100 : Math.min(100, objective.budgetRemainingPercent);
  return (
    <li class={tone}>
      <h3>{objective.description}</h3>
      <p class="soft">
        {withService && <ServiceName host={objective.service} />} {objective.name}
      </p>
      <div class={isBudgetExhausted ? "budget overspent" : "budget"} aria-hidden="true">
        <i style={{ width: `${left}%` }} />
      </div>
      <p>
        <b>{text}.</b> {budget(objective.budgetRemainingPercent)}
        {objective.observedPercent !== null && ` Measured: ${percent(objective.observedPercent)}.`}
      </p>
      <p class="soft" title="At a burn rate of 1, the error budget lasts exactly for the SLO's window">
        Burn rate:{" "}
        {objective.burnRates
          .map(({ windowSeconds, rate }) => `${rate.toFixed(1)} in ${duration(windowSeconds)}`)
          .join(", ")}
      </p>
    </li>
  );
}

function ServiceName({ host }: { host: string }) {
  const [name, namespace, kind] = host.split(".");
  if (!name || !namespace || kind !== "svc") return <>{host}</>;
  return <a href={serviceLink(namespace, name)}>{name}</a>;
}

function budget(left: number): string {
  if (left < 0) return `The error budget is exceeded by ${percent(-left)}.`;
  return `${percent(left)} of the error budget is left.`;
}
