// All resources of the configuration, with their conditions and warnings.
import { useMemo } from "preact/hooks";
import { session } from "../client";
import { LoadingState } from "../components/loading_state";
import { type Column, Table } from "../components/table";
import { plural } from "../format";
import { titleOf, useRead } from "../grpc";
import type { ResourceStatus } from "../grpc.generated";
import { link, parameters, resourceLink, setParameters } from "../route";
import { Edit } from "./edit";
import { firstMessage, summaryOf, verdictOf } from "./status";

/** The member checks each resource for a response, so this page polls less often than others. */
const POLL_MS = 15_000;
const URGENCY = ["failing", "degraded", "healthy"];
const TEMPLATE = `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name:
  namespace: default
spec:
`;

const columns: Column<ResourceStatus>[] = [
  {
    title: "Name",
    cell: (one) => (
      <>
        <a href={resourceLink(one.resource)}>{one.resource.name}</a>
        <small class="why only-narrow">
          {one.resource.kind} {one.resource.namespace}
        </small>
        {firstMessage(one) && <small class="why">{firstMessage(one)}</small>}
      </>
    ),
    order: (one) => one.resource.name,
  },
  { title: "Kind", cell: (one) => one.resource.kind, order: (one) => one.resource.kind, isMinor: true },
  { title: "Namespace", cell: (one) => one.resource.namespace, order: (one) => one.resource.namespace, isMinor: true },
  { title: "Status", cell: (one) => <StatusPill status={one} />, order: (one) => URGENCY.indexOf(verdictOf(one)) },
  { title: "Owner", cell: (one) => one.owner.replace("controller/", ""), isMinor: true },
  {
    title: "Revision",
    cell: (one) => one.resource.modRevision,
    order: (one) => one.resource.modRevision,
    isNumber: true,
    isMinor: true,
  },
];
const STATUS_COLUMN = 3;

export function StatusPill({ status }: { status: ResourceStatus }) {
  return <span class={`pill ${verdictOf(status)}`}>{summaryOf(status)}</span>;
}

export function ConfigurationPage() {
  if (parameters.value.get("action") !== "create" || !session.value?.mayWrite) return <Resources />;
  return (
    <div class="page">
      <h1>New resources</h1>
      <Edit draftKey="new" original={TEMPLATE} namespace="default" cancelLink={link("#/configuration")} />
    </div>
  );
}

function Resources() {
  const { value, error } = useRead("meshstore.mesh.v1.Mesh/ListStatuses", {}, POLL_MS);
  const [namespace, kind, text, only] = ["namespace", "kind", "name", "only"].map((name) => parameters.value.get(name));
  const all = value?.statuses ?? [];
  const inNamespace = useMemo(
    () => all.filter((one) => !namespace || one.resource.namespace === namespace),
    [value, namespace],
  );
  const matching = useMemo(
    () =>
      inNamespace.filter(
        ({ resource }) => (!kind || resource.kind === kind) && resource.name.includes(text?.trim() ?? ""),
      ),
    [inNamespace, kind, text],
  );
  const withProblems = useMemo(() => matching.filter((one) => verdictOf(one) !== "healthy"), [matching]);
  if (!value) return <LoadingState error={error} />;
  return (
    <div class="page">
      <header class="title">
        <h1>Configuration</h1>
        <span class="soft">
          {plural(all.length, "resource")} at revision {value.revision}
        </span>
        {session.value?.mayWrite && (
          <a class="action last" href={link("#/configuration", { action: "create" })}>
            Create …
          </a>
        )}
      </header>
      <section aria-label="Resources">
        <div class="controls filters">
          <input
            type="search"
            placeholder="Filter by name"
            aria-label="Filter by name"
            value={text ?? ""}
            onInput={(event) => setParameters({ name: event.currentTarget.value }, { replaces: true })}
          />
          <Choice label="Namespace" parameter="namespace" values={all.map((one) => one.resource.namespace)} />
          <Choice label="Kind" parameter="kind" values={inNamespace.map((one) => one.resource.kind)} />
          <button
            type="button"
            class="chip"
            aria-pressed={only !== null}
            onClick={() => setParameters({ only: only ? null : "problems" })}
          >
            With errors or warnings: {withProblems.length.toLocaleString("en")}
          </button>
        </div>
        <Table
          label="Resources"
          columns={columns}
          rows={only ? withProblems : matching}
          rowKey={({ resource }) => `${resource.group} ${titleOf(resource)}`}
          sortedBy={{ by: STATUS_COLUMN, isDescending: false }}
          empty={all.length > 0 ? "No resource matches." : "There is no resource yet."}
        />
      </section>
    </div>
  );
}

/** Sets a parameter of the URL to one of `values`. Each option says how often its value occurs. */
function Choice({ label, parameter, values }: { label: string; parameter: string; values: string[] }) {
  const chosen = parameters.value.get(parameter) ?? "";
  const counts = new Map(chosen ? [[chosen, 0]] : []);
  for (const value of values) if (value) counts.set(value, (counts.get(value) ?? 0) + 1);
  return (
    <label>
      {label}
      <select value={chosen} onChange={(event) => setParameters({ [parameter]: event.currentTarget.value })}>
        <option value="">All</option>
        {[...counts.keys()].sort().map((value) => (
          <option key={value} value={value}>
            {value} ({counts.get(value)})
          </option>
        ))}
      </select>
    </label>
  );
}
