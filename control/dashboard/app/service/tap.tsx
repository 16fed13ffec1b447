// Live requests of a service.
import { useEffect, useRef, useState } from "preact/hooks";
import type { TappedRequest } from "../api.generated";
import { milliseconds, timeWithSeconds } from "../format";
import { type TapRow, useTap } from "./live_requests";

export function Tap({ service, startsWithFailures }: { service: string; startsWithFailures: boolean }) {
  const section = useRef<HTMLElement>(null);
  const [isRunning, setRunning] = useState(startsWithFailures);
  const [onlyFailed, setOnlyFailed] = useState(startsWithFailures);
  useEffect(() => {
    if (startsWithFailures) section.current?.scrollIntoView();
  }, []);
  const list = useRef<HTMLDivElement>(null);
  // A row must not move away while the user reads it or is about to click it.
  const isInUse = () => !!list.current?.matches(":hover, :focus-within");
  const { requests, waiting, isDisconnected } = useTap(service, onlyFailed, isRunning, isInUse);
  return (
    <section ref={section}>
      <h2>Live requests</h2>
      <div class="controls">
        <button type="button" class="primary" onClick={() => setRunning(!isRunning)}>
          {isRunning ? "Stop" : "Start"}
        </button>
        <label>
          <input
            type="checkbox"
            checked={onlyFailed}
            onChange={(event) => setOnlyFailed(event.currentTarget.checked)}
          />
          Only failures
        </label>
        {isRunning && waiting > 0 && <span class="soft">{waiting} more when you leave the list</span>}
        {isRunning && isDisconnected && <span class="bad">The member closed the stream. Reconnecting …</span>}
      </div>
      {isRunning && requests.length === 0 && (
        <p class="empty">Waiting for {onlyFailed ? "a request that fails" : "requests"} …</p>
      )}
      {!isRunning && requests.length === 0 && (
        <p class="empty">Shows each request with its response, and why it failed.</p>
      )}
      <div class="requests" ref={list}>
        {requests.map((request) => (
          <RequestRow key={request.key} request={request} />
        ))}
      </div>
    </section>
  );
}

function RequestRow({ request }: { request: TapRow }) {
  const { responseCode: code, grpcStatus = 0 } = request;
  const tone = code === 0 || code >= 500 || grpcStatus > 0 ? "bad" : code >= 400 ? "warn" : "ok";
  return (
    <details>
      <summary>
        <span class="soft">{timeWithSeconds(request.time)}</span>
        <b class={tone}>{code || "none"}</b>
        <span class="path">
          {request.method} {request.path}
        </span>
        <span class="soft between">
          {request.source} → {request.destination}
        </span>
        {request.details && <span class={`details ${tone}`}>{request.details}</span>}
        <span class="duration">{milliseconds(request.durationMs)}</span>
      </summary>
      <dl>
        {fields(request).map(([name, value]) => (
          <div>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
    </details>
  );
}

function fields(request: TappedRequest): [string, string][] {
  const all: [string, string | undefined][] = [
    ["Reason", request.details],
    ["Flags", request.responseFlags.replace(/^-$/, "")],
    ["gRPC status", request.grpcStatus?.toString()],
    // Without an endpoint there was no connection.
    ["Connection", request.upstream && (request.mutualTls ? "mutual TLS" : "no mutual TLS")],
    ["Authority", request.authority],
    ["Route", request.route],
    ["Endpoint", request.upstream ?? "none was reached"],
    ["Request ID", request.requestId],
    ["Trace ID", request.traceId],
  ];
  return all.filter((field): field is [string, string] => !!field[1]);
}
