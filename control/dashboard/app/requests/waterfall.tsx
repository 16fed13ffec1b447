// A trace as a waterfall.
import type { TraceSpan } from "../api.generated";
import { usePolled } from "../client";
import { milliseconds } from "../format";

/** The spans of a new request arrive within seconds. */
const POLL_MS = 5000;
/** Deeper spans are not indented further. */
const DEPTH_MAX = 10;

export function Waterfall({ traceId }: { traceId: string }) {
  const { value: spans, error } = usePolled<TraceSpan[]>(`/v1/mesh/traces/${encodeURIComponent(traceId)}`, POLL_MS);
  if (error) return <p class="note failing">{error.message}</p>;
  if (!spans) return <p class="empty">Loading the trace …</p>;
  if (spans.length === 0) return <p class="empty">There is no trace: it was not sampled, or is too old.</p>;
  const length = Math.max(0.001, ...spans.map((span) => span.startMs + span.durationMs));
  const share = (ms: number) => `${(100 * ms) / length}%`;
  return (
    <ul class="waterfall" aria-label="Trace">
      {spans.map(({ service, name, depth, startMs, durationMs, failed, message }) => (
        <li>
          <span
            class="span"
            title={`${service} ${name}`}
            style={{ paddingLeft: `${Math.min(depth, DEPTH_MAX) * 8}px` }}
          >
            <b>{service}</b> <span class="soft">{name}</span>
          </span>
          <span class="track">
            <i class={failed ? "failed" : undefined} style={{ left: share(startMs), width: share(durationMs) }} />
            <span class="hidden">starts after {milliseconds(startMs)}</span>
          </span>
          <span class="number">{milliseconds(durationMs)}</span>
          {failed && <small class="bad">{message || "failed"}</small>}
        </li>
      ))}
    </ul>
  );
}
