//! Certificates that the server sends.

use http::Request;
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use rcgen::{CertifiedKey, KeyPair, generate_simple_self_signed};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};

use crate::{
    app::{free_port, local, read},
    mesh::eventually,
    resources::{https_listener, route_to, secret},
    routing::Fixture,
};

fn certificate() -> CertifiedKey<KeyPair> {
    generate_simple_self_signed(["shop.example".to_owned()]).unwrap()
}

async fn connect(port: u16) -> std::io::Result<TlsStream<TcpStream>> {
    let config = tls::web::client_config(&tls::web::ServerVerification::Unchecked, None, &[]).unwrap();
    let name = ServerName::try_from("shop.example").unwrap();
    TlsConnector::from(config).connect(name, TcpStream::connect(local(port)).await?).await
}

/// Whether the listener shows this certificate.
async fn shows(port: u16, certificate: &CertifiedKey<KeyPair>) -> bool {
    let shown = connect(port).await.map(|stream| stream.get_ref().1.peer_certificates().unwrap()[0].clone());
    shown.is_ok_and(|shown| shown == *certificate.cert.der())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_shows_the_current_certificate_of_its_secret() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let port = free_port();
    let first = certificate();
    let second = certificate();
    let put = |certificate: &CertifiedKey<KeyPair>| {
        let secret = secret("shop", &certificate.cert.pem(), &certificate.signing_key.serialize_pem());
        fixture.mesh.state.put("shop", &secret);
    };
    put(&first);
    fixture.mesh.state.put("https", &https_listener("https", port, "routes", "shop"));
    eventually("the first certificate is shown", async || shows(port, &first).await).await;

    let stream = TokioIo::new(connect(port).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    let driver = tokio::spawn(connection);
    let mut status = async || {
        let request = Request::get("/").header("host", "shop.example").body(Empty::<bytes::Bytes>::new()).unwrap();
        read(sender.send_request(request).await.unwrap()).await.unwrap().status
    };
    assert_eq!(status().await, 200);
    put(&second);
    eventually("the second certificate is shown", async || shows(port, &second).await).await;
    // The connection that was made with the first certificate stays.
    assert_eq!(status().await, 200);
    driver.abort();
    fixture.proxy.stop().await;
}
