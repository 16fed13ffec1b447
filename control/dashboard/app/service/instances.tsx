import type { Instance } from "../api.generated";
import { milliseconds, percent, rate } from "../format";
import { type Column, Table } from "../parts/table";

const states = {
  serving: { tone: "healthy", text: "Serving" },
  unhealthy: { tone: "failing", text: "Unhealthy" },
  disconnected: { tone: "idle", text: "Disconnected" },
};

const columns: Column<Instance>[] = [
  { title: "Workload", cell: (one) => one.workload, order: (one) => one.workload },
  { title: "Version", cell: (one) => one.version, order: (one) => one.version, isMinor: true },
  { title: "Address", cell: (one) => <code>{one.address}</code>, isMinor: true },
  {
    title: "State",
    cell: ({ state, reason }) => (
      <>
        <span class={`pill ${states[state].tone}`}>{states[state].text}</span> {reason}
      </>
    ),
    order: (one) => one.state,
  },
  {
    title: "Requests",
    cell: (one) => rate(one.stats.requestsPerSecond),
    order: (one) => one.stats.requestsPerSecond,
    isNumber: true,
  },
  {
    title: "Error rate",
    cell: (one) => percent(one.stats.errorPercent),
    order: (one) => one.stats.errorPercent,
    isNumber: true,
  },
  {
    title: "p99",
    cell: (one) => milliseconds(one.stats.p99Ms),
    order: (one) => one.stats.p99Ms ?? 0,
    isNumber: true,
    isMinor: true,
  },
];

export function Instances({ instances }: { instances: Instance[] }) {
  const empty = "This service has no endpoints. A workload appears here when its proxy has registered it.";
  return (
    <section>
      <h2>Endpoints</h2>
      <Table
        label="Endpoints"
        columns={columns}
        rows={instances}
        rowKey={(one) => one.workload + one.address}
        empty={empty}
      />
    </section>
  );
}
