// The rollouts: each with its steps, and the two versions side by side.
import type { Rollout, RolloutVersion } from "../api.generated";
import { usePolled } from "../client";
import { plural } from "../format";

const HEALTH: Record<string, string> = {
  Progressing: "healthy",
  Paused: "degraded",
  Promoted: "healthy",
  RolledBack: "failing",
};

export function Rollouts() {
  const { value: rollouts } = usePolled<Rollout[]>("/v1/mesh/rollouts");
  if (!rollouts?.length) return null;
  return (
    <ul class="rollouts" aria-label="Rollouts">
      {rollouts.map((rollout) => (
        <li key={`${rollout.namespace}/${rollout.name}`}>
          <header>
            <b>{`Rollout ${rollout.namespace}/${rollout.name}`}</b>
            <span class={`pill ${HEALTH[rollout.phase] ?? "idle"}`}>{rollout.phase}</span>
          </header>
          <ol class="steps">
            {[...rollout.steps, 100].map((weight) => (
              <li class={weight <= rollout.weight ? "reached" : ""}>{weight} %</li>
            ))}
          </ol>
          <p>{rollout.message}</p>
          <Version version={rollout.stable} weight={100 - rollout.weight} />
          <Version version={rollout.canary} weight={rollout.weight} />
        </li>
      ))}
    </ul>
  );
}

function Version({ version, weight }: { version: RolloutVersion; weight: number }) {
  const facts = [
    `${weight} % of the traffic`,
    plural(version.readyEndpoints, "ready endpoint", "ready endpoints"),
    version.requests > 0 && plural(version.requests, "request", "requests"),
    version.errorPercent !== null && `${version.errorPercent.toFixed(1)} % errors`,
    version.meanMs !== null && `mean ${version.meanMs.toFixed(1)} ms`,
  ];
  return (
    <p class="soft">
      <b>{version.version}</b> {facts.filter(Boolean).join(" · ")}
    </p>
  );
}
