// One key, with its lease and its last versions.
import { useEffect, useRef } from "preact/hooks";
import { CodeBlock } from "../components/code_block";
import { Facts } from "../components/facts";
import { duration, size } from "../format";
import { useRead } from "../grpc";
import type { KeyVersion } from "../grpc.generated";
import { link } from "../route";
import { fromBase64, keyText, valueText } from "./bytes";

/** `encoded`: the key in base64. */
export function KeyDetails({ encoded }: { encoded: string }) {
  const { value, error } = useRead("meshstore.mesh.v1.KeyBrowser/DescribeKey", { key: encoded });
  const section = useRef<HTMLElement>(null);
  // On a narrow screen, the details are below the tree.
  useEffect(() => section.current?.scrollIntoView({ block: "nearest" }), [value === undefined]);
  if (error?.status === 404)
    return <p class="note">This key does not exist. It was deleted, or its lease has expired.</p>;
  if (!value) return <p class={error ? "note failing" : "waiting"}>{error?.message ?? "Loading …"}</p>;
  const { versions, createRevision, lease, leaseTtlSeconds, isConfidential } = value;
  const [newest, ...earlier] = versions;
  if (!newest) return null;
  return (
    <section aria-label="Key" ref={section}>
      <h2 class="wrapped">
        <code>{keyText(fromBase64(encoded))}</code>
      </h2>
      <Facts
        facts={{
          Version: `${newest.version}, written at revision ${newest.modRevision}`,
          Created: `at revision ${createRevision}`,
          Lease: lease && `${lease}, with a TTL of ${duration(leaseTtlSeconds)}`,
          Size: size(newest.valueBytes),
        }}
      />
      {isConfidential ? (
        <p class="note">
          This value may be secret, so it is not shown. The mesh's resources are on the page{" "}
          <a href={link("#/configuration")}>Configuration</a>.
        </p>
      ) : (
        <>
          <Value version={newest} />
          {earlier.length > 0 && <h3>Earlier versions</h3>}
          {earlier.map((version) => (
            <details key={version.modRevision}>
              <summary>
                Version {version.version} <span class="soft">at revision {version.modRevision}</span>
              </summary>
              <Value version={version} />
            </details>
          ))}
        </>
      )}
    </section>
  );
}

function Value({ version: { value, valueBytes } }: { version: KeyVersion }) {
  if (valueBytes === 0) return <p class="empty">The value is empty.</p>;
  const bytes = fromBase64(value);
  const wasCut = bytes.length < valueBytes;
  const { text, isBinary } = valueText(bytes, wasCut);
  const notes = [isBinary && "The value is binary.", wasCut && `These are its first ${size(bytes.length)}.`].filter(
    Boolean,
  );
  return (
    <>
      <CodeBlock text={text} />
      {notes.length > 0 && <p class="soft">{notes.join(" ")}</p>}
    </>
  );
}
