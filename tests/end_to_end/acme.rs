//! Gateways get their certificates from Pebble, the ACME server that Let's Encrypt provides for tests.

use std::{fs, net::SocketAddr, path::PathBuf, sync::Arc};

use bytes::Bytes;
use harness::{
    Mesh, Process, Requirement,
    commands::{or_skip, run},
    eventually, free_port, listening,
};
use net::{Connector, HttpClient};
use serde_json::json;
use tls::web::{self, ServerVerification};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, pki_types::ServerName},
};

use crate::envoy::{envoy_binary, get, headers::start_proxy};

/// The lifetime of Pebble's certificates. A renewal is due after two thirds of it.
const LIFETIME_SECONDS: u32 = 45;
/// The MAC key of the external account, in base64url.
const MAC_KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";

/// Policies that would each deny the ACME challenges of `shop.example.com`, if challenges were not exempt.
const DENY_POLICIES: &str = "
{apiVersion: meshstore.io/v1, kind: ApiProduct, metadata: {name: shop}, spec: {hosts: [shop.example.com]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: shop},
 spec: {action: DENY, rules: [{to: [{operation: {hosts: ['shop.example.com*'], paths: ['/.well-known/*']}}]}]}}
";

/// A running Pebble.
struct Pebble {
    /// The `AcmeIssuer` for this Pebble, and the Secret of its external account.
    issuer: String,
    /// A TLS client configuration that trusts the certificates that Pebble issues.
    client: Arc<ClientConfig>,
}

impl Pebble {
    /// Starts Pebble, which sends the HTTP-01 challenges of every host to the address `http`.
    async fn start(mesh: &mut Mesh, http: SocketAddr) -> Self {
        let [api, management, dns, dns_management] = std::array::from_fn(|_| free_port());
        let self_signed = rcgen::generate_simple_self_signed([api.ip().to_string()]).unwrap();
        fs::write(mesh.path("pebble.crt"), self_signed.cert.pem()).unwrap();
        fs::write(mesh.path("pebble.key"), self_signed.signing_key.serialize_pem()).unwrap();
        let config = json!({"pebble": {
            "listenAddress": api.to_string(),
            "managementListenAddress": management.to_string(),
            "certificate": mesh.path("pebble.crt"),
            "privateKey": mesh.path("pebble.key"),
            "httpPort": http.port(),
            "certificateValidityPeriod": LIFETIME_SECONDS,
            "externalAccountBindingRequired": true,
            "externalAccountMACKeys": {"shop": MAC_KEY},
        }});
        fs::write(mesh.path("pebble.json"), config.to_string()).unwrap();
        let dir = PathBuf::from(mesh.path(""));
        let flags = format!(
            "-dns01={dns} -management={dns_management} -defaultIPv4={} -defaultIPv6= -http01= -https01= -tlsalpn01=",
            http.ip()
        );
        mesh.adopt(Process::start("pebble-dns", "pebble-challtestsrv", flags.split(' '), &dir));
        // Without reuse of authorizations, each order has challenges.
        let command = "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 pebble".split(' ');
        let flags = [format!("-config={}", mesh.path("pebble.json")), format!("-dnsserver={dns}")];
        mesh.adopt(Process::start("pebble", "env", command.map(str::to_owned).chain(flags), &dir));
        for address in [api, management, dns_management] {
            listening(address).await;
        }
        let connector = Connector::tls(trusting(self_signed.cert.pem().into_bytes()));
        let request = http::Request::get(format!("https://{management}/roots/0")).body(Bytes::new()).unwrap();
        let root = HttpClient::new(connector).fetch(request, 1 << 20).await.unwrap();
        let spec = json!({
            "server": format!("https://{api}/dir"),
            "email": "ops@example.com",
            "caBundle": self_signed.cert.pem(),
            "externalAccountBinding": {"keyId": "shop", "secretName": "eab"},
        });
        let issuer = format!(
            "{{apiVersion: v1, kind: Secret, metadata: {{name: eab}}, stringData: {{hmac: {MAC_KEY}}}}}\n---\n\
             {{apiVersion: meshstore.io/v1, kind: AcmeIssuer, metadata: {{name: pebble}}, spec: {spec}}}"
        );
        Self { issuer, client: trusting(root.to_vec()) }
    }

    /// The certificate that a gateway presents, if Pebble has issued it for this host.
    async fn certificate(&self, gateway: SocketAddr, host: &str) -> Option<Vec<u8>> {
        let stream = TcpStream::connect(gateway).await.ok()?;
        let name = ServerName::try_from(host.to_owned()).unwrap();
        let stream = TlsConnector::from(self.client.clone()).connect(name, stream).await.ok()?;
        Some(stream.get_ref().1.peer_certificates()?[0].to_vec())
    }

    /// Waits until both gateways present the same certificate for a host, other than `earlier`.
    async fn served(&self, gateways: [SocketAddr; 2], host: &str, earlier: &[u8]) -> Vec<u8> {
        eventually(&format!("both gateways present a new certificate for {host}"), || async {
            let first = self.certificate(gateways[0], host).await?;
            let second = self.certificate(gateways[1], host).await?;
            (first == second && first != earlier).then_some(first)
        })
        .await
    }
}

fn trusting(ca_certificates: Vec<u8>) -> Arc<ClientConfig> {
    web::client_config(&ServerVerification::Pem { ca_certificates, crls: Vec::new() }, None, &[]).unwrap()
}

/// `broken.example.org` has no server for plain HTTP, so its validation fails. The Secret `own` is the user's.
fn gateway(hosts: &str) -> String {
    format!(
        "
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: edge, annotations: {{meshstore.io/acme-issuer: pebble}}}}
spec:
  selector: {{istio: gateway}}
  servers:
  - {{port: {{number: 80, protocol: HTTP}}, hosts: ['*.example.com'], tls: {{httpsRedirect: true}}}}
  - {{port: {{number: 443, protocol: HTTPS}}, hosts: [{hosts}], tls: {{mode: SIMPLE, credentialName: shop}}}}
  - {{port: {{number: 443, protocol: HTTPS}}, hosts: [broken.example.org], tls: {{mode: SIMPLE, credentialName: broken}}}}
  - {{port: {{number: 443, protocol: HTTPS}}, hosts: [own.example.com], tls: {{mode: SIMPLE, credentialName: own}}}}
"
    )
}

/// Starts our proxy and an Envoy as instances of one gateway. Returns their addresses for HTTP, and those for HTTPS.
async fn start_gateways(mesh: &mut Mesh) -> [[SocketAddr; 2]; 2] {
    let [http, https] = [[free_port(), free_port()], [free_port(), free_port()]];
    for (index, (name, binary)) in [("ours", None), ("envoy", Some(envoy_binary()))].into_iter().enumerate() {
        // The instances share a host, so a Service gives each its own ports.
        let ports = json!([
            {"name": "http", "port": 80, "targetPort": http[index].port()},
            {"name": "https", "port": 443, "targetPort": https[index].port()},
        ]);
        let spec = json!({"selector": {"gateway": name}, "ports": ports});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
        mesh.apply_text("service.yaml", &service.to_string()).await;
        let labels = [format!("--labels=istio=gateway,gateway={name}")];
        start_proxy(mesh, "gateway", name, binary.as_deref(), &labels).await;
    }
    mesh.apply_text("gateway.yaml", &gateway("shop.example.com")).await;
    for address in http {
        eventually("the gateway redirects to HTTPS", || async {
            get(address, "shop.example.com", "/").await.filter(|(status, _)| *status == 301)
        })
        .await;
    }
    mesh.apply_text("protection.yaml", DENY_POLICIES).await;
    for address in http {
        eventually("the gateway denies what is no challenge", || async {
            let path = "/.well-known/acme-challenge/other";
            get(address, "shop.example.com", path).await.filter(|(status, _)| *status == 403)
        })
        .await;
    }
    [http, https]
}

/// Waits until an `AcmeCertificate` has all `substrings`, and no challenges.
async fn state_has(mesh: &Mesh, name: &str, substrings: &[&str]) {
    eventually(&format!("AcmeCertificate {name} has {substrings:?}"), || async {
        let state = mesh.mesh(&["get", "acmecertificates", name, "-o", "yaml"]).await.ok()?;
        (substrings.iter().all(|substring| state.contains(substring)) && !state.contains("challenges:")).then_some(())
    })
    .await;
}

fn has_pebble() -> bool {
    or_skip(Requirement::PEBBLE, run("sh", &["-c", "command -v pebble && command -v pebble-challtestsrv"])).is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_instances_get_one_certificate_and_failures_block_no_other() {
    if !has_pebble() {
        return;
    }
    let mut mesh = Mesh::start(&["ours", "envoy"]).await;
    let [[ours, _], https] = start_gateways(&mut mesh).await;
    let pebble = Pebble::start(&mut mesh, ours).await;
    mesh.apply_text("own.yaml", "{apiVersion: v1, kind: Secret, metadata: {name: own}, stringData: {a: b}}").await;
    mesh.apply_text("issuer.yaml", &pebble.issuer).await;

    let first = pebble.served(https, "shop.example.com", &[]).await;
    state_has(&mesh, "shop", &["notAfter"]).await;
    state_has(&mesh, "broken", &["OrderFailed", "404"]).await;
    state_has(&mesh, "own", &["OrderFailed", "belongs"]).await;
    assert_eq!(mesh.server_log().matches("registered an ACME account").count(), 1);
    assert!(!mesh.server_log().contains("PRIVATE KEY"));

    // The same Secret gets a certificate for the new host, too.
    mesh.apply_text("gateway.yaml", &gateway("shop.example.com, www.example.com")).await;
    pebble.served(https, "www.example.com", &first).await;
    // The change of the Gateway has not reset the backoff of the two certificates that failed.
    assert_eq!(mesh.server_log().matches("cannot get an ACME certificate").count(), 2);

    // A host that fails validation does not hide when the current certificate expires.
    mesh.apply_text("gateway.yaml", &gateway("shop.example.com, bad.example.org")).await;
    state_has(&mesh, "shop", &["OrderFailed", "notAfter"]).await;

    let forged = "{apiVersion: meshstore.io/v1, kind: AcmeCertificate, metadata: {name: forged}, spec: {}}";
    fs::write(mesh.path("forged.yaml"), forged).unwrap();
    let rejection = mesh.mesh(&["apply", "-f", &mesh.path("forged.yaml")]).await.unwrap_err();
    assert!(rejection.contains("controller/acme"), "{rejection}");

    // Without the Gateway the state is deleted, and the Secret stays until a user deletes it.
    mesh.mesh(&["delete", "-f", &mesh.path("gateway.yaml")]).await.unwrap();
    eventually("the AcmeCertificates are deleted", || async {
        let listed = mesh.mesh(&["get", "acmecertificates"]).await.ok()?;
        (!listed.contains("shop") && !listed.contains("broken")).then_some(())
    })
    .await;
    mesh.mesh(&["delete", "secret", "shop"]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_renews_the_certificate_and_keeps_the_backoff() {
    if !has_pebble() {
        return;
    }
    let mut mesh = Mesh::start(&["ours", "envoy"]).await;
    let [[_, envoy], https] = start_gateways(&mut mesh).await;
    let pebble = Pebble::start(&mut mesh, envoy).await;
    mesh.apply_text("issuer.yaml", &pebble.issuer).await;
    let first = pebble.served(https, "shop.example.com", &[]).await;
    state_has(&mesh, "broken", &["OrderFailed", "attempts: 1"]).await;

    mesh.restart_server().await;
    pebble.served(https, "shop.example.com", &first).await;
    state_has(&mesh, "broken", &["OrderFailed", "attempts: 1"]).await;
}
