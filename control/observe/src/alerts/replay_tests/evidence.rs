//! An incident and a revision need evidence. The traffic is written by hand, after that of Gitea behind a gateway.
//!
//! Gitea's health check calls its database, and Gitea responds with 4xx in ordinary use.

use proto::mesh::{Change, HistoryEntry, Resource, affected_call::Effect};

use super::{Proxy, Replay, micros};

const PROXIES: [Proxy; 4] = [
    ("router", "edge", "edge-1"),
    ("sidecar", "gitea-1", "app-1"),
    ("sidecar", "postgres-1", "db-1"),
    ("sidecar", "minio-1", "db-1"),
];
const SERVED: &str = "outbound mtls edge gitea-1 gitea.svc succeeded=8 client_errors=2
                      inbound mtls edge gitea-1 gitea.svc succeeded=8 client_errors=2";
const QUERIES: &str =
    "outbound mtls gitea-1 postgres-1 postgres.svc open_connections=2 tcp_received_bytes=900 tcp_sent_bytes=900";
/// The caller's proxy sees a reset.
const DENIED_QUERIES: &str = "outbound mtls gitea-1 postgres-1 postgres.svc connections=1 failed_connections=1 reset=1
                              inbound mtls gitea-1 postgres-1 postgres.svc denied=1";
const ERRORS: &str = "outbound mtls edge gitea-1 gitea.svc server_errors=10";
const NO_GITEA: &str = "outbound plaintext edge - gitea.svc server_errors=10 no_endpoint=10";

fn step(lines: &[&str]) -> String {
    lines.join("\n").replace(".svc", ".default.svc.cluster.local")
}

/// The application, just after a step of its rollout in revision 32.
async fn gitea() -> Replay {
    let mut mesh = Replay::new(&PROXIES, &["gitea", "minio", "postgres"], &step(&[SERVED, QUERIES])).await;
    mesh.change(32, "RolloutState", "gitea", Some(Effect::Rerouted));
    mesh
}

impl Replay {
    fn change(&mut self, revision: i64, kind: &str, name: &str, effect: Option<Effect>) {
        let resource = Some(Resource { kind: kind.into(), name: name.into(), ..Resource::default() });
        let changes = vec![Change { resource, ..Change::default() }];
        let entry = HistoryEntry { revision, time: micros(self.now), changes, ..HistoryEntry::default() };
        self.changes.insert(0, (entry, effect));
    }

    fn set_running(&mut self, names: &[&str]) {
        for service in &mut self.services {
            let proxies = if names.contains(&service.name.as_str()) { self.proxies } else { &[] };
            *service = super::service(&service.name, proxies);
        }
    }

    #[track_caller]
    fn assert_cause(&self, start: &str, revision: Option<i64>) {
        let (_, summary) = self.only_problem();
        let named = summary.split_once("revision").map(|(_, named)| named.to_owned());
        assert!(summary.starts_with(start), "{summary}");
        assert_eq!(named, revision.map(|revision| format!(" {revision}.")), "{summary}");
    }
}

#[tokio::test]
async fn ordinary_use_is_no_problem() {
    let cases: [&[&str]; 6] = [
        &[SERVED, "outbound mtls gitea-1 minio-1 minio.svc succeeded=3 client_errors=1"],
        &[SERVED, "outbound plaintext edge - gitea.svc limited=25"],
        &["outbound plaintext edge - gitea.svc redirected=5 unauthenticated=5 responded=5"],
        // A scanner at the gateway, and a rejected plaintext client.
        &[SERVED, "outbound plaintext edge - gitea.svc denied=50 bad_request=9"],
        &[SERVED, "outbound plaintext edge - - no_route=50"],
        &[SERVED, "inbound plaintext - minio-1 minio.svc denied=9"],
    ];
    for lines in cases {
        let mut mesh = gitea().await;
        for _ in 0..16 {
            mesh.play(&step(&[lines, &[QUERIES]].concat()), 5).await;
            assert!(mesh.problems.active.is_empty(), "{lines:?}: {:#?}", mesh.problems.active);
        }
    }
}

#[tokio::test]
async fn a_rollout_that_brings_4xx_responses_is_named() {
    let mut mesh = gitea().await;
    mesh.play(&step(&["outbound mtls edge gitea-1 gitea.svc client_errors=10", QUERIES]), 60).await;
    mesh.assert_cause("gitea is degraded: 100 % of the requests get a 4xx status", Some(32));
}

#[tokio::test]
async fn an_untrusted_identity_provider_is_the_cause_itself() {
    let mut mesh = gitea().await;
    mesh.provider_failure = ("RouteSettings default/login", "login_failed{the_identity_provider_is_unavailable}");
    mesh.play(&step(&[SERVED, QUERIES, "outbound plaintext edge - gitea.svc provider_failed=10"]), 90).await;
    let summary = "RouteSettings default/login is failing: 50 % of the calls cannot be checked \
                   (the identity provider is unavailable); it affects gitea and edge.";
    assert_eq!(mesh.only_problem(), ("MeshProviderFailing", summary));
    assert_eq!(mesh.alerts(), [("MeshProviderFailing", true)]);
}

#[tokio::test]
async fn a_policy_that_denies_the_clients_of_a_gateway_is_an_incident() {
    let mut mesh = gitea().await;
    mesh.change(33, "AuthorizationPolicy", "gitea", Some(Effect::Denied));
    mesh.play(&step(&["outbound mtls edge gitea-1 gitea.svc denied=10", QUERIES]), 30).await;
    mesh.assert_cause("gitea denies calls", Some(33));
}

#[tokio::test]
async fn a_denied_database_comes_before_the_application_that_fails_with_it() {
    let mut mesh = gitea().await;
    mesh.change(33, "AuthorizationPolicy", "postgres", Some(Effect::Denied));
    mesh.play(&step(&[ERRORS, DENIED_QUERIES]), 10).await;
    mesh.assert_cause("postgres denies calls", Some(33));
    mesh.set_running(&["minio", "postgres"]);
    mesh.play(&step(&[NO_GITEA, DENIED_QUERIES]), 30).await;
    mesh.assert_cause("postgres denies calls", Some(33));
    assert_eq!(mesh.only_problem().0, "MeshServiceFailing");
}

#[tokio::test]
async fn neither_a_policy_nor_its_rollback_explains_a_stopped_database() {
    for healthy_seconds in [10, 120] {
        let mut mesh = gitea().await;
        mesh.change(33, "AuthorizationPolicy", "postgres", Some(Effect::Denied));
        mesh.play(&step(&[ERRORS, DENIED_QUERIES]), 30).await;
        mesh.change(34, "AuthorizationPolicy", "postgres", None);
        mesh.play(&step(&[SERVED, QUERIES]), healthy_seconds).await;
        let stopped = mesh.now;
        mesh.set_running(&["minio"]);
        let no_postgres = "outbound plaintext gitea-1 - postgres.svc connections=2 failed_connections=2 no_endpoint=2";
        mesh.play(&step(&[NO_GITEA, no_postgres]), 20).await;
        mesh.assert_cause("postgres is down", None);
        assert!(mesh.problems.active[0].onset >= Some(stopped), "{:#?}", mesh.problems.active);
    }
}

#[tokio::test]
async fn calls_that_never_arrive_point_to_the_network_and_refused_ones_to_the_application() {
    let hung = "gitea-1 gitea.svc active_requests=10 hung_requests=10 longest_wait_micros=9000000";
    let failed = "outbound plaintext edge gitea-1 gitea.svc server_errors=4";
    for (lines, start, revision) in [
        (format!("outbound mtls edge {hung}"), "gitea is unreachable (requests are stuck in the network", None),
        (format!("{failed} connect_timeout=4"), "gitea is unreachable (connection attempts time out", None),
        (format!("{failed} connect_refused=4"), "gitea refuses connections, so its application is down", None),
        (format!("outbound mtls edge {hung}\ninbound mtls edge {hung}"), "gitea hangs (in itself or in", Some(32)),
    ] {
        let mut mesh = gitea().await;
        mesh.play(&step(&[&lines, QUERIES]), 30).await;
        mesh.assert_cause(start, revision);
    }
}
