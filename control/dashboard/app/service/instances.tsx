import type { Instance, Service } from "../api.generated";
import { HealthPill } from "../components/health";
import { Heading } from "../components/range_picker";
import { statsColumns } from "../components/stats_columns";
import { type Column, Table } from "../components/table";
import { serviceLink } from "../route";

/** An endpoint that gets requests is as healthy as those are. */
export function InstanceHealth({ instance }: { instance: Instance }) {
  if (instance.state === "serving") return <HealthPill of={instance} />;
  return instance.state === "unhealthy" ? (
    <span class="pill failing">Unhealthy</span>
  ) : (
    <span class="pill idle">Disconnected</span>
  );
}

export function Instances({ service: { namespace, name, instances } }: { service: Service }) {
  const workload: Column<Instance> = {
    title: "Instance",
    cell: (one) => (
      <>
        <a href={serviceLink(namespace, name, { instance: one.workload })}>{one.workload}</a>{" "}
        <span class="soft">
          {one.version} <code>{one.address}</code>
        </span>{" "}
        <InstanceHealth instance={one} />
        {one.reason && <small class="why">{one.reason}</small>}
      </>
    ),
    order: (one) => one.workload,
  };
  return (
    <section>
      <Heading>Endpoints</Heading>
      <Table
        label="Endpoints"
        columns={[workload, ...statsColumns]}
        rows={instances}
        rowKey={(one) => one.workload + one.address}
        empty="This service has no endpoints. A workload appears here when its proxy has registered it."
      />
    </section>
  );
}
