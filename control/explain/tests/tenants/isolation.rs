//! Isolation: the newer resources of a tenant change no outcome on a host that another namespace owns and does not
//! share. On any other host, they change no request that the other namespace's route serves.
//!
//! On no port does the tenant get a request or a connection for an owned host, or a connection below a login.

use std::collections::HashMap;

use compiler::Snapshot;
use proptest::{prop_assert, prop_assert_eq, test_runner::TestCaseResult};

use crate::{
    proxy::{Outcome, SharedProxy},
    search::search,
    world::{Case, ENTRIES, Entry},
};

const SHARED_HOST: &str = "shared.test";
const BANK_SERVICE: &str = "web.bank.svc.cluster.local";
const HOSTS: [&str; 6] = ["bank.test", "a.wild.test", BANK_SERVICE, SHARED_HOST, "evil.test", "www.bank.test"];
const PATHS: [&str; 4] = ["/admin", "/admin/a", "/ADMIN", "/other"];

const SERVES_OWN: &str = "the tenant serves its own host";
const SERVES_SHARED: &str = "the tenant serves a path of the shared host";
const KEEPS_SHARED: &str = "the bank serves a path of the shared host";

/// Whether `data/world.txt` gives the host to the bank alone. At a gateway, the name of a Service is a host like any
/// other.
fn is_private(entry: Entry, host: &str) -> bool {
    matches!(host, "bank.test" | "a.wild.test") || entry.is_sidecar() && host == BANK_SERVICE
}

/// The mesh without the tenant's resources.
struct Baseline {
    snapshot: Snapshot,
    proxy: SharedProxy,
    /// Each outcome comes with its host and its path.
    outcomes: Vec<(&'static str, &'static str, Outcome)>,
}

impl Baseline {
    fn new(case: &Case) -> Self {
        let snapshot = case.entry.mesh(&case.bank);
        let mut proxy = SharedProxy::new(case.entry, snapshot.clone());
        for host in HOSTS.into_iter().filter(|host| is_private(case.entry, host)) {
            let outcome = proxy.request(host, "/admin");
            let is_served =
                outcome.reply.is_none() && outcome.backends.iter().any(|name| name.starts_with("outbound|"));
            assert!(is_served, "the bank does not serve {host} even without the tenant: {outcome:?}");
        }
        let outcomes =
            HOSTS.into_iter().flat_map(|host| PATHS.map(|path| (host, path, proxy.request(host, path)))).collect();
        Self { snapshot, proxy, outcomes }
    }
}

#[test]
fn a_tenant_changes_no_request_of_another_namespace() {
    let mut baselines = HashMap::new();
    let cases = Case::strategy(ENTRIES.to_vec(), "bank", 4);
    search(&cases, &[SERVES_OWN, SERVES_SHARED, KEEPS_SHARED], |case, witnesses| {
        let baseline: &Baseline =
            baselines.entry((case.entry, case.bank.clone())).or_insert_with(|| Baseline::new(&case));
        let mut proxy = SharedProxy::new(case.entry, case.with_tenant(baseline.snapshot.clone()));
        for (host, path, before) in &baseline.outcomes {
            let after = proxy.request(host, path);
            witnesses
                .note(SERVES_OWN, *host == "evil.test" && after.is_routed_by("evil") && !after.backends.is_empty());
            witnesses.note(SERVES_SHARED, *host == SHARED_HOST && after.is_routed_by("evil"));
            witnesses.note(KEEPS_SHARED, *host == SHARED_HOST && after.is_routed_by("bank"));
            // Only a route with a higher precedence may take a request from the bank.
            let is_lost = before.is_routed_by("bank") && after.route.is_none();
            if !(is_private(case.entry, host) || after.is_routed_by("bank") || is_lost) {
                continue;
            }
            prop_assert_eq!(before, &after, "the tenant changes GET {}{}", host, path);
            for name in after.clusters() {
                let is_same = proxy.cluster(name) == baseline.proxy.cluster(name);
                prop_assert!(is_same, "the tenant changes the cluster {} of GET {}{}", name, host, path);
            }
        }
        check_all_ports(&mut proxy, case.entry)
    });
}

/// A browser may reuse the connection of the tenant's host for the bank's host, if the certificate has both names.
fn check_all_ports(proxy: &mut SharedProxy, entry: Entry) -> TestCaseResult {
    let has_class = matches!(entry.api, "nginx" | "standard");
    let owned = ["bank.test", "a.wild.test"].into_iter().chain(has_class.then_some("assigned.test"));
    for port in [80, 443, 8080, 8443].into_iter().filter(|_| !entry.is_sidecar()) {
        for host in owned.clone() {
            for (server_name, path) in [(host, "/admin"), (host, "/other"), ("other.test", "/admin")] {
                let outcome = proxy.request_at(port, server_name, host, path);
                let is_taken = outcome.is_routed_by("evil") || server_name == host && is_passed_through(&outcome);
                prop_assert!(!is_taken, "the tenant gets {}:{}{} by the SNI {}", host, port, path, server_name);
            }
        }
        // The bank has a login for this domain in the other APIs.
        let outcome = proxy.request_at(port, "evil.corp.test", "evil.corp.test", "/");
        prop_assert!(entry.api == "gateway-api" || !is_passed_through(&outcome), "port {} leaks the cookie", port);
    }
    Ok(())
}

/// Whether the connection goes to a backend. The bank has no routes for connections, so that is the tenant's.
fn is_passed_through(outcome: &Outcome) -> bool {
    outcome.route.is_none() && outcome.backends.iter().any(|name| name.starts_with("outbound|"))
}
