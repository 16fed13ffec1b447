// Edits resources as YAML. Only a text whose plan the user has seen can be applied.
import { useEffect, useRef, useState } from "preact/hooks";
import { RevisionDiffs } from "../changes/diffs";
import { nameOf, titleOf, useCall } from "../grpc";
import type { ApplyResponse, PlanResponse, Resource } from "../grpc.generated";
import { link, resourceLink } from "../route";
import { Diagnostics } from "./diagnostics";
import { draftOf, dropDraft, saveDraft } from "./drafts";
import type { Editor } from "./editor";
import { Confirm, Plan, REPLAYED_SECONDS } from "./plan";

const RESOURCE_VERSION = /(\bresourceVersion: *)["']?(\d+)["']?/;

interface Properties {
  /** Identifies the draft. */
  draftKey: string;
  /** The text at the start. A later change of it does not replace the user's text. */
  original: string;
  /** The newest version of the resource that the page has read. */
  stored?: Resource;
  /** The namespace of resources without one. */
  namespace: string;
  isInKubernetes?: boolean;
  cancelLink: string;
}

export function Edit({ draftKey, original, stored, namespace, isInKubernetes, cancelLink }: Properties) {
  const [text, setText] = useState(draftOf(draftKey) ?? original);
  /** The text of the last request. Its plan and its errors are shown only while the text is still the same. */
  const [sent, setSent] = useState<string>();
  const [lastPlan, setPlan] = useState<PlanResponse>();
  const planning = useCall("meshstore.mesh.v1.Explain/Plan", setPlan);
  const applying = useCall("meshstore.mesh.v1.Mesh/Apply", (response) => {
    dropDraft(draftKey);
    location.replace(linkToResult(response));
  });
  const { host, editor, loadFailure } = useEditor(text, (next) => {
    setText(next);
    saveDraft(draftKey, next);
  });
  const isCurrent = sent === text;
  const last = applying.failure ? applying : planning;
  const rejection = isCurrent ? last.rejection : undefined;
  const plan = isCurrent && !rejection ? lastPlan : undefined;
  const errors = rejection?.errors;
  const warnings = rejection?.warnings ?? plan?.result.warnings;
  useEffect(() => {
    // The marks stay while the user fixes them, until the next plan.
    if (isCurrent) editor?.mark(errors ?? [], warnings ?? []);
  }, [editor, errors, warnings]);

  const request = { sources: [{ name: "editor", text }], defaultNamespace: namespace };
  const makePlan = () => {
    setSent(text);
    setPlan(undefined);
    applying.reset();
    void planning.call({ ...request, seconds: REPLAYED_SECONDS });
  };
  // The server ignores the `resourceVersion` of a resource that does not exist.
  const wasDeleted =
    stored && plan?.result.changes.some((one) => one.action === "CREATED" && titleOf(one.resource) === titleOf(stored));
  const failure = loadFailure ?? (last.rejection ? undefined : last.failure);
  return (
    <>
      <section aria-label="Editor">
        {isInKubernetes && (
          <p class="note">Kubernetes owns this resource. Plan your change here, and apply it with kubectl.</p>
        )}
        {text.includes("(redacted)") && (
          <p class="note degraded">
            Type each value that says (redacted) again. The stored values are never shown or merged.
          </p>
        )}
        {stored && <Conflict text={text} stored={stored} onContinue={(next) => editor?.replace(next)} />}
        <div class="editor" ref={host} />
        <div class="controls">
          <button type="button" class="primary" disabled={!editor || planning.isPending} onClick={makePlan}>
            Plan
          </button>
          <CopyButton text={text} />
          <a href={cancelLink} onClick={() => dropDraft(draftKey)}>
            Discard
          </a>
          <span class="soft" role="status">
            {planning.isPending && "Replaying the observed calls …"}
          </span>
        </div>
        <div role="alert" class="stack">
          {failure && <p class="note failing">{failure}</p>}
          <Diagnostics errors={errors} warnings={warnings} onLine={(line) => editor?.goTo(line)} />
          {rejection && rejection.omittedErrors > 0 && <p>{rejection.omittedErrors} more errors are not shown.</p>}
        </div>
      </section>
      {plan && (
        <Plan plan={plan}>
          {wasDeleted && (
            <p class="note failing" role="alert">
              <b>This resource was deleted while you were editing it.</b> The page Changes says by whom, and why.
            </p>
          )}
          {!isInKubernetes && (
            <Confirm
              plan={plan}
              verb={wasDeleted ? "Create it again" : "Apply"}
              isPending={applying.isPending}
              onConfirm={(message) => applying.call({ ...request, message, planned: plan.result.changes })}
            />
          )}
        </Plan>
      )}
    </>
  );
}

/** The page of the only resource, or else the change in the history. */
function linkToResult({ revision, changes: [first, second] }: ApplyResponse): string {
  return first && !second ? resourceLink(first.resource) : link("#/changes", { revision });
}

/** Loads the editor, which is larger than all pages together, and mounts it with `initial` as its text. */
function useEditor(initial: string, onChange: (text: string) => void) {
  const host = useRef<HTMLDivElement>(null);
  const [editor, setEditor] = useState<Editor>();
  const [loadFailure, setLoadFailure] = useState<string>();
  useEffect(() => {
    const loading: Promise<typeof import("./editor")> = import(new URL("editor.js", document.baseURI).href);
    const mounted = loading.then(({ mount }) => (host.current ? mount(host.current, initial, onChange) : undefined));
    mounted.then(setEditor, () => setLoadFailure("The editor could not be loaded. Reload the page."));
    return () => void mounted.then((one) => one?.destroy(), console.warn);
  }, []);
  return { host, editor, loadFailure };
}

interface ConflictProperties {
  text: string;
  stored: Resource;
  onContinue: (text: string) => void;
}

/** Shows what another user has changed since the version on which the text is based. */
function Conflict({ text, stored, onContinue }: ConflictProperties) {
  const base = Number(RESOURCE_VERSION.exec(text)?.[2]);
  if (!(base < stored.modRevision)) return null;
  return (
    <div class="note stack conflict" role="alert">
      <b>This resource was changed while you were editing it.</b>
      <RevisionDiffs from={base} to={stored.modRevision} filter={nameOf(stored)} />
      <p>Add what you want to keep of that change to your text. The plan will show what your text would undo.</p>
      <button
        type="button"
        class="action"
        onClick={() => onContinue(text.replace(RESOURCE_VERSION, `$1"${stored.modRevision}"`))}
      >
        Continue on revision {stored.modRevision}
      </button>
    </div>
  );
}

/** A page without TLS has no clipboard. There, the user copies from the editor. */
function CopyButton({ text }: { text: string }) {
  const [copied, setCopied] = useState<string>();
  if (!navigator.clipboard) return null;
  return (
    <button
      type="button"
      class="action"
      onClick={() => navigator.clipboard.writeText(text).then(() => setCopied(text))}
    >
      {copied === text ? "Copied" : "Copy"}
    </button>
  );
}
