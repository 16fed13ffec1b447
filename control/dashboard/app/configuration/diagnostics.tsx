import type { Diagnostic } from "../grpc.generated";

interface Properties {
  errors?: Diagnostic[];
  warnings?: Diagnostic[];
  /** With it, the line of a diagnostic is a button. */
  onLine?: (line: number) => void;
}

/** The errors and the warnings of resources, each with its field and what to do. */
export function Diagnostics({ errors = [], warnings = [], onLine }: Properties) {
  if (errors.length + warnings.length === 0) return null;
  const item = (tone: string, word: string) => (one: Diagnostic) => (
    <li class={`note ${tone}`}>
      <b>{word}</b>{" "}
      {onLine && one.line > 0 ? (
        <button type="button" class="inline" onClick={() => onLine(one.line)}>
          in line {one.line}
        </button>
      ) : (
        one.resource && `in ${one.resource}`
      )}
      {one.field && ", "}
      <code>{one.field}</code>: {one.message}
      {one.suggestion && <span class="why">{one.suggestion}</span>}
    </li>
  );
  return (
    <ul class="diagnostics" aria-label="Errors and warnings">
      {errors.map(item("failing", "Error"))}
      {warnings.map(item("degraded", "Warning"))}
    </ul>
  );
}
