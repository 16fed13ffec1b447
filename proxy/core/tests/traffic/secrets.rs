//! Secrets that the control plane sends by SDS.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use http::Request;
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use proto::envoy::extensions::transport_sockets::tls::v3::Secret;
use rcgen::{CertificateParams, CertifiedKey, KeyPair, generate_simple_self_signed};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{PrivateKeyDer, ServerName},
    },
};

use crate::{
    app::{free_port, local, read},
    mesh::eventually,
    protected::{read_until_closed, receive},
    resources::{https_listener, roots, route_to, secret},
    routing::Fixture,
};

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nping";

fn certificate() -> CertifiedKey<KeyPair> {
    generate_simple_self_signed(["shop.example".to_owned()]).unwrap()
}

fn certificate_for(lifetime: Duration) -> CertifiedKey<KeyPair> {
    let mut parameters = CertificateParams::new(["shop.example".to_owned()]).unwrap();
    parameters.not_after = (SystemTime::now() + lifetime).into();
    let signing_key = KeyPair::generate().unwrap();
    CertifiedKey { cert: parameters.self_signed(&signing_key).unwrap(), signing_key }
}

async fn connect(port: u16) -> std::io::Result<TlsStream<TcpStream>> {
    let config = tls::web::client_config(&tls::web::ServerVerification::Insecure, None, &[]).unwrap();
    let name = ServerName::try_from("shop.example").unwrap();
    TlsConnector::from(config).connect(name, TcpStream::connect(local(port)).await?).await
}

/// A connection with a client certificate, after its first response.
async fn open_as(client: &CertifiedKey<KeyPair>, server: &CertifiedKey<KeyPair>, port: u16) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(server.cert.der().clone()).unwrap();
    let key = PrivateKeyDer::try_from(client.signing_key.serialize_der()).unwrap();
    let builder = ClientConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions().unwrap();
    let config = builder.with_root_certificates(roots).with_client_auth_cert(vec![client.cert.der().clone()], key);
    let tcp = TcpStream::connect(local(port)).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config.unwrap()));
    let mut stream = connector.connect("shop.example".try_into().unwrap(), tcp).await.unwrap();
    stream.write_all(REQUEST).await.unwrap();
    receive(&mut stream, "ping").await.unwrap();
    stream
}

/// Whether the listener presents this certificate.
async fn presents(port: u16, certificate: &CertifiedKey<KeyPair>) -> bool {
    let presented = connect(port).await.map(|stream| stream.get_ref().1.peer_certificates().unwrap()[0].clone());
    presented.is_ok_and(|presented| presented == *certificate.cert.der())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listener_presents_the_current_certificate_of_its_secret() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let port = free_port();
    let first = certificate();
    let second = certificate();
    let put = |certificate: &CertifiedKey<KeyPair>| {
        let secret = secret("shop", &certificate.cert.pem(), &certificate.signing_key.serialize_pem());
        fixture.mesh.state.put("shop", &secret);
    };
    put(&first);
    fixture.mesh.state.put("https", &https_listener("https", port, "routes", "shop", None));
    eventually("the first certificate is presented", async || presents(port, &first).await).await;

    let stream = TokioIo::new(connect(port).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    let driver = tokio::spawn(connection);
    let mut status = async || {
        let request = Request::get("/").header("host", "shop.example").body(Empty::<bytes::Bytes>::new()).unwrap();
        read(sender.send_request(request).await.unwrap()).await.unwrap().status
    };
    assert_eq!(status().await, 200);
    put(&second);
    eventually("the second certificate is presented", async || presents(port, &second).await).await;
    // The connection that was made with the first certificate stays.
    assert_eq!(status().await, 200);
    driver.abort();
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_loses_its_connection_when_its_ca_is_removed_or_its_certificate_expires() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let state = &fixture.mesh.state;
    let port = free_port();
    let server = certificate();
    let [kept, removed] = [certificate(), certificate()];
    let trust = |pem: &str| state.put("clients", &Secret { name: "clients".to_owned(), ..roots(pem) });
    let expiring = certificate_for(Duration::from_secs(15));
    trust(&(kept.cert.pem() + &removed.cert.pem() + &expiring.cert.pem()));
    state.put("shop", &secret("shop", &server.cert.pem(), &server.signing_key.serialize_pem()));
    state.put("https", &https_listener("https", port, "routes", "shop", Some("clients")));
    eventually("the listener is active", async || presents(port, &server).await).await;
    let open = async |client: &CertifiedKey<KeyPair>| open_as(client, &server, port).await;
    let mut of_expiring = open(&expiring).await;
    let mut of_kept = open(&kept).await;
    let mut of_removed = open(&removed).await;
    trust(&(kept.cert.pem() + &expiring.cert.pem()));
    read_until_closed(&mut of_removed).await;
    read_until_closed(&mut of_expiring).await;
    of_kept.write_all(REQUEST).await.unwrap();
    receive(&mut of_kept, "ping").await.unwrap();
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_loses_its_connection_when_its_ca_is_removed_from_a_file() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let state = &fixture.mesh.state;
    let port = free_port();
    let server = certificate();
    let [kept, removed] = [certificate(), certificate()];
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, kept.cert.pem() + &removed.cert.pem()).unwrap();
    state.put("shop", &secret("shop", &server.cert.pem(), &server.signing_key.serialize_pem()));
    state.put("https", &https_listener("https", port, "routes", "shop", file.path().to_str()));
    eventually("the listener is active", async || presents(port, &server).await).await;
    let mut of_kept = open_as(&kept, &server, port).await;
    let mut of_removed = open_as(&removed, &server, port).await;
    std::fs::write(&file, kept.cert.pem()).unwrap();
    read_until_closed(&mut of_removed).await;
    of_kept.write_all(REQUEST).await.unwrap();
    receive(&mut of_kept, "ping").await.unwrap();
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_keeps_its_connection_when_its_ca_moves_to_another_file() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let state = &fixture.mesh.state;
    let port = free_port();
    let [server, kept, removed] = [certificate(), certificate(), certificate()];
    let trust = |name: &str, pem: String| {
        let file = fixture.dir.path().join(name);
        std::fs::write(&file, pem).unwrap();
        state.put("https", &https_listener("https", port, "routes", "shop", file.to_str()));
    };
    state.put("shop", &secret("shop", &server.cert.pem(), &server.signing_key.serialize_pem()));
    trust("old.pem", kept.cert.pem() + &removed.cert.pem());
    eventually("the listener is active", async || presents(port, &server).await).await;
    let mut of_kept = open_as(&kept, &server, port).await;
    let mut of_removed = open_as(&removed, &server, port).await;
    // A long file, so that the connections get the new listener before the proxy has read it.
    trust("new.pem", kept.cert.pem().repeat(1_000));
    read_until_closed(&mut of_removed).await;
    of_kept.write_all(REQUEST).await.unwrap();
    receive(&mut of_kept, "ping").await.unwrap();
    fixture.proxy.stop().await;
}
