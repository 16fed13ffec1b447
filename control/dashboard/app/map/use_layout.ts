// Runs the layout in its Web Worker, because hundreds of cards take seconds.
import { useEffect, useState } from "preact/hooks";
import { covers, type Drawing } from "./cards";
import type { Layout } from "./layout";

export interface CachedLayout {
  selectionKey: string;
  drawing: Drawing;
  layout: Layout;
}

// It outlives the page, so the graph is the same when the user returns to it.
let latest: CachedLayout | undefined;

/** The layout of this selection. It stays while it covers the drawing. A failure goes to the error boundary. */
export function useLayout(drawing: Drawing, selectionKey: string): CachedLayout | undefined {
  const [state, setState] = useState<{ isBusy?: boolean; failure?: unknown }>({});
  const current = latest?.selectionKey === selectionKey ? latest : undefined;
  useEffect(() => {
    // One layout at a time. The next one is of the newest drawing.
    if (state.isBusy || (current && covers(current.drawing, drawing))) return;
    setState({ isBusy: true });
    const previous = current?.drawing.direction === drawing.direction ? current.layout : undefined;
    runLayout(drawing, previous).then(
      (layout) => {
        latest = { selectionKey, drawing, layout };
        setState({});
      },
      (failure) => setState({ failure }),
    );
  }, [drawing, selectionKey, state]);
  if (state.failure) throw new Error(`cannot lay out the graph: ${(state.failure as Error).message ?? state.failure}`);
  return current;
}

function runLayout(drawing: Drawing, previous: Layout | undefined): Promise<Layout> {
  // A worker for each layout, so that a page cannot get the result of one that the user has left.
  const worker = new Worker("layout.js");
  return new Promise<Layout>((resolve, reject) => {
    worker.onmessage = ({ data }) => resolve(data);
    worker.onerror = (event) => {
      // A script that cannot be loaded gives an event without a message.
      reject(new Error(event.message ?? "layout.js did not load"));
    };
    worker.postMessage([drawing, previous]);
  }).finally(() => worker.terminate());
}
