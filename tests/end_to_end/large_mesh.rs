//! On-demand xDS: in a large mesh, a sidecar has only the hosts that its workload calls.

pub(crate) mod setup;

use futures_util::future::join_all;
use harness::{Mesh, eventually};

use self::setup::{Sidecar, backend, get, route, services, workloads};

/// More than a proxy gets without on-demand xDS.
const SERVICES: usize = 60;

async fn mesh_of(count: usize) -> Mesh {
    let mesh = Mesh::start(&["caller"]).await;
    mesh.apply_text("mesh.yaml", &(services(count) + &workloads(SERVICES).await)).await;
    mesh
}

impl Sidecar {
    /// Waits until it has the clusters of exactly these services.
    async fn expect_services(&self, expected: &[usize]) {
        eventually(&format!("the sidecar has the services {expected:?}"), || async {
            let clusters = get(self.admin, "localhost", "/config_dump").await;
            let loaded = (0..SERVICES).filter(|number| clusters.contains(&format!("|s{number}.default")));
            loaded.eq(expected.iter().copied()).then_some(())
        })
        .await;
    }

    async fn expect_standby_configuration(&self) {
        eventually("the sidecar has its standby configuration", || async {
            let metrics = get(self.admin, "localhost", "/stats/prometheus").await;
            (metrics.contains("standby_entries") && !metrics.contains("standby_entries 0")).then_some(())
        })
        .await;
    }

    async fn expect_response(&self, host: &str, expected: &str) {
        let matches = || async { (self.call(host).await == expected).then_some(()) };
        eventually(&format!("{host} returns {expected}"), matches).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_evicts_the_least_recently_used_hosts() {
    let mesh = mesh_of(SERVICES).await;
    let sidecar = Sidecar::start(&mesh, &["loaded-hosts-max=2", "host-load-timeout=1m"]).await;
    sidecar.expect_services(&[]).await;
    for host in ["s1", "s2.default:80"] {
        assert_eq!(sidecar.call(host).await, "200 v1", "the first request for {host}");
    }
    sidecar.expect_services(&[1, 2]).await;
    mesh.apply_text("route.yaml", &route(1, 0)).await;
    sidecar.expect_response("s1", "200 v2").await;
    assert_eq!(sidecar.call("s3.default.svc.cluster.local").await, "200 v1");
    sidecar.expect_services(&[1, 3]).await;
    assert_eq!(sidecar.call("s2.default:80").await, "200 v1", "an evicted host is loaded again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mesh_grows_and_shrinks_without_a_failed_request() {
    let mesh = mesh_of(3).await;
    let sidecar = Sidecar::start(&mesh, &["host-load-timeout=1m"]).await;
    sidecar.expect_services(&[0, 1, 2]).await;
    let traffic = async {
        loop {
            assert_eq!(sidecar.call("s1").await, "200 v1");
        }
    };
    let changes = async {
        mesh.apply_text("more.yaml", services(SERVICES).strip_prefix(&services(3)).unwrap()).await;
        sidecar.expect_services(&[1]).await;
        let hosts: Vec<_> = (0..SERVICES).map(|number| format!("s{number}")).collect();
        assert_eq!(join_all(hosts[1..].iter().map(|host| sidecar.call(host))).await, ["200 v1"; SERVICES - 1]);
        mesh.mesh(&["delete", "-f", &mesh.path("more.yaml")]).await.unwrap();
        sidecar.expect_services(&[0, 1, 2]).await;
    };
    tokio::select! {
        () = traffic => {}
        () = changes => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_control_plane_a_first_call_uses_the_standby_configuration() {
    let mut mesh = mesh_of(SERVICES).await;
    mesh.apply_text("route.yaml", &route(3, 0)).await;
    let sidecar = Sidecar::start(&mesh, &[]).await;
    sidecar.expect_response("s1", "200 v1").await;
    sidecar.expect_standby_configuration().await;
    mesh.kill_server();
    assert_eq!(sidecar.call("s2.default").await, "200 v1");

    let sidecar = sidecar.restart(&mesh, &[]).await;
    assert_eq!(sidecar.call("s1").await, "200 v1", "a host from the on-disk cache");
    assert_eq!(sidecar.call("s3").await, "200 v2", "a first call follows the host's routes, also after a restart");
    assert_eq!(sidecar.call(&backend("outside").await.to_string()).await, "200 outside");
    let rejection = sidecar.call("missing.default").await;
    assert!(rejection.starts_with("503 the control plane does not respond"), "{rejection}");

    mesh.restart_server().await;
    mesh.apply_text("route.yaml", &route(2, 0)).await;
    sidecar.expect_response("s2.default", "200 v2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_names_do_not_evict_hosts() {
    let mesh = mesh_of(SERVICES).await;
    let sidecar = Sidecar::start(&mesh, &["loaded-hosts-max=40", "host-load-timeout=1m"]).await;
    sidecar.expect_response("s1", "200 v1").await;
    for number in 0..50 {
        assert!(sidecar.call(&format!("x{number}.default.svc.cluster.local")).await.starts_with("502 no service"));
    }
    sidecar.expect_services(&[1]).await;
}
