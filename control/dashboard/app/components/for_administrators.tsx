import type { ComponentChildren } from "preact";
import { session } from "../client";
import { Command } from "./command";

/** Tells other users why they do not get a page. It protects nothing: the member refuses their calls. */
export function ForAdministrators({ title, children }: { title: string; children: ComponentChildren }) {
  if (session.value?.isAdministrator) return <>{children}</>;
  return (
    <div class="page">
      <h1>{title}</h1>
      <div class="note">
        Only administrators see this page. With an administrator's credentials, this command signs you in:
        <Command text="meshstore dashboard" />
      </div>
    </div>
  );
}
