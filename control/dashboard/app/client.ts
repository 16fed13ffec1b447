// Requests to the member that serves this page.
import { signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";
import type { Session } from "./api.generated";

/** Undefined until the member has responded; null when the user is not signed in. */
export const session = signal<Session | null | undefined>(undefined);

/** When the member stopped responding, in milliseconds of Unix time; null while it responds. */
export const unreachableSince = signal<number | null>(null);

/** The message of the last poll's 5xx response; null if there was none. */
export const memberFailure = signal<string | null>(null);

/** A write request needs this token besides the cookie. Unlike a cookie, localStorage is scoped to the origin. */
const CSRF_TOKEN = "x-csrf-token";
let csrfToken = globalThis.window?.localStorage?.getItem(CSRF_TOKEN) ?? "";

function storeCsrfToken(token: string | null) {
  if (token === null) return;
  csrfToken = token;
  localStorage.setItem(CSRF_TOKEN, token);
}

/** An error response of the member. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export async function fetchJson<T>(path: string, options: RequestInit = {}): Promise<T> {
  const response = await send(path, options);
  if (response.status === 401) session.value = null;
  if (!response.ok) throw new ApiError(response.status, await reason(response));
  return (response.status === 204 ? undefined : await response.json()) as T;
}

async function send(path: string, options: RequestInit): Promise<Response> {
  try {
    // CSRF protection: the member accepts unsafe methods only with a custom header.
    const response = await fetch(path, {
      ...options,
      headers: { ...options.headers, "x-requested-with": "dashboard", [CSRF_TOKEN]: csrfToken },
    });
    storeCsrfToken(response.headers.get(CSRF_TOKEN));
    // A member returns its errors as JSON. Any other 5xx is from a proxy in front of a member that has stopped.
    const isMemberError = response.headers.get("content-type")?.startsWith("application/json");
    if (response.status >= 500 && !isMemberError) throw new Error(response.statusText);
    unreachableSince.value = null;
    return response;
  } catch (error) {
    if (!options.signal?.aborted) unreachableSince.value ??= Date.now();
    throw error;
  }
}

async function reason(response: Response): Promise<string> {
  const body = await response.json().catch(() => undefined);
  return body?.error ?? `the member returned ${response.status}`;
}

export interface Polled<T> {
  /** The latest response. */
  value?: T;
  /** Why the last request failed. */
  error?: ApiError;
}

/** Polls while the page is visible, unless the path is null. After a change of the path, the last response stays until the next one. */
export function usePolled<T>(path: string | null, everyMs = 2000): Polled<T> {
  const [state, setState] = useState<Polled<T>>({});
  useEffect(
    () =>
      path === null
        ? undefined
        : poll<T>(path, everyMs, (next) => setState((last) => ({ value: last.value, ...next }))),
    [path, everyMs],
  );
  return state;
}

function poll<T>(path: string, everyMs: number, onResult: (result: Polled<T>) => void): () => void {
  const stop = new AbortController();
  let timer: ReturnType<typeof setTimeout> | undefined;
  const next = async () => {
    timer = undefined;
    if (!document.hidden) await once();
    if (!stop.signal.aborted) timer = setTimeout(next, everyMs);
  };
  // Several polls run concurrently. Each clears only its own failure.
  let failure: string | null = null;
  const setFailure = (message: string | null) => {
    if (message !== null || memberFailure.value === failure) memberFailure.value = message;
    failure = message;
  };
  const once = async () => {
    try {
      onResult({ value: await fetchJson<T>(path, { signal: stop.signal }), error: undefined });
      setFailure(null);
    } catch (error) {
      if (!(error instanceof ApiError)) return;
      onResult({ error });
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
