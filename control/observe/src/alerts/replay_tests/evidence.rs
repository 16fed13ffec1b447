//! An incident and a revision need evidence. These tests replay the recorded traffic of Gitea behind a gateway.
//!
//! In ordinary use, half of Gitea's responses are 401 or 404, and a rate limit rejects as many requests again. Gitea's
//! health check calls its database.

use proto::mesh::{Change, HistoryEntry, Resource, affected_call::Effect};

use super::{Proxy, Replay, micros, recording};

const PROXIES: [Proxy; 5] = [
    ("router", "edge", "edge-1"),
    ("sidecar", "gitea-1", "app-1"),
    ("sidecar", "postgres-1", "data-1"),
    ("sidecar", "redis-1", "data-1"),
    ("sidecar", "minio-1", "data-1"),
];

/// The application, just after a step of its rollout in revision 32.
async fn gitea() -> Replay {
    let mut mesh = Replay::new(&PROXIES, &["gitea", "minio", "postgres", "redis"], &recording("gitea_healthy")).await;
    mesh.change(32, "RolloutState", "gitea", Some(Effect::Rerouted));
    mesh
}

/// A variant: the recording of ordinary use, in which `edges` replace those from the gateway.
fn at_the_gateway(edges: &str) -> String {
    let edges = edges.replace(".svc", ".default.svc.cluster.local");
    let step = |step: &str| {
        let others = step.lines().filter(|line| !line.contains(" edge "));
        others.chain(edges.lines()).collect::<Vec<_>>().join("\n")
    };
    recording("gitea_healthy").split("\n\n").map(step).collect::<Vec<_>>().join("\n\n")
}

impl Replay {
    fn change(&mut self, revision: i64, kind: &str, name: &str, effect: Option<Effect>) {
        let resource = Some(Resource { kind: kind.into(), name: name.into(), ..Resource::default() });
        let changes = vec![Change { resource, ..Change::default() }];
        let entry = HistoryEntry { revision, time: micros(self.now), changes, ..HistoryEntry::default() };
        self.changes.insert(0, (entry, effect));
    }

    /// These services lose their endpoints, and all others have them.
    fn set_down(&mut self, names: &[&str]) {
        for service in &mut self.services {
            let proxies = if names.contains(&service.name.as_str()) { &[] } else { self.proxies };
            *service = super::service(&service.name, proxies);
        }
    }

    async fn assert_no_problem(&mut self, traffic: &str, seconds: u64) {
        for step in super::steps(traffic, seconds) {
            self.play(step, 5).await;
            assert!(self.problems.active.is_empty(), "{step}: {:#?}", self.problems.active);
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
async fn ordinary_use_with_idle_minutes_is_no_problem() {
    let mut mesh = gitea().await;
    let healthy = recording("gitea_healthy");
    for traffic in [healthy.as_str(), "", &healthy] {
        mesh.assert_no_problem(traffic, 120).await;
    }
}

#[tokio::test]
async fn clients_that_the_mesh_turns_away_are_no_problem() {
    let served = "outbound mtls edge gitea-1 gitea.svc succeeded=15 client_errors=15";
    for edges in [
        "outbound plaintext edge - gitea.svc redirected=5 unauthenticated=5 responded=5".to_owned(),
        format!("{served}\noutbound plaintext edge - gitea.svc denied=50 bad_request=9"),
        format!("{served}\noutbound plaintext edge - - no_route=50"),
        format!("{served}\ninbound plaintext - minio-1 minio.svc denied=9"),
    ] {
        gitea().await.assert_no_problem(&at_the_gateway(&edges), 70).await;
    }
}

#[tokio::test]
async fn a_rollout_that_brings_4xx_responses_is_named() {
    let mut mesh = gitea().await;
    mesh.play(&at_the_gateway("outbound mtls edge gitea-1 gitea.svc client_errors=30"), 60).await;
    mesh.assert_cause("gitea is degraded: 100 % of the requests get a 4xx status", Some(32));
}

#[tokio::test]
async fn an_untrusted_identity_provider_is_the_cause_itself() {
    let mut mesh = gitea().await;
    mesh.provider_failure = ("RouteSettings default/login", "login_failed{the_identity_provider_is_unavailable}");
    mesh.play(&recording("gitea_untrusted_provider"), 100).await;
    let summary = "RouteSettings default/login is failing: 100 % of the calls cannot be checked \
                   (the identity provider is unavailable); it affects gitea and edge.";
    assert_eq!(mesh.only_problem(), ("MeshProviderFailing", summary));
    assert_eq!(mesh.alerts(), [("MeshProviderFailing", true)]);
}

#[tokio::test]
async fn a_policy_that_denies_the_clients_of_a_gateway_is_an_incident() {
    let mut mesh = gitea().await;
    mesh.change(33, "AuthorizationPolicy", "gitea", Some(Effect::Denied));
    mesh.play(&at_the_gateway("outbound mtls edge gitea-1 gitea.svc denied=30"), 30).await;
    mesh.assert_cause("gitea denies calls", Some(33));
}

#[tokio::test]
async fn a_password_that_locks_all_clients_out_is_an_incident() {
    let mut mesh = gitea().await;
    mesh.change(33, "RouteSettings", "gitea", Some(Effect::Denied));
    let locked_out = at_the_gateway("outbound plaintext edge - gitea.svc unauthenticated=30");
    mesh.play(&locked_out, 100).await;
    mesh.assert_cause("gitea denies calls: 100 % of the calls lack a credential", Some(33));

    // The lockout outlasts the finest steps of the history.
    super::steps(&locked_out, 900).for_each(|step| mesh.receive(step));
    mesh.evaluate().await;
    mesh.assert_cause("gitea denies calls", None);
}

#[tokio::test]
async fn a_policy_that_denies_some_clients_is_an_incident_if_they_retry() {
    let mut mesh = gitea().await;
    mesh.change(33, "AuthorizationPolicy", "gitea", Some(Effect::Denied));
    let edges = "outbound mtls edge gitea-1 gitea.svc succeeded=7 client_errors=7
                 outbound plaintext edge - gitea.svc denied=300";
    mesh.play(&at_the_gateway(edges), 100).await;
    mesh.assert_cause("gitea denies calls", Some(33));
}

#[tokio::test]
async fn a_denial_of_all_clients_stays_an_incident_if_they_retry() {
    let mut mesh = gitea().await;
    mesh.play(&at_the_gateway("outbound plaintext edge - gitea.svc denied=300"), 150).await;
    mesh.assert_cause("gitea denies calls", None);
}

#[tokio::test]
async fn a_scanner_in_an_idle_minute_is_no_problem() {
    let mut mesh = gitea().await;
    mesh.play("", 60).await;
    mesh.assert_no_problem(&at_the_gateway("outbound plaintext edge - gitea.svc denied=50"), 30).await;
}

#[tokio::test]
async fn a_denied_database_comes_before_the_application_that_fails_with_it() {
    let mut mesh = gitea().await;
    mesh.change(33, "AuthorizationPolicy", "postgres", Some(Effect::Denied));
    mesh.set_down(&["gitea"]);
    for _ in 0..4 {
        mesh.play(&recording("gitea_wrong_policy"), 20).await;
        mesh.assert_cause("postgres denies calls", Some(33));
        assert_eq!(mesh.only_problem().0, "MeshServiceFailing");
    }
}

#[tokio::test]
async fn neither_a_policy_nor_its_rollback_explains_a_stopped_database() {
    for healthy_seconds in [10, 120] {
        let mut mesh = gitea().await;
        mesh.change(33, "AuthorizationPolicy", "postgres", Some(Effect::Denied));
        mesh.play(&recording("gitea_wrong_policy"), 30).await;
        mesh.change(34, "AuthorizationPolicy", "postgres", None);
        mesh.play(&recording("gitea_healthy"), healthy_seconds).await;
        let stopped = mesh.now;
        mesh.set_down(&["gitea", "postgres"]);
        mesh.play(&recording("gitea_stopped_postgres"), 20).await;
        mesh.assert_cause("postgres is down", None);
        assert!(mesh.problems.active[0].onset >= Some(stopped), "{:#?}", mesh.problems.active);
    }
}

/// In the recording, the clients give up before their requests count as hung.
#[tokio::test]
async fn a_firewall_before_the_application_points_to_the_network() {
    let mut mesh = gitea().await;
    for _ in 0..3 {
        mesh.play(&recording("gitea_firewall"), 30).await;
        mesh.assert_cause("gitea is unreachable (requests are stuck in the network", None);
    }
}

#[tokio::test]
async fn calls_that_never_arrive_point_to_the_network_and_refused_ones_to_the_application() {
    let hung = "gitea-1 gitea.svc active_requests=30 hung_requests=30 longest_wait_micros=9000000";
    let failed = "outbound plaintext edge gitea-1 gitea.svc server_errors=10";
    for (edges, start, revision) in [
        (format!("outbound mtls edge {hung}"), "gitea is unreachable (requests are stuck in the network", None),
        (format!("{failed} connect_timeout=10"), "gitea is unreachable (connection attempts time out", None),
        (format!("{failed} connect_refused=10"), "gitea refuses connections, so its application is down", None),
        (format!("outbound mtls edge {hung}\ninbound mtls edge {hung}"), "gitea hangs (in itself or in", Some(32)),
    ] {
        let mut mesh = gitea().await;
        mesh.play(&at_the_gateway(&edges), 30).await;
        mesh.assert_cause(start, revision);
    }
}
