//! Mutual TLS between two proxies.

use std::time::Duration;

use tempfile::{TempDir, tempdir};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use crate::{
    app::{App, free_port, get, local, send},
    mesh::{Mesh, Proxy, eventually},
    protected::{receive, streaming_app},
    resources::{
        Mode, assignment, cluster, h2_cluster, http_listener, inbound_listener, manager, mesh_assignment, mesh_cluster,
        roots, route_to, table,
    },
};

const SERVER: &str = "spiffe://cluster.local/ns/default/sa/server";

struct ProxyPair {
    mesh: Mesh,
    client: Proxy,
    server: Proxy,
    outbound: u16,
    inbound: u16,
    _app: App,
    dir: TempDir,
}

/// A client's proxy, and the proxy of an application that accepts clients in `mode`.
async fn pair(mode: Mode, peers: &[&str], h2: bool) -> ProxyPair {
    pair_in(Mesh::start(), mode, peers, h2).await
}

async fn pair_in(mesh: Mesh, mode: Mode, peers: &[&str], h2: bool) -> ProxyPair {
    let dir = tempdir().unwrap();
    let app = App::echo("app").await;
    let outbound = free_port();
    let inbound = free_port();
    mesh.state.put_for("server", "local", &cluster("local"));
    mesh.state.put_for("server", "local", &assignment("local", &[app.address]));
    mesh.state.put_for("server", "inbound", &inbound_listener("inbound", inbound, "in", mode));
    mesh.state.put_for("server", "in", &table("in", vec![route_to("local")]));
    let (base, alpn) = if h2 { (h2_cluster("remote"), "h2") } else { (cluster("remote"), "http/1.1") };
    mesh.state.put_for("client", "remote", &mesh_cluster("remote", peers, base, &[alpn]));
    mesh.state.put_for("client", "remote", &mesh_assignment("remote", &[local(inbound)]));
    mesh.state.put_for("client", "out", &table("out", vec![route_to("remote")]));
    mesh.state.put_for("client", "outbound", &http_listener("outbound", outbound, &manager("out")));
    let server = Proxy::ready(mesh.config("server", &dir)).await;
    let client = Proxy::ready(mesh.config("client", &dir)).await;
    ProxyPair { mesh, client, server, outbound, inbound, _app: app, dir }
}

impl ProxyPair {
    async fn stop(self) {
        self.client.stop().await;
        self.server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_get_the_peer_identity() {
    for h2 in [false, true] {
        let pair = pair(Mode::Strict, &[SERVER], h2).await;
        let response = get(local(pair.outbound), "/", &[("x-forwarded-client-cert", "By=forged")]).await.unwrap();
        let by = format!("x-forwarded-client-cert: By={SERVER};Hash=");
        let uri = ";URI=spiffe://cluster.local/ns/default/sa/client";
        let has_header = response.body.lines().any(|line| line.starts_with(&by) && line.ends_with(uri));
        assert!(response.status == 200 && has_header, "{response:?}");
        assert!(!response.body.contains("x-envoy-peer-metadata"), "{response:?}");

        let inbound = pair.server.metrics().await;
        let sample = inbound.lines().find(|line| line.starts_with("istio_requests_total")).unwrap();
        for label in [
            "reporter=\"destination\"",
            "source_workload=\"client\"",
            "source_principal=\"spiffe://cluster.local/ns/default/sa/client\"",
            "connection_security_policy=\"mutual_tls\"",
            "response_code=\"200\"",
        ] {
            assert!(sample.contains(label), "{label} {sample}");
        }
        let outbound = pair.client.metrics().await;
        let sample = outbound.lines().find(|line| line.starts_with("istio_requests_total")).unwrap();
        for label in [
            "reporter=\"source\"",
            "source_workload=\"client\"",
            "destination_workload=\"reviews-v1\"",
            "destination_version=\"v1\"",
            &format!("destination_principal=\"{SERVER}\""),
        ] {
            assert!(sample.contains(label), "{label} {sample}");
        }
        assert!(
            outbound
                .lines()
                .any(|line| line.starts_with("istio_request_duration_milliseconds_bucket{")
                    && line.contains("le=\"0.5\"")),
            "{outbound}"
        );
        pair.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_rejects_plaintext_and_permissive_accepts_it() {
    let strict = pair(Mode::Strict, &[SERVER], false).await;
    assert!(get(local(strict.inbound), "/", &[]).await.is_err());
    strict.stop().await;
    let permissive = pair(Mode::Permissive, &[SERVER], false).await;
    let response = get(local(permissive.inbound), "/", &[("x-forwarded-client-cert", "By=forged")]).await.unwrap();
    assert!(response.status == 200 && !response.body.contains("x-forwarded-client-cert"), "{response:?}");
    assert_eq!(get(local(permissive.outbound), "/", &[]).await.unwrap().status, 200);
    permissive.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_outcome_of_a_sidecar_reaches_no_application() {
    for h2 in [false, true] {
        let pair = pair(Mode::Permissive, &[SERVER], h2).await;
        pair.mesh.state.put_for("server", "in", &table("in", Vec::new()));
        for port in [pair.outbound, pair.inbound] {
            let has_no_route = async || get(local(port), "/", &[]).await.is_ok_and(|reply| reply.status == 404);
            eventually("the sidecar replies itself", has_no_route).await;
            let reply = get(local(port), "/", &[]).await.unwrap();
            assert!(!reply.headers.contains_key("x-meshstore-workload-closed"), "{reply:?}");
        }
        pair.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_with_another_identity_gets_no_request() {
    let pair = pair(Mode::Strict, &["spiffe://cluster.local/ns/default/sa/other"], false).await;
    let response = get(local(pair.outbound), "/", &[]).await.unwrap();
    assert_eq!(response.status, 503);
    assert!(pair.client.metrics().await.contains("response_flags=\"UF\""));
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stricter_policy_closes_plaintext_connections() {
    let pair = pair(Mode::Permissive, &[SERVER], false).await;
    assert_eq!(get(local(pair.inbound), "/", &[]).await.unwrap().status, 200);
    let strict = inbound_listener("inbound", pair.inbound, "in", Mode::Strict);
    pair.mesh.state.put_for("server", "inbound", &strict);
    eventually("plaintext is refused", async || get(local(pair.inbound), "/", &[]).await.is_err()).await;
    eventually("mTLS still works", async || get(local(pair.outbound), "/", &[]).await.unwrap().status == 200).await;
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_certificates_expire() {
    let call_through_three_renewals = async |h2| {
        let pair = pair_in(Mesh::with_lifetime(Duration::from_secs(12)), Mode::Strict, &[SERVER], h2).await;
        while *pair.mesh.state.issued.borrow() < 8 {
            let response = send(local(pair.outbound), http::Method::POST, "/", &[], "order".into()).await.unwrap();
            assert_eq!(response.status, 200, "{response:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        pair.stop().await;
    };
    tokio::join!(call_through_three_renewals(false), call_through_three_renewals(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_stream_outlives_the_certificates_of_its_handshake() {
    let stream_through_renewals = async |h2| {
        let pair = pair_in(Mesh::with_lifetime(Duration::from_secs(20)), Mode::Strict, &[SERVER], h2).await;
        let app = streaming_app().await;
        pair.mesh.state.put_for("server", "local", &assignment("local", &[app.address]));
        eventually("the endpoint is replaced", async || {
            get(local(pair.outbound), "/", &[])
                .await
                .is_ok_and(|response| response.status == 200 && !response.body.contains("x-forwarded"))
        })
        .await;
        let mut upload = TcpStream::connect(local(pair.outbound)).await.unwrap();
        upload.write_all(b"POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n").await.unwrap();
        receive(&mut upload, "\r\n\r\n").await.unwrap();
        // Each proxy renews at half of the lifetime, so its third renewal comes after the first certificate has
        // expired.
        let mut issued = pair.mesh.state.issued.subscribe();
        let at_handshake = *issued.borrow();
        issued.wait_for(|issued| *issued >= at_handshake + 7).await.unwrap();
        upload.write_all(b"4\r\nping\r\n").await.unwrap();
        assert!(receive(&mut upload, "ping").await.is_some(), "h2: {h2}");
        drop(upload);
        pair.stop().await;
    };
    tokio::join!(stream_through_renewals(false), stream_through_renewals(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_outlives_a_ca_rotation() {
    /// The control plane removes a CA this long after the last renewal.
    const REMOVAL_DELAY: Duration = Duration::from_secs(6);
    let stream_through_rotation = async |h2| {
        let pair = pair(Mode::Strict, &[SERVER], h2).await;
        let state = &pair.mesh.state;
        let app = streaming_app().await;
        state.put_for("server", "local", &assignment("local", &[app.address]));
        eventually("the endpoint is replaced", async || {
            get(local(pair.outbound), "/", &[])
                .await
                .is_ok_and(|response| response.status == 200 && !response.body.contains("x-forwarded"))
        })
        .await;
        let mut upload = TcpStream::connect(local(pair.outbound)).await.unwrap();
        upload.write_all(b"POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n").await.unwrap();
        receive(&mut upload, "\r\n\r\n").await.unwrap();

        let mut issued = state.issued.subscribe();
        let before = *issued.borrow();
        let new = state.rotate();
        state.put("ROOTCA", &roots(&(new.clone() + &state.root())));
        issued.wait_for(|issued| *issued >= before + 2).await.unwrap();
        tokio::time::sleep(REMOVAL_DELAY).await;
        state.put("ROOTCA", &roots(&new));
        for proxy in ["client", "server"] {
            let saved = pair.dir.path().join(proxy).join("roots.pem");
            eventually("the old root is removed", async || std::fs::read_to_string(&saved).is_ok_and(|pem| pem == new))
                .await;
        }
        upload.write_all(b"4\r\nping\r\n").await.unwrap();
        assert!(receive(&mut upload, "ping").await.is_some(), "h2: {h2}");
        drop(upload);
        pair.stop().await;
    };
    tokio::join!(stream_through_rotation(false), stream_through_rotation(true));
}
