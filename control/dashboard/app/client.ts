// Requests to the member that serves this page.
import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import type { Session } from "./api.generated";

/** Undefined until the member has responded; null when the user is not signed in. */
export const session = signal<Session | null | undefined>(undefined);

/** When the member stopped answering, in milliseconds of Unix time; null while it answers. */
export const silentSince = signal<number | null>(null);

/** Why the member answered the last poll with a 5xx; null if it did not. */
export const memberFailure = signal<string | null>(null);

/** A request that the member answered with an error. */
export class Refused extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export async function ask<T>(path: string, options: RequestInit = {}): Promise<T> {
  const response = await send(path, options);
  if (response.status === 401) session.value = null;
  if (!response.ok) throw new Refused(response.status, await reason(response));
  return (response.status === 204 ? undefined : await response.json()) as T;
}

async function send(path: string, options: RequestInit): Promise<Response> {
  try {
    // The member answers DELETE and the like only with a header that other sites cannot send.
    const response = await fetch(path, {
      ...options,
      headers: { ...options.headers, "x-requested-with": "dashboard" },
    });
    // A member explains its errors in JSON. Any other 5xx is from a proxy in front of a member that has stopped.
    const isExplained = response.headers.get("content-type")?.startsWith("application/json");
    if (response.status >= 500 && !isExplained) throw new Error(response.statusText);
    silentSince.value = null;
    return response;
  } catch (error) {
    if (!options.signal?.aborted) silentSince.value ??= Date.now();
    throw error;
  }
}

async function reason(response: Response): Promise<string> {
  const body = await response.json().catch(() => undefined);
  return body?.error ?? `the member answered ${response.status}`;
}

export interface Polled<T> {
  /** The newest answer. */
  value?: T;
  /** Why the member refused the last request. */
  refused?: Refused;
}

/** Asks again and again while the page is visible. After a change of the path, the last answer stays until the next one. */
export function usePolled<T>(path: string, everyMs = 2000): Polled<T> {
  const [state, setState] = useState<Polled<T>>({});
  useEffect(
    () => poll<T>(path, everyMs, (next) => setState((last) => ({ value: last.value, ...next }))),
    [path, everyMs],
  );
  return state;
}

function poll<T>(path: string, everyMs: number, onAnswer: (answer: Polled<T>) => void): () => void {
  const stop = new AbortController();
  let timer: ReturnType<typeof setTimeout> | undefined;
  const next = async () => {
    timer = undefined;
    if (!document.hidden) await once();
    if (!stop.signal.aborted) timer = setTimeout(next, everyMs);
  };
  // Several polls run at once. Each takes back only its own failure.
  let failure: string | null = null;
  const setFailure = (message: string | null) => {
    if (message !== null || memberFailure.value === failure) memberFailure.value = message;
    failure = message;
  };
  const once = async () => {
    try {
      onAnswer({ value: await ask<T>(path, { signal: stop.signal }), refused: undefined });
      setFailure(null);
    } catch (error) {
      if (!(error instanceof Refused)) return;
      onAnswer({ refused: error });
      setFailure(error.status >= 500 ? error.message : null);
    }
  };
  const onVisible = () => {
    if (document.hidden || timer === undefined) return;
    clearTimeout(timer);
    void next();
  };
  document.addEventListener("visibilitychange", onVisible);
  void next();
  return () => {
    stop.abort();
    setFailure(null);
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", onVisible);
  };
}
