// The top of the first page: the cause of each incident, then the affected services.
import type { Graph, Incident, IncidentNode, MeshStatus } from "../api.generated";
import { memberFailure, unreachableSince, usePolled } from "../client";
import { HealthMark, isUnhealthy, type Status, tone } from "../components/health";
import { plural, timeWithSeconds } from "../format";
import { link, recordedLink, serviceLink } from "../route";
import { describeHealth } from "../time_range";
import { hasPage } from "./panel";
import { meshProblems } from "./problems";

/** More incidents would push the service graph off the screen. */
const OPEN_MAX = 3;
const AFFECTED_MAX = 8;
/** The status lists each proxy. */
const STATUS_POLL_MS = 10_000;

/** `isStale`: the last request for the graph has failed. */
export function Incidents({ graph, isStale }: { graph: Graph; isStale: boolean }) {
  const { value: status, error } = usePolled<MeshStatus>("/v1/mesh/status", STATUS_POLL_MS);
  const problems = meshProblems(graph, status);
  const slow = new Set(graph.nodes.filter((node) => node.slow).map((node) => node.id));
  const statusOf = ({ id, health }: IncidentNode) => ({ health, slow: slow.has(id) });
  const views = graph.incidents.map((incident, at) => (
    <IncidentView key={incident.cause.id} incident={incident} isFirst={at === 0} statusOf={statusOf} />
  ));
  const isCurrent = !isStale && !error && unreachableSince.value === null && memberFailure.value === null;
  return (
    <section class="incidents" aria-label="Incidents">
      {views.slice(0, OPEN_MAX)}
      {views.length > OPEN_MAX && (
        <details>
          <summary>{plural(views.length - OPEN_MAX, "more incident")}</summary>
          {views.slice(OPEN_MAX)}
        </details>
      )}
      {views.length === 0 && (
        <NoIncident graph={graph} isMeshHealthy={isCurrent && !!status && problems.length === 0} />
      )}
      {problems.length > 0 && (
        <p class="verdict">
          <HealthMark of={{ health: "degraded" }} />
          <span>
            <a href={link("#/mesh")}>The mesh now</a>: {problems.join(" · ")}
          </span>
        </p>
      )}
    </section>
  );
}

/** `isMeshHealthy`: the mesh itself is known to have no problem. */
function NoIncident({ graph, isMeshHealthy }: { graph: Graph; isMeshHealthy: boolean }) {
  if (graph.edges.length === 0) return null;
  const unhealthy = [...graph.nodes, ...graph.edges].filter(isUnhealthy);
  const isHealthy = isMeshHealthy && unhealthy.length === 0;
  return (
    <p class="verdict">
      {isHealthy && <HealthMark of={{ health: "healthy" }} />}
      {unhealthy.length > 0 && <HealthMark of={{ health: "degraded" }} />}
      <span>
        {unhealthy.length > 0 ? (
          <a href={link("#/", { show: "failing,slow" })}>Some calls or versions are unhealthy</a>
        ) : isHealthy ? (
          "No service has a problem"
        ) : (
          "No incident in the traffic that was reported"
        )}{" "}
        <small class="soft">{describeHealth()}</small>
      </span>
    </p>
  );
}

interface IncidentProperties {
  incident: Incident;
  isFirst: boolean;
  statusOf: (node: IncidentNode) => Status;
}

function IncidentView({ incident, isFirst, statusOf }: IncidentProperties) {
  const { summary, cause, affected, since, revision } = incident;
  const status = statusOf(cause);
  const isSlow = tone(status) === "slow";
  const Summary = isFirst ? "h2" : "p";
  return (
    <div class={`incident ${tone(status)} ${isFirst ? "first" : ""}`}>
      <HealthMark of={status} />
      <Summary>{summary}</Summary>
      {isFirst && affected.length > 0 && (
        <ul class="affected" aria-label="Affected services">
          {affected.slice(0, AFFECTED_MAX).map((node) => (
            <li key={node.id} title={node.reason ?? undefined}>
              {isUnhealthy(node) && <HealthMark of={statusOf(node)} />}
              {hasPage(node) ? <a href={serviceLink(node.namespace, node.name)}>{node.name}</a> : node.name}
            </li>
          ))}
          {affected.length > AFFECTED_MAX && <li>and {affected.length - AFFECTED_MAX} more</li>}
        </ul>
      )}
      <p class="links">
        {hasPage(cause) && (
          <>
            <a href={recordedLink(cause.namespace, cause.name, isSlow ? "slowest" : "failed")}>See why</a>
            <a href={serviceLink(cause.namespace, cause.name)}>Open {cause.name}</a>
          </>
        )}
        <a href={link("#/", { focus: cause.id, expand: cause.namespace })}>Its paths</a>
        {revision !== null && <a href={link("#/changes", { revision })}>Revision {revision}</a>}
        {isFirst && (
          <span class="soft">
            {since !== null && `since ${timeWithSeconds(since)} · `}health: {describeHealth()}
          </span>
        )}
      </p>
    </div>
  );
}
