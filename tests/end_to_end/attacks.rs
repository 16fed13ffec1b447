//! What unauthorized or malicious clients can cost a server. `benches/attacks` measures the same with a
//! concurrent well-behaved client.

mod attackers;
mod budget;
#[path = "attacks/caller.rs"]
mod caller;
mod every_method;
mod shared_gateway;
#[path = "attacks/workload.rs"]
pub(crate) mod workload;

use std::{
    fs,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt, future::join_all, stream};
use harness::{Mesh, Server, eventually, free_port};
use net::Connector;
use proto::etcdserverpb::{
    PutRequest, WatchCreateRequest, WatchRequest, kv_client::KvClient, watch_client::WatchClient,
    watch_request::RequestUnion,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use tls::web::ServerVerification;
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
use tonic::transport::Endpoint;

use self::caller::{Caller, memory};

/// The most memory that an attack may cost a server.
const GROWTH_MAX_BYTES: u64 = 256 << 20;
/// A message of the mesh API can be this long.
const APPLY_BYTES: usize = 32 << 20;

/// Regression test: the bodies of 80 unauthenticated requests took 2.5 GB of the server's memory.
#[tokio::test(flavor = "multi_thread")]
async fn no_request_body_is_read_before_authentication() {
    let mesh = Mesh::start(&[]).await;
    let before = memory(mesh.server_pid());
    let mut callers = Vec::new();
    for path in [
        "/meshstore.mesh.v1.Mesh/Apply",
        "/meshstore.ca.v1.CertificateAuthority/CreateJoinToken",
        "/meshstore.member.v1.Membership/Join",
        "/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources",
    ] {
        let attack = |_| async {
            let mut caller = Caller::tls(mesh.address(), &mesh.trust_bundle()).await;
            for _ in 0..8 {
                caller.send_unfinished(path, APPLY_BYTES).await;
            }
            caller
        };
        callers.extend(join_all((0..20).map(attack)).await);
    }
    let sent: usize = callers.iter().map(|caller| caller.sent).sum();
    assert!(sent < 200 << 20, "{} MiB were accepted", sent >> 20);
    let growth = memory(mesh.server_pid()).saturating_sub(before);
    assert!(growth < GROWTH_MAX_BYTES, "memory rose by {} MiB", growth >> 20);
    mesh.mesh(&["status"]).await.expect("the administrator is served");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_control_frames_closes_a_connection_to_the_control_plane_port() {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const WINDOW_UPDATE: [u8; 13] = [0, 0, 4, 8, 0, 0, 0, 0, 0, 0, 0, 0, 1];
    let mesh = Mesh::start(&[]).await;
    for frame in [&SETTINGS[..], &WINDOW_UPDATE] {
        let (mut reader, mut writer) = tokio::io::split(Caller::tls_socket(mesh.address(), &mesh.trust_bundle()).await);
        let reading = tokio::spawn(async move { tokio::io::copy(&mut reader, &mut tokio::io::sink()).await });
        writer.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &SETTINGS[..]].concat()).await.unwrap();
        // The flood is larger than the socket buffers, so the write fails once the server closes the connection.
        assert!(writer.write_all(&frame.repeat(2 << 20)).await.is_err());
        reading.abort();
    }
    mesh.mesh(&["status"]).await.expect("the administrator is served");
}

/// Regression test: 250 unfinished requests held 1 GB of the server's memory.
#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_of_clients_are_bounded() {
    let server = Server::start().await;
    let before = memory(server.id());
    let mut callers = Vec::new();
    for _ in 0..8 {
        let mut caller = Caller::plaintext(server.endpoint().parse().unwrap()).await;
        for _ in 0..100 {
            caller.send_unfinished("/etcdserverpb.KV/Put", 1 << 20).await;
        }
        callers.push(caller);
    }
    let growth = memory(server.id()).saturating_sub(before);
    assert!(growth < GROWTH_MAX_BYTES, "memory rose by {} MiB", growth >> 20);
    let channel = Endpoint::from_shared(format!("http://{}", server.endpoint())).unwrap().connect().await.unwrap();
    let put = PutRequest { key: "a".into(), value: vec![b'v'; 100_000].into(), ..PutRequest::default() };
    KvClient::new(channel).put(put).await.expect("others are served");
}

/// Regression test: idle unauthenticated connections locked the administrator out.
#[tokio::test(flavor = "multi_thread")]
async fn idle_unauthenticated_clients_do_not_lock_out_the_administrator() {
    let mesh = Mesh::start_with(&[], &["--limit", "unauthenticated-connections-max=50,connections-max=50"]).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(Caller::tls(mesh.address(), &mesh.trust_bundle()).await);
    }
    mesh.mesh(&["status"]).await.expect("the administrator is served");
    let closed = || async { (idle.iter().filter(|caller| caller.is_closed()).count() >= 50).then_some(()) };
    eventually("the oldest are closed", closed).await;
}

/// Regression test: a stream stayed open after its client certificate had expired.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_closed_when_its_certificate_expires() {
    const LIFETIME: Duration = Duration::from_secs(3);
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(path("ca.crt"), issuer.pem()).unwrap();
    let issue = |name: &str, lifetime: Duration| {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = (SystemTime::now() + lifetime).into();
        let key = KeyPair::generate().unwrap();
        fs::write(path(&format!("{name}.crt")), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
        fs::write(path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    };
    issue("server", Duration::from_hours(1));
    let tls_address = free_port();
    let url = format!("https://{tls_address}");
    let ca = path("ca.crt");
    let files = [path("server.crt"), path("server.key")];
    let certificate =
        ["--cert-file", &files[0], "--key-file", &files[1], "--trusted-ca-file", &ca, "--client-cert-auth"];
    let _server = Server::start_with(&[&["--listen-client-urls", &url][..], &certificate].concat()).await;
    eventually("TLS", || async { TcpStream::connect(tls_address).await.ok() }).await;

    issue("client", LIFETIME);
    let certificate = dir.path().join("client.crt");
    let key = dir.path().join("client.key");
    let config =
        tls::web::client_config(&ServerVerification::File(ca.into()), Some((&certificate, &key)), tls::H2).unwrap();
    let endpoint = Endpoint::from_shared(format!("http://localhost:{}", tls_address.port())).unwrap();
    let channel = endpoint.connect_with_connector(Connector::tls(config)).await.unwrap();
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());
    let mut watch = WatchClient::new(channel).watch(requests).await.unwrap().into_inner();
    assert!(watch.message().await.unwrap().expect("a response").created);
    let until_closed = async { while let Ok(Some(_)) = watch.message().await {} };
    timeout(Duration::from_mins(1), until_closed).await.expect("the stream is closed");
}
