// Everything about one service.
import type { Service } from "../api.generated";
import { usePolled } from "../client";
import { plural } from "../format";
import { HealthPill } from "../parts/health";
import { LoadingState } from "../parts/loading_state";
import { Charts } from "./charts";
import { Instances } from "./instances";
import { Neighbours } from "./neighbours";
import { Slos } from "./objectives";
import { Resources } from "./resources";
import { Splits } from "./splits";
import { Tap } from "./tap";

export function ServicePage({
  namespace,
  name,
  showsFailures,
}: {
  namespace: string;
  name: string;
  showsFailures: boolean;
}) {
  const path = `/v1/mesh/services/${encodeURIComponent(namespace)}/${encodeURIComponent(name)}?seconds=900`;
  const { value: service, error } = usePolled<Service>(path);
  if (error?.status === 404) return <Missing namespace={namespace} name={name} />;
  if (!service) return <LoadingState error={error} />;
  return (
    <div class="page">
      <header class="title">
        <h1>
          {service.name} <span class="soft">{service.namespace}</span>
        </h1>
        <HealthPill health={service.health} />
        {service.reason && <span>{service.reason}</span>}
        <p class="soft">
          {[
            service.host,
            ...service.ports.map((port) => `${port.number} ${port.protocol}`),
            plural(service.endpoints, "endpoint"),
          ].join(" · ")}
        </p>
      </header>
      <Charts series={service.series} />
      <Neighbours service={service} />
      {service.splits.length > 0 && <Splits splits={service.splits} />}
      <Tap service={`${service.namespace}/${service.name}`} startsWithFailures={showsFailures} />
      <Instances instances={service.instances} />
      <Resources resources={service.resources} />
      {service.objectives.length > 0 && <Slos objectives={service.objectives} />}
    </div>
  );
}

function Missing({ namespace, name }: { namespace: string; name: string }) {
  return (
    <div class="page">
      <h1>There is no service {name}</h1>
      <p>
        The namespace {namespace} has none of this name. <a href="#/services">All services</a>
      </p>
    </div>
  );
}
