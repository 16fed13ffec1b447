// The CAs with the progress of a rotation, the CA log, and the CAs of peer clusters.
import { Command } from "../components/command";
import { LoadingState } from "../components/loading_state";
import { type Column, Table } from "../components/table";
import { dateAndTime, duration, moment, plural } from "../format";
import { useRead } from "../grpc";
import type { PeerStatus, TrustedCa } from "../grpc.generated";
import { parameters, setParameters } from "../route";
import { now } from "../time_range";
import { queryOf } from "./certificates";
import { Certificates } from "./table";

const POLL_MS = 5000;
const PAGE_SIZE = 25;

export function IdentityPage() {
  const { value, error } = useRead("meshstore.ca.v1.CertificateAuthority/ListCas", {}, POLL_MS);
  if (!value) return <LoadingState error={error} />;
  return (
    <div class="page">
      <h1>Identity</h1>
      <section>
        <h2>CAs</h2>
        <Table label="CAs" columns={caColumns} rows={value.trustedCas} rowKey={(one) => one.key} empty="None." />
        <Rotation cas={value.trustedCas} />
      </section>
      <Peers />
      <CaLog />
    </div>
  );
}

const PHASES = { PREPARED: ["accent", "prepared"], ACTIVE: ["healthy", "issuing"], OLD: ["idle", "old"] };

const caColumns: Column<TrustedCa>[] = [
  {
    title: "Key identifier",
    cell: (one) => (
      <>
        <code>{one.key}</code>
        <small class="why">{one.externalRoot ? `signed by ${one.externalRoot}` : "self-signed"}</small>
      </>
    ),
  },
  { title: "Phase", cell: ({ phase }) => <span class={`pill ${PHASES[phase][0]}`}>{PHASES[phase][1]}</span> },
  { title: "Since", cell: (one) => moment(one.since), isMinor: true },
  { title: "Expires", cell: (one) => (one.notAfter > now() ? `in ${duration(one.notAfter - now())}` : "expired") },
];

const STEPS = ["Proxies trust the new root", "The new CA issues", "The old CA is removed"];

function Rotation({ cas }: { cas: TrustedCa[] }) {
  const waiting = cas.find((one) => one.phase === "PREPARED") ?? cas.find((one) => one.phase === "OLD");
  if (!waiting) {
    return (
      <details>
        <summary class="soft">No rotation is in progress.</summary>
        <Command text="meshstore identity rotate" />
      </details>
    );
  }
  const { phase, waitsFor, waitsForTotal, locksOut, bundleRefreshUntil } = waiting;
  const current = phase === "PREPARED" ? 0 : 1;
  const what =
    phase === "PREPARED"
      ? `Waiting for ${plural(waitsForTotal, "proxy", "proxies")} to acknowledge the new root`
      : `Waiting for ${plural(waitsForTotal, "identity", "identities")} to renew at the new CA`;
  return (
    <div class="note stack">
      <b>A rotation is in progress.</b>
      <ol class="steps">
        {STEPS.map((step, at) => (
          <li class={at <= current ? "reached" : undefined} aria-current={at === current ? "step" : undefined}>
            {step}
          </li>
        ))}
      </ol>
      {waitsForTotal > 0 && (
        <p class="wrapped">{`${what}: ${waitsFor.join(", ")}${waitsForTotal > waitsFor.length ? ", …" : "."}`}</p>
      )}
      {bundleRefreshUntil > now() && (
        <p>Clients of the SPIFFE bundle endpoint have until {dateAndTime(bundleRefreshUntil)}.</p>
      )}
      {locksOut.length > 0 && (
        <p class="warn wrapped">Removing the old CA now would lock out: {locksOut.join(", ")}.</p>
      )}
    </div>
  );
}

const peerColumns: Column<PeerStatus>[] = [
  {
    title: "Cluster",
    cell: (one) => (
      <>
        {one.name} <span class="soft">{one.trustDomain}</span>
        {!one.ready && <p class="problem">{one.problem || one.reason}</p>}
      </>
    ),
  },
  {
    title: "Trusted roots (SHA-256)",
    cell: (one) =>
      one.roots.map(({ fingerprint, notAfter }) => (
        <div class="wrapped">
          <code>{fingerprint}</code> <small class="why">expires {dateAndTime(notAfter)}</small>
        </div>
      )),
  },
  {
    title: "Last verified checkpoint",
    cell: (one) => (
      <div class="wrapped">
        {one.caLogSize > 0 ? plural(one.caLogSize, "entry", "entries") : "none yet"}
        <code class="why">{one.caLogRootHash}</code>
        {one.caLogProblem && <p class="problem">{one.caLogProblem}</p>}
      </div>
    ),
  },
];

function Peers() {
  const peers = useRead("meshstore.federation.v1.Federation/ListPeers", {}, POLL_MS).value?.peers ?? [];
  if (peers.length === 0) return null;
  return (
    <section>
      <h2>Peer clusters</h2>
      <Table label="Peer clusters" columns={peerColumns} rows={peers} rowKey={(one) => one.name} empty="" />
    </section>
  );
}

function CaLog() {
  const search = parameters.value.get("search") ?? "";
  const pageToken = Number(parameters.value.get("before")) || 0;
  const request = { ...queryOf(search), pageToken, limit: PAGE_SIZE };
  const { value, error } = useRead("meshstore.ca.v1.CertificateAuthority/ListIssued", request, POLL_MS);
  const older = value?.nextPageToken;
  const empty = older ? "No certificate of this page matches." : "No certificate matches. Give whole names.";
  return (
    <section>
      <h2>
        CA log <small class="soft">the certificates that have not expired, newest first</small>
      </h2>
      <div class="controls filters">
        <input
          type="search"
          class="grow"
          placeholder="reviews, shop/reviews, shop/, a SPIFFE ID or a serial number"
          aria-label="Find by identity or serial number"
          value={search}
          onInput={(event) => setParameters({ search: event.currentTarget.value, before: null }, { replaces: true })}
        />
      </div>
      {error && <p class="note failing">{error.message}</p>}
      {value && <Certificates label="CA log" certificates={value.certificates} empty={empty} />}
      <div class="controls">
        {pageToken > 0 && (
          <button type="button" class="action" onClick={() => setParameters({ before: null })}>
            Newest
          </button>
        )}
        {!!older && (
          <button type="button" class="action" onClick={() => setParameters({ before: older })}>
            Older certificates
          </button>
        )}
      </div>
    </section>
  );
}
