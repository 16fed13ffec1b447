//! TLS at gateways: our proxy and Envoy present the same certificates, and accept the same clients.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::join_all;
use harness::{Mesh, eventually, free_port, quick_or_long};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    generate_simple_self_signed,
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::interval,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, HandshakeKind, NamedGroup, RootCertStore,
        client::{ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue},
        pki_types::{CertificateDer, PrivateKeyDer, ServerName},
    },
};
use tokio_util::sync::CancellationToken;

use super::{
    envoy_binary,
    headers::{start_echo, start_proxy},
};

/// A certificate with its key.
struct Certificate {
    der: CertificateDer<'static>,
    pem: String,
    key: KeyPair,
}

impl Certificate {
    /// A server's certificate for one host.
    fn of_server(host: &str) -> Self {
        let generated = generate_simple_self_signed([host.to_owned()]).unwrap();
        Self { der: generated.cert.der().clone(), pem: generated.cert.pem(), key: generated.signing_key }
    }

    /// The `Secret` NAME with it.
    fn secret(&self, name: &str, cas: Option<&str>) -> String {
        let key = self.key.serialize_pem();
        let cas = cas.unwrap_or_default();
        let data = json!({ "tls.crt": self.pem, "tls.key": key, "ca.crt": cas });
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "stringData": data }).to_string()
    }
}

/// A CA, and a client certificate that it issued.
fn client() -> (String, Certificate) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let mut params = CertificateParams::new(["alice.example.com".to_owned()]).unwrap();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    // Envoy treats a certificate with its CA's name as self-signed.
    params.distinguished_name.push(DnType::CommonName, "alice");
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &ca).unwrap();
    (ca.pem(), Certificate { der: certificate.der().clone(), pem: certificate.pem(), key })
}

fn gateway(name: &str, address: SocketAddr) -> String {
    let server = |host: &str, mode: &str, secret: &str| {
        json!({
            "port": { "number": address.port(), "name": secret, "protocol": "HTTPS" },
            "bind": "127.0.0.1",
            "hosts": [host],
            "tls": { "mode": mode, "credentialName": secret },
        })
    };
    let servers = [
        server("shop.example.com", "SIMPLE", "shop"),
        server("*.example.com", "SIMPLE", "common"),
        server("staff.example.com", "MUTUAL", "staff"),
        server("missing.example.com", "SIMPLE", "missing"),
    ];
    let spec = json!({ "selector": { "gateway": name }, "servers": servers });
    let api = "networking.istio.io/v1";
    let kind = "Gateway";
    json!({ "apiVersion": api, "kind": kind, "metadata": { "name": name }, "spec": spec }).to_string()
}

const ROUTES: &str = "
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: all}
spec: {hosts: ['*'], gateways: [ours, envoy], http: [{directResponse: {status: 200}}]}
";

/// Connects with the SNI `name`. `known`: the certificates that servers may present.
async fn connect(
    to: SocketAddr,
    name: &str,
    client: Option<&Certificate>,
    known: &[&Certificate],
) -> Option<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    for one in known {
        roots.add(one.der.clone()).unwrap();
    }
    let config = ClientConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots);
    let config = match client {
        None => config.with_no_client_auth(),
        Some(one) => {
            let key = PrivateKeyDer::try_from(one.key.serialize_der()).unwrap();
            config.with_client_auth_cert(vec![one.der.clone()], key).unwrap()
        }
    };
    let stream = TcpStream::connect(to).await.ok()?;
    let name = ServerName::try_from(name.to_owned()).unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.ok()
}

/// The status of a request to `host`.
async fn status(stream: &mut TlsStream<TcpStream>, host: &str) -> Option<u16> {
    stream.write_all(format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await.ok()?;
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(stream.read_u8().await.ok()?);
    }
    String::from_utf8(response).ok()?.split(' ').nth(1)?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sni_selects_the_certificate() {
    let mut mesh = Mesh::start(&["ours", "envoy"]).await;
    let [shop, common, staff] = ["shop.example.com", "*.example.com", "staff.example.com"].map(Certificate::of_server);
    let ((ca, alice), (_, untrusted)) = (client(), client());
    let secrets = [shop.secret("shop", None), common.secret("common", None), staff.secret("staff", Some(&ca))];
    mesh.apply_text("secrets.yaml", &secrets.join("\n---\n")).await;
    let gateways = [("ours", None, free_port()), ("envoy", Some(envoy_binary()), free_port())];
    for (name, binary, address) in &gateways {
        mesh.apply_text("gateway.yaml", &gateway(name, *address)).await;
        start_proxy(&mut mesh, "gateway", name, binary.as_deref(), &[format!("--labels=istio=gateway,gateway={name}")])
            .await;
    }
    mesh.apply_text("routes.yaml", ROUTES).await;

    let known = [&shop, &common, &staff];
    for (name, _, address) in &gateways {
        let response = async |server_name: &str, client: Option<&Certificate>, host: &str| {
            let mut stream = connect(*address, server_name, client, &known).await?;
            let presented = stream.get_ref().1.peer_certificates()?[0].clone();
            let presented = known.iter().position(|one| one.der == presented)?;
            Some((presented, status(&mut stream, host).await?))
        };
        eventually(&format!("{name} has its routes"), || async {
            response("shop.example.com", None, "shop.example.com").await.filter(|(_, status)| *status == 200)
        })
        .await;
        for (server_name, client, host, expected) in [
            ("shop.example.com", None, "shop.example.com", Some((0, 200))),
            ("blog.example.com", None, "blog.example.com", Some((1, 200))),
            ("blog.example.com", None, "staff.example.com", Some((1, 421))),
            ("staff.example.com", Some(&alice), "staff.example.com", Some((2, 200))),
            ("staff.example.com", None, "staff.example.com", None),
            ("staff.example.com", Some(&untrusted), "staff.example.com", None),
            ("other.test", None, "other.test", None),
        ] {
            assert_eq!(response(server_name, client, host).await, expected, "{name}: {server_name}, then {host}");
        }
    }

    // A renewed certificate reaches new connections, and those that are open continue.
    let renewed = Certificate::of_server("shop.example.com");
    let mut open = Vec::new();
    for (name, _, address) in &gateways {
        open.push((name, connect(*address, "shop.example.com", None, &known).await.expect("a connection")));
    }
    mesh.apply_text("secret.yaml", &renewed.secret("shop", None)).await;
    for (name, _, address) in &gateways {
        eventually(&format!("{name} presents the renewed certificate"), || async {
            let both = [&shop, &renewed];
            let stream =
                connect(*address, "shop.example.com", None, &both).await.expect("no handshake fails meanwhile");
            (stream.get_ref().1.peer_certificates()?[0] == renewed.der).then_some(())
        })
        .await;
    }
    for (name, stream) in &mut open {
        assert_eq!(status(stream, "shop.example.com").await, Some(200), "{name}");
    }
}

/// Offers the session of any host to every host.
#[derive(Debug, Default)]
struct AnySession(parking_lot::Mutex<Vec<Tls13ClientSessionValue>>);

impl ClientSessionStore for AnySession {
    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }

    fn set_tls12_session(&self, _: ServerName<'static>, _: Tls12ClientSessionValue) {}

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        None
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {}

    fn insert_tls13_ticket(&self, _: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.0.lock().push(ticket);
    }

    fn take_tls13_ticket(&self, _: &ServerName<'_>) -> Option<Tls13ClientSessionValue> {
        self.0.lock().pop()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hosts_of_a_port_share_neither_connections_nor_sessions_nor_changes() {
    let mut mesh = Mesh::start(&["ours"]).await;
    let address = free_port();
    let [common, shop] = ["*.example.com", "shop.example.com"].map(Certificate::of_server);
    let secrets = [common.secret("common", None), shop.secret("shop", Some(&client().0)), ROUTES.to_owned()];
    mesh.apply_text("secrets.yaml", &secrets.join("\n---\n")).await;
    let gateway = |servers: &[(&str, &str, &str)]| {
        let server = |(host, mode, secret): &(&str, &str, &str)| {
            json!({
                "port": { "number": address.port(), "name": host, "protocol": "HTTPS" },
                "bind": "127.0.0.1",
                "hosts": [format!("{host}.example.com")],
                "tls": { "mode": mode, "credentialName": secret },
            })
        };
        let spec =
            json!({ "selector": { "gateway": "ours" }, "servers": servers.iter().map(server).collect::<Vec<_>>() });
        json!({ "apiVersion": "networking.istio.io/v1", "kind": "Gateway", "metadata": { "name": "ours" }, "spec": spec })
            .to_string()
    };
    let [a, b] = ["a", "b"].map(|host| (host, "SIMPLE", "common"));
    mesh.apply_text("gateway.yaml", &gateway(&[a, b])).await;
    start_proxy(&mut mesh, "gateway", "ours", None, &["--labels=istio=gateway,gateway=ours".to_owned()]).await;

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates([common.der.clone(), shop.der.clone()]);
    let config = ClientConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.resumption = Resumption::store(Arc::new(AnySession::default()));
    let connector = TlsConnector::from(Arc::new(config));
    // The connection after its first response, and whether it has resumed a session.
    let call = async |host: &str| {
        let name = format!("{host}.example.com");
        let socket = TcpStream::connect(address).await.ok()?;
        let mut stream = connector.connect(ServerName::try_from(name.clone()).unwrap(), socket).await.ok()?;
        status(&mut stream, &name).await.filter(|status| *status == 200)?;
        let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
        Some((stream, is_resumed))
    };
    let (mut open, _) = eventually("the first host", || call("a")).await;
    assert!(call("a").await.unwrap().1);
    assert!(!call("b").await.unwrap().1, "b has the same certificate as a, but not its sessions");
    assert_eq!(status(&mut open, "shop.example.com").await, Some(404));

    for (mode, is_served) in [("SIMPLE", true), ("MUTUAL", false)] {
        mesh.apply_text("gateway.yaml", &gateway(&[a, b, ("shop", mode, "shop")])).await;
        eventually(mode, || async { (call("shop").await.is_some() == is_served).then_some(()) }).await;
        assert_eq!(status(&mut open, "a.example.com").await, Some(200), "{mode}");
        assert_eq!(status(&mut open, "shop.example.com").await, Some(421), "{mode}");
    }
}

/// Sends 50 requests a second until `stop`, with a new connection for every 25. Returns their number. Panics if one
/// fails.
async fn send_steadily(to: SocketAddr, known: &[&Certificate], stop: &CancellationToken) -> usize {
    let mut ticks = interval(Duration::from_millis(20));
    let mut sent = 0;
    while !stop.is_cancelled() {
        let mut stream = connect(to, "shop.example.com", None, known).await.expect("a handshake");
        for _ in 0..25 {
            ticks.tick().await;
            stream.write_all(b"HEAD / HTTP/1.1\r\nhost: shop.example.com\r\n\r\n").await.expect("an open connection");
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await.expect("a response").into());
            }
            assert!(head.starts_with("HTTP/1.1 200"), "{to}: {head}");
            sent += 1;
            // Envoy drains a listener whose policy has changed.
            if head.contains("connection: close") {
                break;
            }
        }
    }
    sent
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_route_policy_and_secret_fails_no_request() {
    let mut mesh = Mesh::start(&["ours", "envoy"]).await;
    let backend = start_echo().await.port();
    let certificates = ["shop.example.com"; 2].map(Certificate::of_server);
    let file = mesh.path("change.yaml");
    // Each round routes to a new host, so the gateways have to warm its cluster first.
    let change = |round: usize| {
        let secret = certificates[round % 2].secret("shop", None);
        let host = format!("backend-{round}.example.com");
        let text = format!(
            "{secret}\n---\n{{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {{name: backend}}, spec: {{hosts: [{host}], \
             resolution: STATIC, ports: [{{number: {backend}, name: http, protocol: HTTP}}], endpoints: [{{address: 127.0.0.1}}]}}}}\n\
             ---\n{{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {{name: all}}, \
             spec: {{hosts: ['*'], gateways: [ours, envoy], http: [{{route: [{{destination: {{host: {host}}}}}]}}]}}}}\n\
             ---\n{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: paths}}, \
             spec: {{rules: [{{to: [{{operation: {{paths: [/, /{round}]}}}}]}}]}}}}"
        );
        std::fs::write(&file, text).unwrap();
    };
    change(0);
    mesh.mesh(&["apply", "-f", &file]).await.unwrap();
    let known = certificates.each_ref();
    let gateways = [("ours", None, free_port()), ("envoy", Some(envoy_binary()), free_port())];
    for (name, binary, address) in &gateways {
        mesh.apply_text("gateway.yaml", &gateway(name, *address)).await;
        let labels = format!("--labels=istio=gateway,gateway={name}");
        start_proxy(&mut mesh, "gateway", name, binary.as_deref(), &[labels]).await;
        eventually(&format!("{name} has its routes"), || async {
            let mut stream = connect(*address, "shop.example.com", None, &known).await?;
            status(&mut stream, "shop.example.com").await.filter(|status| *status == 200)
        })
        .await;
    }

    // Ten clients are 500 requests a second.
    let stop = CancellationToken::new();
    let clients = gateways.iter().cycle().take(10).map(|(_, _, address)| send_steadily(*address, &known, &stop));
    let changes = async {
        for round in 1..=quick_or_long(10, 200) {
            change(round);
            mesh.mesh(&["apply", "-f", &file, "--wait"]).await.unwrap();
        }
        stop.cancel();
    };
    let (sent, ()) = tokio::join!(join_all(clients), changes);
    assert!(sent.iter().all(|count| *count > 0), "{sent:?}");
}
