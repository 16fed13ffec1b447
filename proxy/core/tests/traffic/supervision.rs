//! The proxy's long-running tasks, and what their failures do.

use std::sync::atomic::Ordering::Relaxed;

use proto::envoy::config::cluster::v3::cluster::DiscoveryType;
use proxy::{Config, HealthCheck, InboundPort};
use tasks::{Supervisor, TaskGroup};
use tempfile::{TempDir, tempdir};
use tokio_util::sync::CancellationToken;

use crate::{
    app::{free_port, get, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{dns_cluster, http_listener, manager, route_to, table},
};

/// A registered proxy with most kinds of tasks, and a group for further ones under its supervisor.
async fn start(mesh: &Mesh, dir: &TempDir) -> (Proxy, TaskGroup) {
    let port = free_port();
    mesh.state.put("dns", &dns_cluster("dns", DiscoveryType::StrictDns, "localhost", 80));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("dns")]));
    let supervisor = Supervisor::default();
    let config = Config {
        supervisor: supervisor.clone(),
        inbound: vec![InboundPort {
            name: "http".to_owned(),
            protocol: "http".to_owned(),
            bind: local(port),
            app_port: 80,
        }],
        health: HealthCheck::None,
        workload_api: Some(dir.path().join("spiffe.sock")),
        access_log: Some(proxy::AccessLogTarget::File(dir.path().join("access.log"))),
        ..mesh.config("client", dir)
    };
    let proxy = Proxy::ready(config).await;
    eventually("the workload is registered", async || !mesh.state.registered.lock().unwrap().is_empty()).await;
    (proxy, supervisor.group(CancellationToken::new()))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_name_each_task() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let (proxy, _) = start(&mesh, &dir).await;
    let metrics = proxy.metrics().await;
    let up = metrics.lines().filter_map(|line| line.strip_prefix("meshstore_task_up{task=\"")?.strip_suffix("\"} 1"));
    let expected = "accept access-log admin ads certificate-renewal configuration-cache control-plane-connection \
                    dns-lookup ext-authz-cache idle-connections jwt-bundle memory metric-expiry overload probe-watch rate-limits registration registration-entries \
                    reports request-export span-export standby-configuration worker workload-api workload-health-check";
    assert_eq!(up.collect::<Vec<_>>().join(" "), expected);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_is_not_ready_while_a_task_is_down() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let (proxy, tasks) = start(&mesh, &dir).await;
    tasks.spawn_restarting("flaky", || async {});
    eventually("readiness names the task", async || {
        let response = get(proxy.admin, "/ready", &[]).await.unwrap();
        response.status == 503 && response.body == "tasks are down: flaky\n"
    })
    .await;
    assert!(!proxy.metrics().await.contains("meshstore_task_failures_total{task=\"flaky\"} 0\n"));
    tasks.shutdown().await;
    assert_eq!(get(proxy.admin, "/ready", &[]).await.unwrap().status, 200);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_fatal_failure_the_proxy_deregisters_and_exits_with_an_error() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let (proxy, tasks) = start(&mesh, &dir).await;
    tasks.spawn("critical", async { panic!("a bug") });
    assert_eq!(proxy.failure().await.to_string(), "task critical panicked: a bug");
    assert_eq!(mesh.state.deregistered.load(Relaxed), 1);
}
