// The keys of the store as a tree, and the grants of applications. The page changes nothing.
import { type Column, Table } from "../components/table";
import { percent, size } from "../format";
import { useRead } from "../grpc";
import type { GrantUse } from "../grpc.generated";
import { link, parameters, resourceLink, setParameters } from "../route";
import { toBase64 } from "./bytes";
import { KeyDetails } from "./key";
import { Level } from "./tree";

/** A StoreGrant is valid only in the root namespace. */
const GRANT = { group: "meshstore.io", kind: "StoreGrant", namespace: "istio-system" };

export function StorePage() {
  const prefix = parameters.value.get("prefix") ?? "";
  const selected = parameters.value.get("key");
  return (
    <div class="page">
      <header class="title">
        <h1>Store</h1>
        <input
          type="search"
          placeholder="Keys that start with …"
          aria-label="Keys that start with"
          value={prefix}
          onInput={(event) => setParameters({ prefix: event.currentTarget.value }, { replaces: true })}
        />
        <span class="soft">read-only, updated live</span>
      </header>
      <div class="browser">
        <section aria-label="Keys" class="note tree">
          <Level key={prefix} prefix={toBase64(new TextEncoder().encode(prefix))} depth={0} />
        </section>
        {selected ? (
          <KeyDetails key={selected} encoded={selected} />
        ) : (
          <p class="empty">Choose a key to see its value.</p>
        )}
      </div>
      <Grants />
    </div>
  );
}

const columns: Column<GrantUse>[] = [
  {
    title: "Grant",
    cell: ({ name, prefix }) => (
      <>
        <a href={resourceLink({ ...GRANT, name })}>{name}</a>
        <code class="why">
          <a href={link("#/store", { prefix })}>{prefix}</a>
        </code>
      </>
    ),
    order: (one) => one.name,
  },
  { title: "Writers", cell: (one) => <span class="wrapped">{one.writers.join(", ")}</span> },
  { title: "Readers", cell: (one) => <span class="wrapped">{one.readers.join(", ")}</span>, isMinor: true },
  {
    title: "Use",
    cell: ({ name, bytes, bytesMax }) => (
      <>
        <meter value={bytes} max={bytesMax} high={0.8 * bytesMax} optimum={0} aria-label={`Use of ${name}`} />
        <small class="why">
          {size(bytes)} of {size(bytesMax)}, {percent((100 * bytes) / bytesMax)}
        </small>
      </>
    ),
    order: (one) => one.bytes / one.bytesMax,
    isNumber: true,
  },
];

function Grants() {
  const { value } = useRead("meshstore.mesh.v1.KeyBrowser/ListGrants", {});
  if (!value) return null;
  const empty = "None. A StoreGrant lets an application use the keys with one prefix.";
  return (
    <section>
      <h2>Grants</h2>
      <Table label="Grants" columns={columns} rows={value.grants} rowKey={(one) => one.name} empty={empty} />
    </section>
  );
}
