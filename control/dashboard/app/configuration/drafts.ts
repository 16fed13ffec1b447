// The edits that are not applied yet. They outlive their page and an expired session.
//
// They are only in memory, because they may have secrets. So the browser asks before it closes the tab.
import { session } from "../client";

const drafts = new Map<string, string>();

addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) event.preventDefault();
});

/** The next user of this tab must not find the drafts of the last one. */
const ofUser = (key: string) => `${session.value?.user} ${key}`;

export const draftOf = (key: string) => drafts.get(ofUser(key));
export const saveDraft = (key: string, text: string) => void drafts.set(ofUser(key), text);
export const dropDraft = (key: string) => void drafts.delete(ofUser(key));
