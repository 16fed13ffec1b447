// Streams the live requests of a service.
import { useEffect, useState } from "preact/hooks";
import type { TappedRequest } from "../api.generated";

const SHOWN_MAX = 100;
/** New requests are shown this often: a busy service has thousands a second. */
const SHOW_EVERY_MS = 250;
const RETRY_MS = 3000;

type TapRow = TappedRequest & { key: number };

interface Tapped {
  /** The newest first. */
  requests: TapRow[];
  /** How many more have arrived while the list was in use. */
  waiting: number;
  isDisconnected: boolean;
}

export function useTap(service: string, onlyFailed: boolean, isRunning: boolean, isInUse: () => boolean): Tapped {
  const [requests, setRequests] = useState<TapRow[]>([]);
  const [waiting, setWaiting] = useState(0);
  const [isDisconnected, setDisconnected] = useState(false);
  useEffect(() => {
    if (!isRunning) return;
    setRequests([]);
    let arrived: TapRow[] = [];
    let count = 0;
    const path = `/v1/mesh/tap?${new URLSearchParams({ service, ...(onlyFailed && { failed: "true" }) })}`;
    const stop = listen(path, setDisconnected, (request) => {
      arrived = [{ ...request, key: count++ }, ...arrived.slice(0, SHOWN_MAX - 1)];
    });
    const show = () => {
      const isPaused = isInUse();
      setWaiting(isPaused ? arrived.length : 0);
      if (isPaused || arrived.length === 0) return;
      const batch = arrived;
      arrived = [];
      setRequests((shown) => [...batch, ...shown].slice(0, SHOWN_MAX));
    };
    const timer = setInterval(show, SHOW_EVERY_MS);
    return () => {
      stop();
      clearInterval(timer);
    };
  }, [service, onlyFailed, isRunning]);
  return { requests, waiting, isDisconnected };
}

/** Receives requests until the returned function is called. */
function listen(
  path: string,
  onDisconnected: (isDisconnected: boolean) => void,
  onRequest: (request: TappedRequest) => void,
): () => void {
  let source: EventSource;
  let timer: ReturnType<typeof setTimeout>;
  const open = () => {
    source = new EventSource(path);
    source.onopen = () => onDisconnected(false);
    source.onmessage = (event: MessageEvent<string>) => onRequest(JSON.parse(event.data));
    source.onerror = () => {
      onDisconnected(true);
      // The browser reconnects by itself after a lost connection, but not after an error response.
      if (source.readyState === EventSource.CLOSED) timer = setTimeout(open, RETRY_MS);
    };
  };
  open();
  return () => {
    source.close();
    clearTimeout(timer);
  };
}
