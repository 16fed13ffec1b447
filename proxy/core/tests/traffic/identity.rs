//! Certificates and registration.

use std::{net::SocketAddr, os::unix::fs::PermissionsExt, sync::atomic::Ordering::Relaxed, time::Duration};

use proxy::Config;
use tempfile::{TempDir, tempdir};

use crate::{
    app::{App, free_port, get, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{assignment, cluster, http_listener, manager, roots, route_to, table},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_used_once_and_the_certificate_is_renewed() {
    let mesh = Mesh::with_lifetime(Duration::from_secs(4));
    let dir = tempdir().unwrap();
    let port = free_port();
    let app = App::echo("a").await;
    mesh.state.put("a", &cluster("a"));
    mesh.state.put("a", &assignment("a", &[app.address]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("a")]));
    let proxy = Proxy::ready(mesh.config("client", &dir)).await;
    eventually("two renewals", async || *mesh.state.issued.borrow() >= 3).await;
    assert_eq!(get(local(port), "/", &[]).await.unwrap().status, 200);
    let certs = get(proxy.admin, "/certs", &[]).await.unwrap().body;
    assert!(certs.contains("spiffe://cluster.local/ns/default/sa/client") && !certs.contains("PRIVATE"), "{certs}");
    let file = dir.path().join("client/identity.pem");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_token_or_certificate_the_proxy_does_not_start() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let mut config = mesh.config("client", &dir);
    config.token = None;
    let error = Box::pin(proxy::run(config, tokio_util::sync::CancellationToken::new())).await.unwrap_err();
    assert!(matches!(error, proxy::ProxyError::Identity(_)), "{error}");
    assert!(error.to_string().contains("a join token is needed"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_control_plane_rotates_the_trust_bundle() {
    let mesh = Mesh::start();
    let other = Mesh::start();
    let dir = tempdir().unwrap();
    let proxy = Proxy::start(mesh.config("client", &dir));
    let saved = || std::fs::read_to_string(dir.path().join("client/roots.pem")).unwrap_or_default();
    eventually("a certificate", async || saved() == mesh.state.root()).await;
    let both = mesh.state.root() + &other.state.root();
    mesh.state.put("ROOTCA", &roots(&both));
    eventually("the roots", async || saved() == both).await;
    mesh.state.put("ROOTCA", &roots("no PEM"));
    eventually("a NACK", async || mesh.state.nacks.lock().unwrap().iter().any(|text| text.contains("ROOTCA"))).await;
    assert_eq!(saved(), both);
    proxy.stop().await;
}

/// A sidecar whose inbound listener forwards to `app`.
fn sidecar(mesh: &Mesh, dir: &TempDir, app: SocketAddr) -> Config {
    let inbound = free_port();
    mesh.state.put("app", &cluster("app"));
    mesh.state.put("app", &assignment("app", &[app]));
    mesh.state.put("http", &http_listener("http", inbound, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("app")]));
    let mut config = mesh.config("reviews", dir);
    config.labels = [("app".to_owned(), "reviews".to_owned())].into();
    config.inbound = vec![proxy::InboundPort {
        name: "http".to_owned(),
        protocol: "http".to_owned(),
        bind: local(inbound),
        app_port: app.port(),
    }];
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_registers_its_workload_again() {
    let mut mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let app = App::echo("a").await;
    let config = sidecar(&mesh, &dir, app.address);
    let bind = config.inbound[0].bind.port();
    let proxy = Proxy::start(config);
    eventually("registered", async || !mesh.state.registered.lock().unwrap().is_empty()).await;
    let workload = mesh.state.registered.lock().unwrap()[0].clone();
    assert_eq!((workload.name.as_str(), workload.service_account.as_str()), ("reviews", "reviews"));
    assert_eq!((workload.ports["http"], workload.labels["app"].as_str()), (u32::from(bind), "reviews"));
    assert_eq!(workload.address, "127.0.0.1");
    mesh.kill();
    mesh.resume();
    eventually("registered again", async || mesh.state.registered.lock().unwrap().len() >= 2).await;
    proxy.stop().await;
    assert_eq!(mesh.state.deregistered.load(Relaxed), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_is_registered_only_while_it_is_ready() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let address = local(free_port());
    let config = sidecar(&mesh, &dir, address);
    let taken = std::net::TcpListener::bind(config.inbound[0].bind).unwrap();
    let proxy = Proxy::start(config.clone());
    let registered = || mesh.state.registered.lock().unwrap().len();
    let app = std::net::TcpListener::bind(address).unwrap();
    eventually("a certificate", async || *mesh.state.issued.borrow() > 0).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(registered(), 0, "the inbound port belongs to another process");
    drop(taken);
    eventually("registered", async || registered() == 1).await;

    drop(app);
    // The rejected request is noticed before the next regular check.
    let status = get(config.inbound[0].bind, "/", &[]).await.unwrap().status;
    assert_eq!(status, 503);
    eventually("deregistered", async || mesh.state.deregistered.load(Relaxed) == 1).await;
    let _app = std::net::TcpListener::bind(address).unwrap();
    eventually("registered again", async || registered() == 2).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_is_registered_only_while_its_readiness_probe_passes() {
    use proto::mesh::{HttpProbe, Probe, probe::Request};
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let (app, status) = App::with_health("a", 503).await;
    mesh.state.probe.send_replace(Some(Probe {
        timeout_seconds: 20,
        address: app.address.to_string(),
        request: Some(Request::Http(HttpProbe { path: "/health".to_owned(), ..HttpProbe::default() })),
        ..Probe::default()
    }));
    let proxy = Proxy::ready(sidecar(&mesh, &dir, app.address)).await;
    let registered = || mesh.state.registered.lock().unwrap().len();
    eventually("two probes", async || app.hits() >= 2).await;
    assert_eq!(registered(), 0);
    status.store(200, Relaxed);
    eventually("registered", async || registered() == 1).await;
    status.store(503, Relaxed);
    eventually("deregistered", async || mesh.state.deregistered.load(Relaxed) == 1).await;
    mesh.state.probe.send_replace(None);
    eventually("registered without a probe", async || registered() == 2).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_fails_over_to_a_discovered_server() {
    let mut first = Mesh::start();
    let dir = tempdir().unwrap();
    let app = App::echo("a").await;
    let second = first.another();
    *first.state.servers.lock().unwrap() = vec![first.address, second.address];
    let port = free_port();
    first.state.put("http", &http_listener("http", port, &manager("routes")));
    first.state.put("routes", &table("routes", vec![]));
    let proxy = Proxy::ready(first.config("client", &dir)).await;
    let discovered = dir.path().join("client/servers");
    eventually("discovered", async || std::fs::read_to_string(&discovered).is_ok_and(|text| text.lines().count() == 2))
        .await;
    first.kill();
    first.state.put("app", &cluster("app"));
    first.state.put("app", &assignment("app", &[app.address]));
    first.state.put("routes", &table("routes", vec![route_to("app")]));
    eventually("the change arrives", async || get(local(port), "/", &[]).await.is_ok_and(|r| r.status == 200)).await;
    proxy.stop().await;
}
