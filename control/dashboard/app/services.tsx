// All services in a table.
import { useMemo, useState } from "preact/hooks";
import type { Health, ServiceSummary, Services } from "./api.generated";
import { usePolled } from "./client";
import { milliseconds, percent, plural, rate } from "./format";
import { HealthMark } from "./parts/health";
import { LoadingState } from "./parts/loading_state";
import { type Column, Table } from "./parts/table";
import { serviceLink } from "./route";

/** What needs attention comes first. */
const urgency: Health[] = ["down", "failing", "degraded", "healthy", "idle"];

const columns: Column<ServiceSummary>[] = [
  {
    title: "Service",
    cell: (one) => (
      <>
        <HealthMark health={one.health} /> <a href={serviceLink(one.namespace, one.name)}>{one.name}</a>{" "}
        <small class="soft">{one.reason}</small>
      </>
    ),
    order: (one) => one.name,
  },
  { title: "Namespace", cell: (one) => one.namespace, order: (one) => one.namespace, isMinor: true },
  { title: "Health", cell: (one) => one.health, order: (one) => urgency.indexOf(one.health), isMinor: true },
  {
    title: "Requests",
    cell: (one) => rate(one.stats.requestsPerSecond),
    order: (one) => one.stats.requestsPerSecond,
    isNumber: true,
  },
  {
    title: "Error rate",
    cell: ({ stats }) => <span class={stats.errorPercent > 0 ? "bad" : "soft"}>{percent(stats.errorPercent)}</span>,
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
  { title: "Endpoints", cell: (one) => one.endpoints, order: (one) => one.endpoints, isNumber: true, isMinor: true },
];
const HEALTH_COLUMN = 2;

export function ServicesPage() {
  const { value, error } = usePolled<Services>("/v1/mesh/services?seconds=60", 3000);
  const [filter, setFilter] = useState("");
  const rows = useMemo(
    () => (value?.services ?? []).filter((one) => `${one.namespace}/${one.name}`.includes(filter.trim())),
    [value, filter],
  );
  if (!value) return <LoadingState error={error} />;
  const empty = filter
    ? `No service matches “${filter}”.`
    : "There is no service yet. “meshstore mesh apply -f FILE” adds some.";
  return (
    <div class="page">
      <header class="title">
        <h1>Services</h1>
        <input
          type="search"
          placeholder="Filter by name or namespace"
          aria-label="Filter by name or namespace"
          value={filter}
          onInput={(event) => setFilter(event.currentTarget.value)}
        />
        <span class="soft">{plural(rows.length, "service")}</span>
      </header>
      <Table
        label="Services"
        columns={columns}
        rows={rows}
        rowKey={(one) => `${one.namespace}/${one.name}`}
        sortedBy={{ by: HEALTH_COLUMN, isDescending: false }}
        empty={empty}
      />
    </div>
  );
}
