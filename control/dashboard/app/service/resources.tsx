import type { AppliedResource } from "../api.generated";

/** What changes the requests of this service: routes, policies and limits, with their YAML on a click. */
export function Resources({ resources }: { resources: AppliedResource[] }) {
  return (
    <section>
      <h2>Routes and policies that apply</h2>
      {resources.length === 0 && <p class="empty">None. Requests go to any endpoint, and all clients are allowed.</p>}
      <div class="resources">
        {resources.map(({ kind, namespace, name, effect, yaml }) => (
          <details key={`${kind} ${namespace}/${name}`}>
            <summary>
              <span class="kind">{kind}</span>
              <span>
                <span class="soft">{namespace}/</span>
                <b>{name}</b>
              </span>
              <span class="effect">{effect}</span>
            </summary>
            {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll it */}
            <pre tabIndex={0}>{yaml}</pre>
          </details>
        ))}
      </div>
    </section>
  );
}
