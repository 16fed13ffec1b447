import type { Refused } from "../client";

/** In place of a page that has no data yet. */
export function Waiting({ refused }: { refused: Refused | undefined }) {
  if (!refused) return <p class="waiting">Asking the member …</p>;
  return (
    <div class="page">
      <h1>The member refused the request</h1>
      <p class="note failing">{refused.message}</p>
    </div>
  );
}
