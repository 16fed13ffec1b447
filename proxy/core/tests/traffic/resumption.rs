//! TLS session resumption for TCP connections between proxies. The test is the other proxy, and never renews its
//! certificate.

use std::{
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use tempfile::tempdir;
use tls::{ClientAuth, ExpectedPeer, SessionCache};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        ClientConfig, ClientConnection,
        HandshakeKind::{self, Full, Resumed},
    },
};

use crate::{
    app::{App, free_port, local},
    mesh::{Mesh, Proxy},
    protected::TEST_TIMEOUT,
    resources::{
        Mode, assignment, cluster, inbound_listener, inbound_with, mesh_assignment, mesh_cluster, route_to, table,
        tcp_listener,
    },
};

const PEER: &str = "spiffe://cluster.local/ns/default/sa/peer";
const TCP_ALPN: &[u8] = b"meshstore-peer-metadata/1";
const LIFETIME: Duration = Duration::from_secs(8);

/// Returns the kind of the handshake, and whether the application has responded. `metadata` precedes the request.
async fn call(config: &Arc<ClientConfig>, port: u16, metadata: &[u8]) -> (HandshakeKind, bool) {
    let tcp = TcpStream::connect(local(port)).await.unwrap();
    let mut stream = TlsConnector::from(config.clone()).connect("server".try_into().unwrap(), tcp).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), config.alpn_protocols.last().map(Vec::as_slice));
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
    let offered = [&b"http/1.1"[..], b"meshstore-peer-metadata/1+http/1.1"];
    let after_metadata = tls::client_config(&credentials, ExpectedPeer::OwnTrustDomain, &offered);
    assert_eq!(call(&after_metadata, port, &[0, 0]).await, (Full, true), "HTTP after peer metadata is not resumed");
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

/// Sends the last handshake flight and `data` in one write, and resets the connection before the session ticket can
/// arrive.
fn send_and_reset(config: Arc<ClientConfig>, port: u16, data: &[u8]) {
    let mut tcp = std::net::TcpStream::connect(local(port)).unwrap();
    socket2::SockRef::from(&tcp).set_linger(Some(Duration::ZERO)).unwrap();
    tcp.set_nodelay(true).unwrap();
    tcp.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut tls = ClientConnection::new(config, "server".try_into().unwrap()).unwrap();
    tls.writer().write_all(data).unwrap();
    loop {
        let mut flight = Vec::new();
        while tls.wants_write() {
            tls.write_tls(&mut flight).unwrap();
        }
        tcp.write_all(&flight).unwrap();
        if !tls.is_handshaking() {
            return;
        }
        assert_ne!(tls.read_tls(&mut tcp).unwrap(), 0);
        tls.process_new_packets().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_arrives_although_its_client_resets_before_the_ticket() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let app = TcpListener::bind(local(0)).await.unwrap();
    let port = free_port();
    mesh.state.put("local", &cluster("local"));
    mesh.state.put("local", &assignment("local", &[app.local_addr().unwrap()]));
    let filters = tcp_listener("inbound", port, &[("local", 1)]).filter_chains.remove(0).filters;
    mesh.state.put("inbound", &inbound_with("inbound", port, filters, Mode::Strict));
    let _proxy = Proxy::ready(mesh.config("server", &dir)).await;
    let config = tls::client_config(&mesh.state.credentials(PEER), ExpectedPeer::OwnTrustDomain, &[TCP_ALPN]);

    for _ in 0..20 {
        // Empty metadata, and one byte.
        send_and_reset(config.clone(), port, &[0, 0, 7]);
        let (mut accepted, _) = tokio::time::timeout(TEST_TIMEOUT, app.accept()).await.expect("a connection").unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), 7);
    }
}
