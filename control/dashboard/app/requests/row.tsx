// One request of the tap or the flight recorder. It opens to its details and its trace.
import { useState } from "preact/hooks";
import type { TappedRequest } from "../api.generated";
import { outcomeText } from "../components/health";
import { milliseconds, moment, timeWithSeconds } from "../format";
import { requestLink } from "../route";
import { Waterfall } from "./waterfall";

export const requestKey = ({ time, source, destination, requestId }: TappedRequest) =>
  [time, source, destination, requestId].join(" ");

interface Properties {
  request: TappedRequest;
  service: string | undefined;
  hidesTrace?: boolean;
}

export function RequestRow({ request, service, hidesTrace = false }: Properties) {
  const [isOpen, setOpen] = useState(false);
  const id = request.traceId ?? request.requestId;
  const { responseCode: code, grpcStatus = 0 } = request;
  const isCut = code === 0 && request.outcome !== "answered";
  const tone = isCut || code >= 500 || grpcStatus > 0 ? "bad" : code >= 400 ? "warn" : "ok";
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <span class="soft">{timeWithSeconds(request.time)}</span>
        <b class={tone}>{code || (request.method ? "–" : "TCP")}</b>
        <span class="path">{request.method ? `${request.method} ${request.path}` : outcomeText(request.outcome)}</span>
        <span class="duration">{milliseconds(request.durationMs)}</span>
        <span class="between">
          <span class="soft">
            {request.source} → {request.destination}
          </span>{" "}
          <span class={tone === "ok" ? undefined : tone}>{request.details}</span>
        </span>
      </summary>
      <dl>
        {fields(request).map(([name, value]) => (
          <div>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      {isOpen && !hidesTrace && id && (
        <div class="trace">
          {request.traceId && <Waterfall traceId={request.traceId} />}
          <a href={requestLink(id, service)}>All hops of this request</a>
        </div>
      )}
    </details>
  );
}

function fields(request: TappedRequest): [string, string][] {
  const all: [string, string | undefined][] = [
    ["Time", moment(request.time)],
    ["Call", `${request.source} → ${request.destination}`],
    ["Outcome", outcomeText(request.outcome)],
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
