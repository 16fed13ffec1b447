import { useMemo } from "preact/hooks";
import type { ConfigChanges, Series } from "../api.generated";
import { usePolled } from "../client";
import { milliseconds, percent, rate } from "../format";
import { Chart, type Line } from "../parts/chart";

const SECONDS_MIN = 120;
const CHANGES_POLL_MS = 5000;

/** The last minutes: request rate, errors and latency, with a mark for each change of the configuration. */
export function Charts({ series: all }: { series: Series }) {
  const series = useMemo(() => sinceFirstRequest(all), [all]);
  const times = useMemo(() => series.succeeded.map((_, at) => series.start + at * series.stepSeconds), [series]);
  const outcomes = useMemo(() => outcomeLines(series), [series]);
  const errors = useMemo(() => [{ label: "failed", color: "bad", values: errorPercents(series) }], [series]);
  const latencies = useMemo(
    () => [
      { label: "p50", color: "accent", values: series.p50Ms },
      { label: "p99", color: "second", values: series.p99Ms },
    ],
    [series],
  );
  const { value: history } = usePolled<ConfigChanges>("/v1/mesh/changes?before=0", CHANGES_POLL_MS);
  const annotations = useMemo(
    () => history?.changes.map(({ time, revision }) => ({ time, label: `revision ${revision}` })),
    [history],
  );
  return (
    <section class="charts">
      <h2 class="hidden">The last minutes</h2>
      <Chart
        title="Requests"
        times={times}
        annotations={annotations}
        lines={outcomes}
        isStacked
        format={rate}
        softMax={0.5}
      />
      <Chart title="Errors" times={times} annotations={annotations} lines={errors} format={percent} softMax={5} />
      <Chart
        title="Latency"
        times={times}
        annotations={annotations}
        lines={latencies}
        format={milliseconds}
        softMax={10}
      />
    </section>
  );
}

/** Leaves out the time before the first request, as long as that leaves some minutes. */
function sinceFirstRequest(series: Series): Series {
  const outcomes = [series.succeeded, series.clientErrors, series.serverErrors, series.noResponse];
  const first = series.succeeded.findIndex((_, at) => outcomes.some((counts) => counts[at]! > 0));
  const shortest = series.succeeded.length - Math.ceil(SECONDS_MIN / series.stepSeconds);
  const skipped = Math.max(0, first === -1 ? 0 : Math.min(first, shortest));
  const cut = <Value,>(values: Value[]) => values.slice(skipped);
  return {
    start: series.start + skipped * series.stepSeconds,
    stepSeconds: series.stepSeconds,
    succeeded: cut(series.succeeded),
    clientErrors: cut(series.clientErrors),
    serverErrors: cut(series.serverErrors),
    noResponse: cut(series.noResponse),
    p50Ms: cut(series.p50Ms),
    p99Ms: cut(series.p99Ms),
  };
}

function outcomeLines(series: Series): Line[] {
  const perSecond = (counts: number[]) => counts.map((count) => count / series.stepSeconds);
  // Failures are at the bottom, where they are seen best.
  return [
    { label: "no response", color: "second", values: perSecond(series.noResponse) },
    { label: "failed, 5xx", color: "bad", values: perSecond(series.serverErrors) },
    { label: "rejected, 4xx", color: "warn", values: perSecond(series.clientErrors) },
    { label: "succeeded", color: "ok", values: perSecond(series.succeeded) },
  ];
}

function errorPercents({ succeeded, clientErrors, serverErrors, noResponse }: Series): (number | null)[] {
  return succeeded.map((count, at) => {
    const failed = (serverErrors[at] ?? 0) + (noResponse[at] ?? 0);
    const all = count + (clientErrors[at] ?? 0) + failed;
    return all === 0 ? null : (100 * failed) / all;
  });
}
