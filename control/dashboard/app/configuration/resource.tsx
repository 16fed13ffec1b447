// One resource: its status, its YAML, its references and its history. From here it is edited or deleted.
import { useState } from "preact/hooks";
import { ACTIONS, RevisionDiffs } from "../changes/diffs";
import { session } from "../client";
import { CodeBlock } from "../components/code_block";
import { LoadingState } from "../components/loading_state";
import { type Column, Table } from "../components/table";
import { dateAndTime } from "../format";
import { nameOf, titleOf, useRead } from "../grpc";
import type { Condition, DescribeResponse, HistoryEntry, Resource } from "../grpc.generated";
import { link, parameters, type ResourceId, resourceLink, serviceLink } from "../route";
import { Delete } from "./delete";
import { Diagnostics } from "./diagnostics";
import { Edit } from "./edit";
import { StatusPill } from "./page";
import { isFault } from "./status";

const POLL_MS = 5000;
const HISTORY_MAX = 20;

export function ResourcePage({ id }: { id: ResourceId }) {
  // A new key reads the resource at once when the user returns from the editor.
  const action = session.value?.mayWrite ? parameters.value.get("action") : null;
  return <Described key={action} id={id} action={action} />;
}

function Described({ id, action }: { id: ResourceId; action: string | null }) {
  const { value, error } = useRead("meshstore.mesh.v1.Mesh/Describe", nameOf(id), POLL_MS);
  const isDeleted = error?.status === 404;
  // An open editor keeps its text if another user deletes the resource.
  if (isDeleted && !(value && action)) return <Missing id={id} />;
  if (!value) return <LoadingState error={error} />;
  const { status, yaml } = value;
  const isInKubernetes = status.owner === "controller/kubernetes";
  const common = { namespace: id.namespace, cancelLink: resourceLink(id), isInKubernetes };
  return (
    <div class="page">
      <header class="title">
        <h1>
          {id.name} <span class="soft">{id.namespace}</span>
        </h1>
        {isDeleted ? <span class="pill idle">deleted</span> : <StatusPill status={status} />}
        {session.value?.mayWrite && !action && (
          <span class="links last">
            <a class="action" href={resourceLink(id, { action: "edit" })}>
              Edit …
            </a>
            <a class="action" href={resourceLink(id, { action: "delete" })}>
              Delete …
            </a>
          </span>
        )}
        <p class="soft">
          <a href={link("#/configuration", { kind: id.kind })}>{id.kind}</a>
          {` · revision ${status.resource.modRevision} · owner: ${status.owner.replace("controller/", "")}`}
          {id.kind === "Service" && " · "}
          {id.kind === "Service" && <a href={serviceLink(id.namespace, id.name)}>its traffic and policies</a>}
        </p>
      </header>
      {action === "edit" ? (
        <Edit {...common} draftKey={`${id.group} ${titleOf(id)}`} original={yaml} stored={status.resource} />
      ) : action === "delete" ? (
        <Delete {...common} yaml={yaml} />
      ) : (
        <Details id={id} described={value} />
      )}
    </div>
  );
}

const conditionColumns: Column<Condition>[] = [
  {
    title: "Condition",
    cell: (one) => (
      <>
        {one.type} {one.scope && <span class="soft">{one.scope}</span>}
        {one.status !== "True" && <small class="why">{one.message}</small>}
      </>
    ),
  },
  { title: "Status", cell: (one) => <span class={`pill ${isFault(one) ? "failing" : "idle"}`}>{one.status}</span> },
  { title: "Reason", cell: (one) => one.reason, isMinor: true },
];

function Details({ id, described }: { id: ResourceId; described: DescribeResponse }) {
  const { status, yaml, references, referrers, moreReferrers } = described;
  return (
    <>
      <Diagnostics warnings={status.warnings} />
      <div class="pair">
        <section>
          <h2>YAML</h2>
          <CodeBlock text={yaml} />
        </section>
        <div class="stack">
          <section>
            <h2>Conditions</h2>
            <Table
              label="Conditions"
              columns={conditionColumns}
              rows={status.conditions}
              rowKey={(_, at) => String(at)}
              empty="None."
            />
          </section>
          <Related title="Refers to" resources={references} />
          <Related title="Referred to by" resources={referrers} hasMore={moreReferrers} />
        </div>
      </div>
      <History id={id} />
    </>
  );
}

const relatedColumns: Column<Resource>[] = [
  {
    title: "Name",
    cell: (one) => (
      <>
        <a href={resourceLink(one)}>{one.name}</a> <span class="soft">{one.namespace}</span>
      </>
    ),
  },
  { title: "Kind", cell: (one) => one.kind },
];

function Related({ title, resources, hasMore }: { title: string; resources: Resource[]; hasMore?: boolean }) {
  return (
    <section>
      <h2>
        {title} {hasMore && <small class="soft">the first {resources.length}</small>}
      </h2>
      <Table
        label={title}
        columns={relatedColumns}
        rows={resources}
        rowKey={(one) => resourceLink(one)}
        empty="None by name."
      />
    </section>
  );
}

function History({ id }: { id: ResourceId }) {
  const request = { filter: nameOf(id), limit: HISTORY_MAX };
  const { value, error } = useRead("meshstore.mesh.v1.Mesh/History", request, POLL_MS);
  return (
    <section>
      <h2>History {value?.more && <small class="soft">the last {HISTORY_MAX} changes</small>}</h2>
      {error && <p class="note failing">{error.message}</p>}
      {value?.entries.length === 0 && <p class="empty">The history has no change of this resource.</p>}
      <ul class="changes">
        {value?.entries.map((entry) => (
          <Entry key={entry.revision} id={id} entry={entry} />
        ))}
      </ul>
    </section>
  );
}

function Entry({ id, entry: { revision, time, author, message, changes } }: { id: ResourceId; entry: HistoryEntry }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <li>
      <details onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>
          <b class="revision">{revision}</b>
          <span class="subject">
            <b>{message || ACTIONS[changes[0]?.action ?? "UPDATED"]}</b>
            <span class="soft">
              {author} · {dateAndTime(time / 1e6)}
            </span>
          </span>
        </summary>
        {isOpen && (
          <div class="details">
            <RevisionDiffs from={revision - 1} to={revision} filter={nameOf(id)} />
            <a href={link("#/changes", { revision })}>The whole change</a>
          </div>
        )}
      </details>
    </li>
  );
}

/** A deleted resource still has its history. */
function Missing({ id }: { id: ResourceId }) {
  return (
    <div class="page">
      <h1>There is no {titleOf(id)}</h1>
      <a href={link("#/configuration")}>All resources</a>
      <History id={id} />
    </div>
  );
}
