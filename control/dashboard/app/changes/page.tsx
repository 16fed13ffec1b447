// The history of the configuration: each revision with its author, its diff, and the proxies that run it.
import { useState } from "preact/hooks";
import type { ConfigChange, ConfigChanges, ResourceDiff } from "../api.generated";
import { session, usePolled } from "../client";
import { dateAndTime, plural } from "../format";
import { Command } from "../parts/command";
import { LoadingState } from "../parts/loading_state";
import { Diffs } from "./diffs";
import { Rollback } from "./rollback";
import { Rollouts } from "./rollouts";

/** The resources that a closed change names. */
const NAMED_MAX = 2;
/** A diff never changes, so it is only requested again after an error. */
const DIFF_POLL_MS = 60_000;

export function ChangesPage() {
  const [before, setBefore] = useState(0);
  const { value, error } = usePolled<ConfigChanges>(`/v1/mesh/changes?before=${before}`);
  if (!value) return <LoadingState error={error} />;
  return (
    <div class="page">
      <header class="title">
        <h1>Changes</h1>
        {before > 0 && (
          <button type="button" class="action" onClick={() => setBefore(0)}>
            Back to the newest
          </button>
        )}
      </header>
      <Rollouts />
      {value.changes.length === 0 && (
        <div class="note">
          The history has no change. Each one that is applied appears here:
          <Command text="meshstore mesh apply -f FILE -m REASON" />
        </div>
      )}
      <ul class="changes">
        {value.changes.map((change) => (
          <Change key={change.revision} change={change} />
        ))}
      </ul>
      {value.more && (
        <button type="button" class="more" onClick={() => setBefore(value.changes.at(-1)!.revision)}>
          Older changes
        </button>
      )}
    </div>
  );
}

function Change({ change }: { change: ConfigChange }) {
  const [isOpen, setOpen] = useState(false);
  const hidden = change.resourcesCount - NAMED_MAX;
  const resources = change.resources.slice(0, NAMED_MAX).join(", ") + (hidden > 0 ? ` and ${hidden} more` : "");
  return (
    <li>
      <details onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>
          <b class="revision">{change.revision}</b>
          <span class="subject">
            <b>{change.source === "rollback" ? `Rollback: ${change.message}` : change.message || resources}</b>
            <span class="soft">
              {[change.author, dateAndTime(change.time), change.message && resources].filter(Boolean).join(" · ")}
            </span>
          </span>
          <Propagation change={change} />
        </summary>
        {isOpen && <Details change={change} />}
      </details>
    </li>
  );
}

function Propagation({ change: { synced, lagging, rejecting } }: { change: ConfigChange }) {
  if (rejecting > 0) return <span class="pill failing">rejected by {plural(rejecting, "proxy", "proxies")}</span>;
  if (lagging > 0) return <span class="pill degraded">{`live on ${synced} of ${synced + lagging} proxies`}</span>;
  if (synced === 0) return <span class="pill idle">no proxies</span>;
  return <span class="pill healthy">live on {plural(synced, "proxy", "proxies")}</span>;
}

function Details({ change }: { change: ConfigChange }) {
  const { value: diffs, error } = usePolled<ResourceDiff[]>(`/v1/mesh/changes/${change.revision}`, DIFF_POLL_MS);
  return (
    <div class="details">
      {change.unsynced.map((proxy) => (
        <p class="problem">{proxy}</p>
      ))}
      {error && <p class="note failing">{error.message}</p>}
      {diffs && <Diffs diffs={diffs} />}
      {session.value?.mayWrite && change.source !== "rollout" && (
        <Rollback to={change.revision - 1} namespace={change.namespace} />
      )}
    </div>
  );
}
