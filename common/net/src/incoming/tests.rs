use futures_util::StreamExt;
use http::Uri;
use rustls::{ClientConfig, pki_types::ServerName};
use tls::{ClientAuth, Credentials, ExpectedPeer, H2, client_config, server_config, web};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tower::Service;

use super::*;
use crate::{Connector, ConnectorError, testing::TestCa};

async fn listen(security: Security, limits: Limits) -> (Incoming, SocketAddr) {
    let incoming = Incoming::bind("127.0.0.1:0".parse().unwrap(), security, limits).await.unwrap();
    let addr = incoming.local_addr().unwrap();
    (incoming, addr)
}

fn mesh(test_ca: &TestCa, client_auth: ClientAuth) -> Security {
    Security::Mesh(server_config(&test_ca.credentials("server"), client_auth, ExpectedPeer::OwnTrustDomain, H2))
}

fn client(credentials: &Credentials) -> Arc<ClientConfig> {
    client_config(credentials, ExpectedPeer::OwnTrustDomain, H2)
}

async fn connect(addr: SocketAddr, config: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
    let name = ServerName::try_from("localhost").unwrap();
    TlsConnector::from(config).connect(name, TcpStream::connect(addr).await?).await
}

fn is_evicted(connection: &mut Connection) -> bool {
    connection.evicted.as_mut().unwrap().try_recv() == Err(tokio::sync::oneshot::error::TryRecvError::Closed)
}

/// Reads to EOF; returns the error kind if the peer reset the connection.
async fn end_of(mut socket: TcpStream) -> Result<usize, io::ErrorKind> {
    socket.read_to_end(&mut Vec::new()).await.map_err(|error| error.kind())
}

#[tokio::test]
async fn a_connection_knows_its_peer() {
    let test_ca = TestCa::new("cluster.local");
    let (mut incoming, addr) = listen(mesh(&test_ca, ClientAuth::Optional), Limits::default()).await;
    for credentials in [test_ca.credentials("client"), Credentials::new(test_ca.bundle(), None).unwrap()] {
        let (ours, theirs) = tokio::join!(incoming.next(), connect(addr, client(&credentials)));
        let mut ours = ours.unwrap().unwrap();
        let mut theirs = theirs.unwrap();
        assert_eq!(ours.peer().spiffe_id, credentials.id());
        assert_eq!(ours.peer().addr, theirs.get_ref().0.local_addr().unwrap());
        assert_eq!(theirs.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        theirs.write_all(b"ping").await.unwrap();
        let mut received = [0; 4];
        ours.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"ping");
    }
}

#[tokio::test]
async fn invalid_and_silent_clients_are_closed_and_delay_no_others() {
    let test_ca = TestCa::new("cluster.local");
    let limits = Limits { handshake_timeout: Duration::from_millis(200), ..Limits::default() };
    let (mut incoming, addr) = listen(mesh(&test_ca, ClientAuth::Required), limits).await;
    let silent = TcpStream::connect(addr).await.unwrap();
    let mut garbage = TcpStream::connect(addr).await.unwrap();
    garbage.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();

    let good = test_ca.credentials("client");
    let (ours, theirs) = tokio::join!(incoming.next(), connect(addr, client(&good)));
    assert_eq!(ours.unwrap().unwrap().peer().spiffe_id, good.id());
    theirs.unwrap();

    tokio::select! {
        _ = incoming.next() => panic!("neither may be accepted"),
        (silent, garbage) = async { tokio::join!(end_of(silent), end_of(garbage)) } => {
            assert_eq!(silent, Ok(0));
            assert!(garbage != Ok(0), "an alert, or a reset for what was not read: {garbage:?}");
        }
    }
}

#[tokio::test]
async fn a_full_listener_closes_an_idle_connection_for_a_new_one() {
    let limits = Limits { connections_max: 2, ..Limits::default() };
    let (mut incoming, addr) = listen(Security::Plain, limits).await;
    let mut open = Vec::new();
    for _ in 0..2 {
        let theirs = TcpStream::connect(addr).await.unwrap();
        open.push((incoming.next().await.unwrap().unwrap(), theirs));
    }
    let _request = open[0].0.activity().begin();
    let theirs = TcpStream::connect(addr).await.unwrap();
    open.push((incoming.next().await.unwrap().unwrap(), theirs));
    let evicted: Vec<_> = open.iter_mut().map(|(ours, _)| is_evicted(ours)).collect();
    assert_eq!(evicted, [false, true, false]);
}

#[tokio::test]
async fn unauthenticated_clients_do_not_lock_out_authenticated_ones() {
    let test_ca = TestCa::new("cluster.local");
    let limits = Limits { unauthenticated_connections_max: 2, connections_max: 1, ..Limits::default() };
    let (mut incoming, addr) = listen(mesh(&test_ca, ClientAuth::Optional), limits).await;
    let unauthenticated = client(&Credentials::new(test_ca.bundle(), None).unwrap());
    let mut unauthenticated_clients = Vec::new();
    for _ in 0..3 {
        let (ours, theirs) = tokio::join!(incoming.next(), connect(addr, unauthenticated.clone()));
        unauthenticated_clients.push((ours.unwrap().unwrap(), theirs.unwrap()));
    }
    let _requests: Vec<_> = unauthenticated_clients.iter().map(|(ours, _)| ours.activity().begin()).collect();
    // These never begin their handshakes.
    let _silent = [TcpStream::connect(addr).await.unwrap(), TcpStream::connect(addr).await.unwrap()];
    let good = test_ca.credentials("client");
    let (ours, theirs) = tokio::join!(incoming.next(), connect(addr, client(&good)));
    let mut ours = ours.unwrap().unwrap();
    assert!(ours.is_authenticated() && ours.peer().not_after.is_some() && !is_evicted(&mut ours));
    theirs.unwrap();
    assert!(unauthenticated_clients.iter_mut().all(|(ours, _)| !ours.is_authenticated() && is_evicted(ours)));
}

#[tokio::test]
async fn a_dropped_listener_is_closed_and_its_connections_stay_open() {
    let (mut incoming, addr) = listen(Security::Plain, Limits::default()).await;
    let mut theirs = TcpStream::connect(addr).await.unwrap();
    let mut ours = incoming.next().await.unwrap().unwrap();
    drop(incoming);
    assert_eq!(TcpStream::connect(addr).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    ours.write_all(b"still here").await.unwrap();
    drop(ours);
    let mut received = String::new();
    theirs.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "still here");
}

#[tokio::test]
async fn the_connector_reaches_both_kinds_of_listener() {
    let test_ca = TestCa::new("cluster.local");
    let cases = [
        (Security::Plain, Connector::plain()),
        (mesh(&test_ca, ClientAuth::Required), Connector::tls(client(&test_ca.credentials("client")))),
    ];
    for (security, mut connector) in cases {
        let (mut incoming, addr) = listen(security, Limits::default()).await;
        let uri: Uri = format!("http://localhost:{}", addr.port()).parse().unwrap();
        let (ours, theirs) = tokio::join!(incoming.next(), connector.call(uri));
        ours.unwrap().unwrap().write_all(b"x").await.unwrap();
        let mut received = [0; 1];
        theirs.unwrap().into_inner().read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"x");
    }
}

#[tokio::test]
async fn the_connector_reports_what_failed() {
    let test_ca = TestCa::new("cluster.local");
    let (incoming, addr) = listen(Security::Plain, Limits::default()).await;
    drop(incoming);
    let uri: Uri = format!("http://{addr}").parse().unwrap();
    let error = Connector::plain().call(uri).await.unwrap_err();
    assert!(matches!(error, ConnectorError::Connect { .. }), "{error}");

    let (mut incoming, addr) = listen(mesh(&TestCa::new("cluster.local"), ClientAuth::None), Limits::default()).await;
    let uri: Uri = format!("https://{addr}").parse().unwrap();
    let mut connector = Connector::tls(client(&test_ca.credentials("client")));
    let error = tokio::select! {
        _ = incoming.next() => panic!("another root's server is not accepted"),
        result = connector.call(uri) => result.unwrap_err(),
    };
    assert!(matches!(error, ConnectorError::Handshake { .. }), "{error}");
}

#[tokio::test]
async fn the_common_name_of_a_web_certificate_is_available() {
    use rcgen::{CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    let dir = tempfile::tempdir().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let write = |file: &str, text: String| {
        let path = dir.path().join(file);
        std::fs::write(&path, text).unwrap();
        path
    };
    let issue = |name: &str, common_name: Option<&str>| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(text) = common_name {
            params.distinguished_name.push(DnType::CommonName, text);
        }
        let cert = write(&format!("{name}.crt"), params.signed_by(&key, &ca).unwrap().pem());
        (cert, write(&format!("{name}.key"), key.serialize_pem()))
    };
    let root = write("ca.crt", ca.pem());
    let (cert, key) = issue("server", None);
    let files = web::ServerFiles { client_ca: Some(root.clone()), ..web::ServerFiles::new(cert, key) };
    let security = Security::Tls(web::server_config(files, &tls::Policy::default(), H2).unwrap());
    let (mut incoming, addr) = listen(security, Limits::default()).await;
    for common_name in [Some("alice"), Some(""), None] {
        let (cert, key) = issue("client", common_name);
        let config = web::client_config(&web::ServerVerification::File(root.clone()), Some((&cert, &key)), H2).unwrap();
        let (ours, _theirs) = tokio::join!(incoming.next(), connect(addr, config));
        let peer = ours.unwrap().unwrap().peer().clone();
        assert_eq!((peer.common_name.as_deref(), peer.spiffe_id), (common_name.filter(|name| !name.is_empty()), None));
    }
}
