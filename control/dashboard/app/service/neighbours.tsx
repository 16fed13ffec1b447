import type { Neighbour, Service } from "../api.generated";
import { milliseconds } from "../format";
import { failures, HealthMark, Lock, traffic } from "../parts/health";
import { serviceLink } from "../route";

/** The inbound and outbound traffic of this service. */
export function Neighbours({ service }: { service: Service }) {
  return (
    <div class="pair">
      <Side title="Inbound" neighbours={service.callers} empty="No inbound traffic in the last minutes." />
      <Side title="Outbound" neighbours={service.callees} empty="No outbound traffic in the last minutes." />
    </div>
  );
}

function Side({ title, neighbours, empty }: { title: string; neighbours: Neighbour[]; empty: string }) {
  return (
    <section>
      <h2>{title}</h2>
      {neighbours.length === 0 && <p class="empty">{empty}</p>}
      <ul class="neighbours">
        {neighbours.map((neighbour) => (
          <NeighbourRow key={`${neighbour.namespace}/${neighbour.name}`} neighbour={neighbour} />
        ))}
      </ul>
    </section>
  );
}

function NeighbourRow({ neighbour }: { neighbour: Neighbour }) {
  const { name, namespace, stats } = neighbour;
  return (
    <li>
      <HealthMark health={neighbour.health} />
      <span class="name">
        {neighbour.isService ? <a href={serviceLink(namespace, name)}>{name}</a> : name}{" "}
        <span class="soft">{namespace}</span>
      </span>
      <Lock mutualTls={neighbour.mutualTls} />
      <span class="figures">
        {traffic(stats)}
        <span class={stats.errorPercent > 0 ? "bad" : "soft"}>{failures(stats) ?? "no errors"}</span>
        <span class="soft">{milliseconds(stats.p99Ms)}</span>
      </span>
    </li>
  );
}
