//! HTTP over TLS, with certificates that are rotated while the server runs.

use std::{fs, net::SocketAddr, path::Path, time::Duration};

use bytes::Bytes;
use harness::{Server, etcdctl_command, eventually, free_port};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tls::web::{ServerVerification, client_config};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};

type TestCa = CertifiedIssuer<'static, KeyPair>;

fn test_ca() -> TestCa {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    TestCa::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Writes a certificate for `localhost` and its key. Returns the certificate.
fn issue_certificate(ca: &TestCa, dir: &Path) -> Vec<u8> {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let certificate = params.signed_by(&key, ca).unwrap();
    fs::write(dir.join("server.key"), key.serialize_pem()).unwrap();
    fs::write(dir.join("server.crt"), certificate.pem()).unwrap();
    certificate.der().to_vec()
}

async fn connect(address: SocketAddr, ca: &Path, alpn: &[u8]) -> Option<TlsStream<TcpStream>> {
    let config = client_config(&ServerVerification::File(ca.to_owned()), None, &[alpn]).unwrap();
    let socket = TcpStream::connect(address).await.ok()?;
    TlsConnector::from(config).connect(ServerName::try_from("localhost").unwrap(), socket).await.ok()
}

fn presented(stream: &TlsStream<TcpStream>) -> Vec<u8> {
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

fn health() -> Request<Empty<Bytes>> {
    Request::get("https://localhost/health").header("host", "localhost").body(Empty::new()).unwrap()
}

#[tokio::test]
async fn http_1_and_2_work_over_tls_and_use_a_rotated_certificate() {
    let issuer = test_ca();
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let ca = dir.path().join("ca.crt");
    fs::write(&ca, issuer.pem()).unwrap();
    let first = issue_certificate(&issuer, dir.path());
    let secure = free_port();
    let url = format!("https://{secure}");
    let cert = path("server.crt");
    let key = path("server.key");
    let server = Server::start_with(&["--listen-client-urls", &url, "--cert-file", &cert, "--key-file", &key]).await;

    let stream = eventually("TLS", || connect(secure, &ca, b"http/1.1")).await;
    assert_eq!(presented(&stream), first);
    let (mut one, serving) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(serving);
    let response = one.send_request(health()).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);

    let stream = connect(secure, &ca, b"h2").await.unwrap();
    let (mut two, serving) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(serving);
    let response = two.send_request(health()).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), r#"{"health":"true","reason":""}"#);

    let second = issue_certificate(&issuer, dir.path());
    eventually("the new certificate is presented", || async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        connect(secure, &ca, b"h2").await.filter(|stream| presented(stream) == second)
    })
    .await;
    drop(server);
}

#[tokio::test]
async fn auto_tls_creates_a_certificate() {
    let secure = free_port();
    let url = format!("https://{secure}");
    let mut server = Server::start_with(&["--listen-client-urls", &url, "--auto-tls"]).await;
    let generated = server.file("fixtures/client/cert.pem");
    let first = presented(&eventually("TLS", || connect(secure, &generated, b"h2")).await);
    for trust in
        [&["--cacert", generated.to_str().unwrap()][..], &["--insecure-transport=false", "--insecure-skip-tls-verify"]]
    {
        let output = etcdctl_command(&url).args(["put", "k", "v"]).args(trust).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\n", "{trust:?}: {output:?}");
    }
    server.crash_and_restart().await;
    let again = presented(&eventually("TLS", || connect(secure, &generated, b"h2")).await);
    assert_eq!(again, first);
}
