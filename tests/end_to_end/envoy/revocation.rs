//! A workload is revoked: our proxy closes its connections, and neither our proxy nor an Envoy accepts another. Other
//! workloads are unaffected.

use std::{net::SocketAddr, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use harness::{Mesh, eventually, free_port};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tls::{Credentials, ExpectedPeer, Svid, TrustBundle};
use tokio::{net::TcpStream, task::JoinHandle};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

use super::{
    envoy_binary,
    headers::{start_echo, start_proxy},
    obtain,
    rotation::Load,
};

const SERVICE: &str = "
apiVersion: v1
kind: Service
metadata: {name: ours}
spec: {selector: {app: ours}, ports: [{name: http, port: 80, targetPort: http}]}
---
apiVersion: v1
kind: Service
metadata: {name: envoy}
spec: {selector: {app: envoy}, ports: [{name: http, port: 80, targetPort: http}]}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {mtls: {mode: STRICT}}
";

/// A workload without a proxy.
#[derive(Clone)]
pub(crate) struct Workload(Credentials);

impl Workload {
    pub(crate) async fn join(mesh: &Mesh, service_account: &str) -> Self {
        let token = mesh.create_token(&format!("default/{service_account}"), &[]).await;
        let svid = obtain(mesh.address(), &mesh.trust_bundle(), std::fs::read_to_string(token).unwrap().trim()).await;
        let bundle = TrustBundle::from_pem(svid.roots.as_bytes()).unwrap();
        let svid = Svid::from_pem(svid.chain.as_bytes(), svid.key.as_bytes()).unwrap();
        Self(Credentials::new(bundle, Some(svid)).unwrap())
    }

    pub(crate) async fn connect(&self, to: SocketAddr) -> Option<Connection> {
        let config = tls::client_config(&self.0, ExpectedPeer::OwnTrustDomain, &[b"http/1.1"]);
        let name = ServerName::try_from("echo").unwrap();
        let stream = TlsConnector::from(config).connect(name, TcpStream::connect(to).await.ok()?).await.ok()?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.ok()?;
        let driver = tokio::spawn(async move { drop(connection.await) });
        let mut connection = Connection { sender, driver };
        // In TLS 1.3, a client sees its rejection only when it reads the first response.
        connection.get().await.is_some_and(|status| status < 500).then_some(connection)
    }
}

/// An open connection.
pub(crate) struct Connection {
    sender: SendRequest<Empty<Bytes>>,
    driver: JoinHandle<()>,
}

impl Connection {
    /// Waits until the peer has closed it.
    pub(crate) async fn closed(self) {
        self.driver.await.unwrap();
    }

    async fn get(&mut self) -> Option<u16> {
        self.sender.ready().await.ok()?;
        let request = http::Request::get("/").header("host", "echo").body(Empty::new()).unwrap();
        let response = self.sender.send_request(request).await.ok()?;
        let status = response.status().as_u16();
        response.into_body().collect().await.ok()?;
        Some(status)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_revoked_workload_is_rejected() {
    let mut mesh = Mesh::start(&["ours", "envoy"]).await;
    mesh.apply_text("echo.yaml", SERVICE).await;
    let app = start_echo().await;
    let servers = [("ours", None, free_port()), ("envoy", Some(envoy_binary()), free_port())];
    for (name, binary, inbound) in &servers {
        let flags = [format!("--inbound=http={inbound}:{}", app.port()), format!("--labels=app={name}")];
        start_proxy(&mut mesh, "sidecar", name, binary.as_deref(), &flags).await;
    }
    let servers = servers.map(|(name, _, inbound)| (name, inbound));
    let stolen = Workload::join(&mesh, "shop").await;
    let unrevoked = Workload::join(&mesh, "orders").await;
    let mut connections = Vec::new();
    for (name, inbound) in servers {
        for workload in [&stolen, &unrevoked] {
            let connected = || workload.connect(inbound);
            connections.push(eventually(&format!("a connection to {name}"), connected).await);
        }
    }
    let [stolen_at_ours, mut unrevoked_at_ours, _stolen_at_envoy, mut unrevoked_at_envoy] =
        <[Connection; 4]>::try_from(connections).ok().unwrap();

    let load = {
        let unrevoked = unrevoked.clone();
        Load::start_with(&servers, move |to| {
            let unrevoked = unrevoked.clone();
            async move { unrevoked.connect(to).await.map(|_| 200) }
        })
    };
    let printed = mesh.command("identity", &["revoke", "default/shop", "--reason", "stolen"]).await.unwrap();
    assert!(
        printed.starts_with("Revoked: 1 certificate\n") && printed.contains("token create default/shop"),
        "{printed}"
    );
    let closed = tokio::time::timeout(Duration::from_secs(20), stolen_at_ours.closed()).await;
    closed.expect("our proxy closes the open connection");
    for (name, inbound) in servers {
        eventually(&format!("{name} rejects the workload"), || async {
            stolen.connect(inbound).await.is_none().then_some(())
        })
        .await;
    }
    for connection in [&mut unrevoked_at_ours, &mut unrevoked_at_envoy] {
        assert_eq!(connection.get().await, Some(200), "the connection of another workload stays open");
    }
    let sent = load.sent.load(Ordering::Relaxed);
    eventually("more requests of others", || async { (load.sent.load(Ordering::Relaxed) > sent + 20).then_some(()) })
        .await;
    let (sent, failures) = load.stop().await;
    assert!(
        failures.is_empty(),
        "{} of {sent} requests failed: {:?}",
        failures.len(),
        &failures[..failures.len().min(5)]
    );

    // The revocation persists after a restart, and a new token lets the workload rejoin.
    mesh.restart_server().await;
    let listed = mesh.json("identity", &["list", "default/shop"]).await;
    assert!(listed["certificates"][0]["revoked"].to_string().contains("stolen"), "{listed}");
    for (name, inbound) in servers {
        assert!(stolen.connect(inbound).await.is_none(), "{name}");
    }
    let again = Workload::join(&mesh, "shop").await;
    for (name, inbound) in servers {
        assert!(again.connect(inbound).await.is_some(), "{name}");
    }
}
