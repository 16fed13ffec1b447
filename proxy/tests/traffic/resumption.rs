//! TLS session resumption for TCP connections between proxies. The test is the other proxy, and never renews its certificate.

use std::{io, sync::Arc, time::Duration};

use tempfile::tempdir;
use tls::{ClientAuth, ExpectedPeer, SessionCache};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        ClientConfig,
        HandshakeKind::{self, Full, Resumed},
    },
};

use crate::{
    app::{App, free_port, local},
    mesh::{Mesh, Proxy},
    resources::{
        Mode, assignment, cluster, inbound_listener, mesh_assignment, mesh_cluster, route_to, table, tcp_listener,
    },
};

const PEER: &str = "spiffe://cluster.local/ns/default/sa/peer";
const TCP_ALPN: &[u8] = b"meshstore-peer-metadata/1";
const LIFETIME: Duration = Duration::from_secs(8);

/// Returns the kind of the handshake, and whether the application has responded. `metadata` precedes the request.
async fn call(config: &Arc<ClientConfig>, port: u16, metadata: &[u8]) -> (HandshakeKind, bool) {
    let tcp = TcpStream::connect(local(port)).await.unwrap();
    let mut stream = TlsConnector::from(config.clone()).connect("server".try_into().unwrap(), tcp).await.unwrap();
    let response: io::Result<u8> = async {
        stream.write_all(&[metadata, b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"].concat()).await?;
        stream.read_u8().await
    }
    .await;
    (stream.get_ref().1.handshake_kind().unwrap(), response.is_ok())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_resumes_only_until_its_certificate_expires() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let app = App::echo("app").await;
    let port = free_port();
    mesh.state.put("local", &cluster("local"));
    mesh.state.put("local", &assignment("local", &[app.address]));
    mesh.state.put("inbound", &inbound_listener("inbound", port, "in", Mode::Strict));
    mesh.state.put("in", &table("in", vec![route_to("local")]));
    let _proxy = Proxy::ready(mesh.config("server", &dir)).await;
    let credentials = mesh.state.expiring_credentials(PEER, LIFETIME);
    let [http, tcp] = [&b"http/1.1"[..], TCP_ALPN].map(|alpn| {
        let base = tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, &[alpn]);
        SessionCache::default().client_config(&base, &credentials)
    });

    for expected in [Full, Resumed] {
        assert_eq!(call(&tcp, port, &[0, 0]).await, (expected, true));
        assert_eq!(call(&http, port, &[]).await, (Full, true), "other clients get no ticket");
    }
    net::expiry(credentials.not_after()).await;
    assert_eq!(call(&tcp, port, &[0, 0]).await, (Resumed, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_is_resumed_only_until_its_certificate_expires() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let server = TcpListener::bind(local(0)).await.unwrap();
    let port = free_port();
    mesh.state.put("remote", &mesh_cluster("remote", &[PEER], cluster("remote"), &[]));
    mesh.state.put("remote", &mesh_assignment("remote", &[server.local_addr().unwrap()]));
    mesh.state.put("outbound", &tcp_listener("outbound", port, &[("remote", 1)]));
    let _proxy = Proxy::ready(mesh.config("client", &dir)).await;
    let credentials = mesh.state.expiring_credentials(PEER, LIFETIME);
    let base = tls::server_config(&credentials, ClientAuth::Required, ExpectedPeer::OwnTrustDomain, &[TCP_ALPN]);
    let acceptor = TlsAcceptor::from(SessionCache::default().server_config(&base, &credentials));
    // Returns the kind of the handshake, if the proxy has sent anything after it.
    let connect = async || {
        let mut client = TcpStream::connect(local(port)).await.unwrap();
        let mut stream = acceptor.accept(server.accept().await.unwrap().0).await.ok()?;
        stream.read_u8().await.ok()?;
        // The ticket arrives before this byte.
        let _closed = stream.write_u8(1).await;
        let _closed = client.read_u8().await;
        stream.get_ref().1.handshake_kind()
    };

    assert_eq!([connect().await, connect().await], [Some(Full), Some(Resumed)]);
    net::expiry(credentials.not_after()).await;
    assert_eq!(connect().await, None);
}
