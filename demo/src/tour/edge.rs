//! Checks ingress at the gateway: JWT authentication, and TLS termination.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::Context;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use rcgen::{KeyPair, generate_simple_self_signed};
use serde_json::json;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        pki_types::{CertificateDer, ServerName},
    },
};

use super::report::StepResult;
use crate::{
    bookinfo::{Bookinfo, eventually},
    http::{Call, Client},
};

const TIMEOUT: Duration = Duration::from_secs(5);
const HOST: &str = "bookinfo.example.com";
/// The issuer of the tokens.
const ISSUER: &str = "https://login.example.com";
const API: &str = "/api/v1/products";

/// The product API needs a JWT. The page stays open to all.
pub(super) async fn jwt_required(bookinfo: &Bookinfo) -> anyhow::Result<StepResult> {
    let key = EncodingKey::from_ec_der(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_der());
    let keys = json!({ "keys": [Jwk::from_encoding_key(&key, Algorithm::ES256)?] });
    bookinfo.apply_text("token.yaml", require_jwt(&keys.to_string())).await?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_secs();
    let claims = json!({ "iss": ISSUER, "sub": "jason", "exp": now + 600 });
    let token = encode(&Header::new(Algorithm::ES256), &claims, &key)?;
    let client = Client::new();
    let request_status = async |path, token: Option<&str>| {
        let value = token.map(|token| HeaderValue::from_str(&format!("Bearer {token}"))).transpose()?;
        let headers = HeaderMap::from_iter(value.map(|value| (header::AUTHORIZATION, value)));
        let call = Call { to: bookinfo.topology.page, host: HOST, path, headers, timeout: TIMEOUT };
        Ok::<_, anyhow::Error>(client.get(call).await?.status)
    };
    // A failed request is retried, because the gateway closes the connections that it has accepted before the policy
    // was applied.
    let is_required = async || Ok(request_status(API, None).await.is_ok_and(|status| status == StatusCode::FORBIDDEN));
    eventually("the policy for the product API", is_required).await?;
    let without = request_status(API, None).await?;
    let with = request_status(API, Some(&token)).await?;
    let forged = request_status(API, Some("e30.e30.")).await?;
    let page = request_status("/productpage", None).await?;
    Ok(StepResult {
        step: "JWT authentication for the product API",
        expected: "403 without a JWT, 401 with a forged one, 200 with a valid one; the page needs none".to_owned(),
        measured: format!(
            "without: {}, forged: {}, valid: {}, page: {}",
            without.as_u16(),
            forged.as_u16(),
            with.as_u16(),
            page.as_u16()
        ),
        propagation: None,
        passed: [without, forged, with, page]
            == [StatusCode::FORBIDDEN, StatusCode::UNAUTHORIZED, StatusCode::OK, StatusCode::OK],
    })
}

fn require_jwt(keys: &str) -> String {
    format!(
        "apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {{name: users}}
spec:
  selector: {{matchLabels: {{istio: ingressgateway}}}}
  jwtRules:
  - issuer: {ISSUER}
    jwks: '{keys}'
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: api-needs-user}}
spec:
  selector: {{matchLabels: {{istio: ingressgateway}}}}
  action: DENY
  rules:
  - from:
    - source: {{notRequestPrincipals: ['*']}}
    to:
    - operation: {{paths: ['/api/*']}}
"
    )
}

/// The gateway serves the page by HTTPS, with a certificate from a Secret.
pub(super) async fn https(bookinfo: &Bookinfo) -> anyhow::Result<StepResult> {
    let certified = generate_simple_self_signed([HOST.to_owned()])?;
    let port = bookinfo.topology.https_page.port();
    let text = serve_https(&certified.cert.pem(), &certified.signing_key.serialize_pem(), port);
    bookinfo.apply_text("https.yaml", text).await?;
    let get_page = async || https_status(bookinfo, certified.cert.der()).await;
    eventually("the page over HTTPS", async || Ok(get_page().await.is_ok_and(|status| status == StatusCode::OK)))
        .await?;
    let status = get_page().await?;
    Ok(StepResult {
        step: "the page over HTTPS",
        expected: format!("the certificate of {HOST}, and the page"),
        measured: format!("the client accepts the certificate; {status}"),
        propagation: None,
        passed: status == StatusCode::OK,
    })
}

fn serve_https(certificate: &str, key: &str, port: u16) -> String {
    let [certificate, key] = [certificate, key].map(|pem| STANDARD.encode(pem));
    format!(
        "apiVersion: v1
kind: Secret
metadata: {{name: bookinfo-tls}}
type: kubernetes.io/tls
data: {{tls.crt: {certificate}, tls.key: {key}}}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: bookinfo-https}}
spec:
  selector: {{istio: ingressgateway}}
  servers:
  - port: {{number: {port}, name: https, protocol: HTTPS}}
    bind: 127.0.0.1
    hosts: ['{HOST}']
    tls: {{mode: SIMPLE, credentialName: bookinfo-tls}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: bookinfo-https}}
spec:
  hosts: ['{HOST}']
  gateways: [bookinfo-https]
  http:
  - route:
    - destination: {{host: productpage, port: {{number: 9080}}}}
"
    )
}

/// The status of the page, if the gateway presents a certificate that `root` verifies.
async fn https_status(bookinfo: &Bookinfo, root: &CertificateDer<'_>) -> anyhow::Result<StatusCode> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone().into_owned())?;
    let config = ClientConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions()?;
    let connector = TlsConnector::from(Arc::new(config.with_root_certificates(roots).with_no_client_auth()));
    let response_status = async {
        let stream = TcpStream::connect(bookinfo.topology.https_page).await?;
        let stream = connector.connect(ServerName::try_from(HOST)?, stream).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::get("/productpage").header(header::HOST, HOST).body(Empty::<Bytes>::new())?;
        let exchange = async {
            let response = sender.send_request(request).await?;
            let status = response.status();
            response.into_body().collect().await?;
            Ok::<_, anyhow::Error>(status)
        };
        tokio::select! {
            status = exchange => status,
            exited = connection => { exited?; anyhow::bail!("the gateway closed the connection") }
        }
    };
    timeout(TIMEOUT, response_status).await.context("the gateway did not respond in time")?
}
