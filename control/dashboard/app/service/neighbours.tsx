import type { Neighbour, Service } from "../api.generated";
import { milliseconds } from "../format";
import { failures, HealthMark, Lock, traffic } from "../parts/health";
import { serviceLink } from "../route";

/** The inbound and outbound traffic of this service. */
export function Neighbours({ service }: { service: Service }) {
  return (
    <div class="pair">
      <Side title="Inbound" parties={service.callers} empty="No inbound traffic in the last minutes." />
      <Side title="Outbound" parties={service.callees} empty="No outbound traffic in the last minutes." />
    </div>
  );
}

function Side({ title, parties, empty }: { title: string; parties: Neighbour[]; empty: string }) {
  return (
    <section>
      <h2>{title}</h2>
      {parties.length === 0 && <p class="empty">{empty}</p>}
      <ul class="parties">
        {parties.map((party) => (
          <Party key={`${party.namespace}/${party.name}`} party={party} />
        ))}
      </ul>
    </section>
  );
}

function Party({ party }: { party: Neighbour }) {
  const { name, namespace, numbers } = party;
  return (
    <li>
      <HealthMark health={party.health} />
      <span class="who">
        {party.isService ? <a href={serviceLink(namespace, name)}>{name}</a> : name}{" "}
        <span class="soft">{namespace}</span>
      </span>
      <Lock mutualTls={party.mutualTls} />
      <span class="figures">
        {traffic(numbers)}
        <span class={numbers.errorPercent > 0 ? "bad" : "soft"}>{failures(numbers) ?? "no errors"}</span>
        <span class="soft">{milliseconds(numbers.p99Ms)}</span>
      </span>
    </li>
  );
}
