// The app shell: navigation, search, and the banner for stale data.
import { useEffect, useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { AlertsPage } from "./alerts/page";
import { ApisPage } from "./apis";
import { ChangesPage } from "./changes/page";
import { fetchJson, session, staleness } from "./client";
import { ForAdministrators } from "./components/for_administrators";
import { Icon, type IconName } from "./components/icons";
import { RangePicker } from "./components/range_picker";
import { ConfigurationPage } from "./configuration/page";
import { ResourcePage } from "./configuration/resource";
import { timeWithSeconds } from "./format";
import { HostsPage } from "./hosts";
import { CertificatePage } from "./identity/certificate";
import { IdentityPage } from "./identity/page";
import { MapPage } from "./map/page";
import { MeshPage } from "./mesh";
import { RequestPage } from "./requests/page";
import { link, parameters, type Route, resourceLink, route } from "./route";
import { Search } from "./search";
import { ExternalPage, ServicePage } from "./service/page";
import { ServicesPage } from "./services";
import { SignIn, signInByLink } from "./sign_in";
import { StorePage } from "./store/page";
import { type Theme, theme } from "./theme";

export function App() {
  useEffect(() => {
    void signInByLink();
    addEventListener("hashchange", signInByLink);
  }, []);
  if (session.value === undefined) return <ConnectionBanner />;
  if (session.value === null) return <SignIn />;
  return (
    <>
      <Header />
      <NamespacesBanner />
      <ConnectionBanner />
      <main id="content" tabIndex={-1}>
        <PageOrError />
      </main>
    </>
  );
}

/** The error boundary: a page that throws leaves the navigation usable. */
function PageOrError() {
  const [error, reset] = useErrorBoundary(console.error);
  useEffect(() => {
    if (error) reset();
  }, [route.value]);
  useFocusOnNewPage();
  if (!error) return <Page route={route.value} />;
  return (
    <div class="page" role="alert">
      <h1>This page has failed</h1>
      <p class="note failing">{String(error)}</p>
      <button type="button" onClick={reset}>
        Try again
      </button>
    </div>
  );
}

/** The link that had the focus is unmounted with its page. A page that wants the focus elsewhere takes it later. */
function useFocusOnNewPage() {
  const isFirst = useRef(true);
  useLayoutEffect(() => {
    if (!isFirst.current) document.getElementById("content")?.focus({ preventScroll: true });
    isFirst.current = false;
    scrollTo(0, 0);
  }, [route.value, parameters.value.get("instance")]);
}

const titles = {
  request: "Request",
  map: "Graph",
  services: "Services",
  hosts: "Hosts",
  alerts: "Alerts",
  changes: "Changes",
  apis: "APIs",
  configuration: "Configuration",
  identity: "Identity",
  certificate: "Certificate",
  store: "Store",
  mesh: "Mesh",
  unknown: "No such page",
};

function Page({ route }: { route: Route }) {
  document.title = `${"name" in route ? route.name : titles[route.page]} – meshstore`;
  switch (route.page) {
    case "map":
      return <MapPage />;
    case "services":
      return <ServicesPage />;
    case "service": {
      const instance = parameters.value.get("instance");
      return <ServicePage key={`${route.namespace}/${route.name}/${instance}`} {...route} instance={instance} />;
    }
    case "external":
      return <ExternalPage name={route.name} />;
    case "hosts":
      return <HostsPage />;
    case "alerts":
      return <AlertsPage />;
    case "request":
      return <RequestPage key={route.id} id={route.id} />;
    case "changes":
      return <ChangesPage />;
    case "apis":
      return <ApisPage />;
    case "configuration":
      return <ConfigurationPage />;
    case "resource":
      return <ResourcePage key={resourceLink(route).split("?")[0]} id={route} />;
    case "identity":
      return (
        <ForAdministrators title="Identity">
          <IdentityPage />
        </ForAdministrators>
      );
    case "certificate":
      return (
        <ForAdministrators title="Certificate">
          <CertificatePage key={route.serial} serial={route.serial} />
        </ForAdministrators>
      );
    case "store":
      return (
        <ForAdministrators title="Store">
          <StorePage />
        </ForAdministrators>
      );
    case "mesh":
      return <MeshPage />;
    case "unknown":
      return (
        <div class="page">
          <h1>There is no such page</h1>
          <p>
            The <a href="#/">service graph</a> shows all services.
          </p>
        </div>
      );
  }
}

/** These pages show the current state, so a time range would mislead on them. */
const ALWAYS_CURRENT: Route["page"][] = ["configuration", "resource", "identity", "certificate", "store"];

function Header() {
  const page = route.value.page;
  const user = session.value?.user ?? "";
  const tab = (to: string, text: string, isCurrent: boolean) => (
    <a href={link(to)} aria-current={isCurrent ? "page" : undefined}>
      {text}
    </a>
  );
  return (
    <header class="top">
      {/* biome-ignore lint/a11y/useValidAnchor: a skip link; the fragment is taken by the router */}
      <a class="skip" href="#content" onClick={skipToContent}>
        Skip to the content
      </a>
      <a class="logo" href={link("#/")} aria-label="meshstore: service graph">
        <img src="icon.svg" alt="" width="24" height="24" />
        <span>meshstore</span>
      </a>
      <nav aria-label="Pages">
        {tab("#/", "Graph", page === "map")}
        {tab("#/services", "Services", page === "services" || page === "service")}
        {tab("#/hosts", "Hosts", page === "hosts")}
        {tab("#/alerts", "Alerts", page === "alerts")}
        {tab("#/apis", "APIs", page === "apis")}
        {tab("#/configuration", "Configuration", page === "configuration" || page === "resource")}
        {tab("#/changes", "Changes", page === "changes")}
        {tab("#/identity", "Identity", page === "identity" || page === "certificate")}
        {tab("#/store", "Store", page === "store")}
        {tab("#/mesh", "Mesh", page === "mesh")}
      </nav>
      {!ALWAYS_CURRENT.includes(page) && <RangePicker />}
      <Search />
      <ThemeSwitch />
      <button type="button" class="quiet" onClick={signOut} title={`Sign out ${user}`} aria-label="Sign out">
        <Icon name="signOut" />
      </button>
    </header>
  );
}

/** The URL fragment names the page, so the browser cannot follow this link. */
function skipToContent(event: Event) {
  event.preventDefault();
  document.getElementById("content")?.focus();
}

async function signOut() {
  try {
    await fetchJson("/v1/session", { method: "DELETE" });
  } catch (error) {
    alert(`The session may still be valid: ${error instanceof Error ? error.message : error}`);
  }
  session.value = null;
}

const themes: Record<Theme, { next: Theme; icon: IconName; text: string }> = {
  system: { next: "light", icon: "system", text: "Theme: system" },
  light: { next: "dark", icon: "sun", text: "Theme: light" },
  dark: { next: "system", icon: "moon", text: "Theme: dark" },
};

function ThemeSwitch() {
  const { next, icon, text } = themes[theme.value] ?? themes.system;
  return (
    <button type="button" class="quiet" onClick={() => (theme.value = next)} title={text} aria-label={text}>
      <Icon name={icon} />
    </button>
  );
}

/** Without it, a user could take a healthy namespace for a healthy mesh. */
function NamespacesBanner() {
  if (!session.value?.namespaces) return null;
  return (
    <aside class="namespaces-banner">
      As {session.value.user}, you see only these namespaces: <b>{session.value.namespaces.join(", ")}</b>
    </aside>
  );
}

/** Shown while the member does not respond, or fails. Each page retries by itself. */
function ConnectionBanner() {
  if (!staleness.value) return null;
  const { reason, loadedAt } = staleness.value;
  return (
    <div class="connection-banner" role="alert">
      <b>This page is out of date: {reason}.</b> {loadedAt && `Its data is from ${timeWithSeconds(loadedAt)}.`} Retrying
      …
    </div>
  );
}
