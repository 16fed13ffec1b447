import type { Split } from "../api.generated";
import { percent } from "../format";

/** For each route: the configured weights, beside the observed shares. */
export function Splits({ splits }: { splits: Split[] }) {
  return (
    <section>
      <h2>Traffic split</h2>
      <p class="soft legend">
        <span>
          <i class="swatch configured" />
          configured
        </span>
        <span>
          <i class="swatch seen" />
          observed
        </span>
      </p>
      {splits.map((split) => (
        <SplitView key={`${split.kind} ${split.namespace}/${split.resource} ${split.match}`} split={split} />
      ))}
    </section>
  );
}

function SplitView({ split }: { split: Split }) {
  const hasNoRequests = split.destinations.every((one) => one.observedPercent === null);
  const lost = lostPercent(split);
  return (
    <div class="split">
      <h3>
        {split.match}{" "}
        <span class="soft">
          {split.kind} {split.namespace}/{split.resource}
          {hasNoRequests && " · no such requests yet"}
        </span>
      </h3>
      <ul>
        {split.destinations.map(({ name, configuredPercent, observedPercent }) => (
          <li key={name}>
            <span>{name}</span>
            <span class="bars" aria-hidden="true">
              <i class="configured" style={{ width: `${configuredPercent}%` }} />
              <i class="seen" style={{ width: `${observedPercent ?? 0}%` }} />
            </span>
            <span class="shares">
              <span class="configured">
                {percent(configuredPercent)}
                <span class="hidden"> configured, </span>
              </span>
              <b>
                {observedPercent === null ? "–" : percent(observedPercent)}
                <span class="hidden"> observed</span>
              </b>
            </span>
          </li>
        ))}
      </ul>
      {lost > 0 && (
        <p class="lost">
          <b>{percent(lost)}</b> of the requests reached none of these, for example because fault injection aborted
          them.
        </p>
      )}
    </div>
  );
}

/** The share of the requests that reached no destination; 0 if that is not known. */
function lostPercent({ destinations }: Split): number {
  const seen = destinations.map((one) => one.observedPercent);
  if (seen.includes(null)) return 0;
  const lost = 100 - seen.reduce<number>((sum, one) => sum + one!, 0);
  // A smaller remainder is a rounding error.
  return lost >= 0.5 ? lost : 0;
}
