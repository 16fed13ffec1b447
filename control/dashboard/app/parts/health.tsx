// Health, by colour, shape and word.
import type { Health, TrafficStats } from "../api.generated";
import { milliseconds, percent, rate } from "../format";
import { Icon } from "./icons";

const words: Record<Health, string> = {
  healthy: "Healthy",
  degraded: "Degraded",
  failing: "Failing",
  down: "Down",
  idle: "No requests",
};

export function HealthMark({ health }: { health: Health }) {
  return (
    <span class={`mark ${health}`} role="img" aria-label={words[health]} title={words[health]}>
      <Icon name={health} />
    </span>
  );
}

export function HealthPill({ health }: { health: Health }) {
  return (
    <span class={`pill ${health}`}>
      <Icon name={health} />
      {words[health]}
    </span>
  );
}

/** Whether the connection is encrypted, and both sides have presented a certificate. */
export function Lock({ mutualTls }: { mutualTls: boolean | null }) {
  if (mutualTls === null) return null;
  const text = mutualTls ? "Mutual TLS: encrypted, and both sides are authenticated" : "No mutual TLS";
  return (
    <span class={mutualTls ? "lock" : "lock open"} role="img" aria-label={text} title={text}>
      <Icon name={mutualTls ? "lock" : "open"} />
    </span>
  );
}

/** The rate of requests, or of connections for non-HTTP traffic. */
export function traffic(stats: TrafficStats): string {
  const isTcp = stats.requestsPerSecond === 0 && stats.connectionsPerSecond > 0;
  return isTcp ? `${rate(stats.connectionsPerSecond)} TCP` : rate(stats.requestsPerSecond);
}

/** The error rate as a short string; undefined without errors. */
export function failures(stats: TrafficStats): string | undefined {
  if (stats.errorPercent > 0) return `${percent(stats.errorPercent)} fail`;
  if (stats.clientErrorPercent > 0) return `${percent(stats.clientErrorPercent)} rejected`;
  return undefined;
}

/** The p99 latency; undefined without requests. */
export function p99({ p99Ms }: TrafficStats): string | undefined {
  return p99Ms === null ? undefined : `p99 ${milliseconds(p99Ms)}`;
}

/** One line for a screen reader. */
export function accessibleText(stats: TrafficStats): string {
  const parts = [
    traffic(stats),
    failures(stats),
    stats.p99Ms === null ? undefined : `p99 latency ${milliseconds(stats.p99Ms)}`,
  ];
  return parts.filter(Boolean).join(", ");
}
