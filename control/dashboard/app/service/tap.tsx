// Live requests of a service.
import { useRef, useState } from "preact/hooks";
import { RequestRow } from "../requests/row";
import { useTap } from "./live_requests";

export function Tap({ service, title }: { service: string; title: string }) {
  const [isRunning, setRunning] = useState(false);
  const [onlyFailed, setOnlyFailed] = useState(false);
  const list = useRef<HTMLDivElement>(null);
  // A row must not move away while the user reads it or is about to click it.
  const isInUse = () => !!list.current?.matches(":hover, :focus-within");
  const { requests, waiting, isDisconnected } = useTap(service, onlyFailed, isRunning, isInUse);
  return (
    <section>
      <h2>{title}</h2>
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
          <RequestRow key={request.key} request={request} service={service} />
        ))}
      </div>
    </section>
  );
}
