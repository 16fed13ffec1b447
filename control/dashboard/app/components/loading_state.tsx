import type { ApiError } from "../client";
import { BookLinks } from "./book_links";

/** The loading state of a page that has no data yet. */
export function LoadingState({ error }: { error: ApiError | undefined }) {
  if (!error) return <p class="waiting">Loading …</p>;
  return (
    <div class="page">
      <h1>The request failed</h1>
      <p class="note failing">
        <BookLinks text={error.message} />
      </p>
    </div>
  );
}
