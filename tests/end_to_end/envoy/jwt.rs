//! JWT authentication: our proxy and Envoy accept the same JWTs, and policies decide the same by their claims.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use harness::{Mesh, eventually, free_port};
use http_body_util::{BodyExt, Empty, Full};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo},
};
use jsonwebtoken::{EncodingKey, Header, encode};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinHandle};

use super::{
    envoy_binary,
    headers::{start_echo, start_proxy},
};

const AUTHENTICATION: &str = r#"
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: users}
spec:
  jwtRules:
  - issuer: https://id.example.com
    audiences: [shop, web]
    # The key is "secret".
    jwks: '{"keys":[{"kty":"oct","alg":"HS256","kid":"1","k":"c2VjcmV0"}]}'
    outputPayloadToHeader: x-payload
    outputClaimToHeaders: [{header: x-user, claim: sub}, {header: x-team, claim: a.team}]
  - issuer: partner
    jwks: '{"keys":[{"kty":"oct","alg":"HS256","kid":"1","k":"c2VjcmV0"}]}'
    forwardOriginalToken: true
"#;

/// Rules of an `ALLOW` policy, and the status for each token that `tokens` names.
const CASES: &[(&str, &[(&str, u16)])] = &[
    (
        "[{}]",
        &[
            ("none", 200),
            ("alice", 200),
            ("bot", 200),
            ("expired", 401),
            ("forged", 401),
            ("opaque", 401),
            ("unknown issuer", 401),
            ("other audience", 403),
        ],
    ),
    ("[{from: [{source: {requestPrincipals: ['*']}}]}]", &[("none", 403), ("alice", 200), ("bot", 200)]),
    (
        "[{from: [{source: {requestPrincipals: [https://id.example.com/*]}}]}]",
        &[("none", 403), ("alice", 200), ("bot", 403)],
    ),
    ("[{from: [{source: {requestPrincipals: ['*/bot']}}]}]", &[("alice", 403), ("bot", 200)]),
    ("[{from: [{source: {requestPrincipals: ['part*']}}]}]", &[("alice", 403), ("bot", 200)]),
    ("[{from: [{source: {notRequestPrincipals: ['*ice']}}]}]", &[("none", 200), ("alice", 403), ("bot", 200)]),
    ("[{when: [{key: 'request.auth.claims[a][team]', values: [red]}]}]", &[("alice", 200), ("bot", 403)]),
    ("[{when: [{key: 'request.auth.claims[scope]', values: [write]}]}]", &[("alice", 200), ("bot", 403)]),
    ("[{when: [{key: 'request.auth.claims[groups]', values: ['adm*']}]}]", &[("alice", 403), ("bot", 200)]),
    ("[{when: [{key: request.auth.audiences, values: [web]}]}]", &[("none", 403), ("alice", 200), ("bot", 403)]),
    ("[{when: [{key: request.auth.presenter, notValues: [app]}]}]", &[("none", 200), ("alice", 403), ("bot", 200)]),
    (
        "[{when: [{key: request.auth.principal, values: [https://id.example.com/alice]}]}]",
        &[("alice", 200), ("bot", 403)],
    ),
];

fn sign(key: &str, claims: &Value) -> String {
    let header = Header { kid: Some("1".to_owned()), ..Header::default() };
    encode(&header, claims, &EncodingKey::from_secret(key.as_bytes()).unwrap()).unwrap()
}

fn tokens() -> BTreeMap<&'static str, String> {
    let issuer = "https://id.example.com";
    let alice = json!({
        "iss": issuer, "sub": "alice", "aud": ["bank", "web"], "azp": "app", "a": {"team": "red"}, "scope": "read write"
    });
    BTreeMap::from([
        ("alice", sign("secret", &alice)),
        ("forged", sign("attacker", &alice)),
        ("bot", sign("secret", &json!({"iss": "partner", "sub": "bot", "groups": ["users", "admins"]}))),
        ("expired", sign("secret", &json!({"iss": "partner", "sub": "bot", "exp": 1_000_000_000}))),
        ("unknown issuer", sign("secret", &json!({"iss": "unknown", "sub": "bot"}))),
        ("other audience", sign("secret", &json!({"iss": issuer, "sub": "alice", "aud": "bank"}))),
        ("opaque", "opaque".to_owned()),
    ])
}

#[tokio::test(flavor = "multi_thread")]
async fn our_proxy_and_envoy_accept_the_same_jwts() {
    let mut mesh = Mesh::start(&[]).await;
    let app = start_echo().await;
    let proxies = [("ours", None), ("envoy", Some(envoy_binary()))].map(|(name, binary)| (name, binary, free_port()));
    for (name, binary, inbound) in &proxies {
        let flags = [format!("--inbound=http={inbound}:{}", app.port()), "--health=none".to_owned()];
        start_proxy(&mut mesh, "sidecar", name, binary.as_deref(), &flags).await;
    }
    mesh.apply_text("authentication.yaml", AUTHENTICATION).await;
    let tokens = tokens();
    for (rules, expected) in CASES {
        let policy = format!(
            "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {{name: tried}}\nspec: {{rules: {rules}}}\n"
        );
        mesh.apply_text("policy.yaml", &policy).await;
        for (name, _, inbound) in &proxies {
            eventually(&format!("{name} responds as expected to {expected:?} with {rules}"), || async {
                let mut found = Vec::new();
                for (token, _) in *expected {
                    found.push((*token, send(*inbound, tokens.get(token)).await?.0));
                }
                (found == *expected).then_some(())
            })
            .await;
        }
    }
    // The last policy allows alice. The workload gets her token's claims, and not the token.
    let seen = |inbound| send(inbound, tokens.get("alice"));
    let [ours, envoy] = [seen(proxies[0].2).await.unwrap(), seen(proxies[1].2).await.unwrap()];
    assert_eq!(ours, envoy);
    let names: Vec<_> = ours.1.iter().map(|line| line.split(':').next().unwrap()).collect();
    assert_eq!(names, ["x-payload", "x-team", "x-user"], "{ours:?}");

    // Only the authentication can reject a request now. The optional rule's token does not replace the required one.
    let allow_all =
        "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: tried}, spec: {rules: [{}]}}";
    mesh.apply_text("policy.yaml", allow_all).await;
    let required = AUTHENTICATION.replace("    audiences:", "    presence: REQUIRED\n    audiences:");
    mesh.apply_text("authentication.yaml", &required).await;
    for (name, _, inbound) in &proxies {
        let is_required = || async { (send(*inbound, None).await?.0 == 401).then_some(()) };
        eventually(&format!("{name} requires a JWT"), is_required).await;
        for token in ["bot", "forged"] {
            assert_eq!(send(*inbound, tokens.get(token)).await.unwrap().0, 401, "{name}: {token}");
        }
        assert_eq!(seen(*inbound).await.unwrap(), ours, "{name}");
    }

    let unreachable = "{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: users}, \
                       spec: {jwtRules: [{issuer: elsewhere, jwksUri: 'https://issuer.invalid/keys'}]}}";
    mesh.apply_text("authentication.yaml", unreachable).await;
    for (name, _, inbound) in &proxies {
        let is_rejected = || async { (seen(*inbound).await?.0 == 401).then_some(()) };
        eventually(&format!("{name} accepts a listener whose JWKS is not fetched"), is_rejected).await;
    }
}

/// Each route has a status of its own.
const ROUTES: &str = "
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: by-user}
spec:
  hosts: ['*']
  gateways: [ours, envoy]
  http:
  - match: [{headers: {'@request.auth.claims.a.team': {exact: red}}}]
    directResponse: {status: 201}
  - match: [{headers: {'@request.auth.claims[groups]': {prefix: adm}}}]
    directResponse: {status: 202}
  - match: [{withoutHeaders: {'@request.auth.claims[sub]': {exact: carol}}}]
    directResponse: {status: 203}
  - directResponse: {status: 200}
";

#[tokio::test(flavor = "multi_thread")]
async fn gateways_route_by_jwt_claims() {
    let mut mesh = Mesh::start(&[]).await;
    let gateways = [("ours", None), ("envoy", Some(envoy_binary()))].map(|(name, binary)| (name, binary, free_port()));
    let gateway = |name: &str, port: u16| {
        format!(
            "---\n{{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {{name: {name}}}, spec: {{selector: \
             {{gateway: {name}}}, servers: [{{port: {{number: {port}, name: http, protocol: HTTP}}, bind: 127.0.0.1, \
             hosts: ['*']}}]}}}}\n"
        )
    };
    let resources: String = gateways.iter().map(|(name, _, address)| gateway(name, address.port())).collect();
    mesh.apply_text("routes.yaml", &format!("{resources}---{ROUTES}---{AUTHENTICATION}")).await;
    for (name, binary, _) in &gateways {
        start_proxy(&mut mesh, "gateway", name, binary.as_deref(), &[format!("--labels=istio=gateway,gateway={name}")])
            .await;
    }
    let mut tokens = tokens();
    tokens.insert("carol", sign("secret", &json!({"iss": "partner", "sub": "carol"})));
    for (name, _, address) in &gateways {
        eventually(&format!("{name} has its routes"), || async { send(*address, None).await }).await;
        for (token, expected) in [("none", 203), ("alice", 201), ("bot", 202), ("carol", 200), ("forged", 401)] {
            let found = send(*address, tokens.get(token)).await.map(|(status, _)| status);
            assert_eq!(found, Some(expected), "{name}: {token}");
        }
    }
}

/// An issuer whose JWKS has the key "secret", and its URL.
async fn start_issuer(is_withdrawn: Arc<AtomicBool>) -> (String, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", listener.local_addr().unwrap());
    let url = issuer.clone();
    let serving = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let response = async |request: http::Request<hyper::body::Incoming>| {
                let response = match request.uri().path() {
                    "/.well-known/openid-configuration" => json!({"issuer": url, "jwks_uri": format!("{url}/keys")}),
                    _ if is_withdrawn.load(Relaxed) => json!({"keys": []}),
                    _ => json!({"keys": [{"kty": "oct", "alg": "HS256", "kid": "1", "k": "c2VjcmV0"}]}),
                };
                Ok::<_, std::convert::Infallible>(http::Response::new(Full::new(Bytes::from(response.to_string()))))
            };
            let _closed = http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(response)).await;
        }
    });
    (issuer, serving)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jwks_is_fetched_once_and_outlives_its_issuer() {
    let limits = ["--limit=jwks-local-addresses=true", "--limit=jwks-refresh-interval=1s"];
    let mut mesh = Mesh::start_with(&[], &limits).await;
    let app = start_echo().await;
    let inbound = free_port();
    let late = free_port();
    let flags = |inbound| [format!("--inbound=http={inbound}:{}", app.port()), "--health=none".to_owned()];
    let early = [&flags(inbound)[..], &["--labels=app=early".to_owned()]].concat();
    start_proxy(&mut mesh, "sidecar", "early", None, &early).await;
    let is_withdrawn = Arc::new(AtomicBool::new(false));
    let (issuer, serving) = start_issuer(is_withdrawn.clone()).await;
    let policy = format!(
        "apiVersion: security.istio.io/v1\nkind: RequestAuthentication\nmetadata: {{name: users}}\n\
         spec: {{jwtRules: [{{issuer: '{issuer}'}}]}}\n"
    );
    mesh.apply_text("authentication.yaml", &policy).await;
    let [good, forged] = ["secret", "attacker"].map(|key| sign(key, &json!({"iss": issuer, "sub": "alice"})));
    // The forged one first: its 401 proves that the policy has arrived, without which the good one gets 200 too.
    let expected = [Some(401), Some(200)];
    let statuses = async |inbound| {
        let status = async |token| Some(send(inbound, Some(token)).await?.0);
        [status(&forged).await, status(&good).await]
    };
    eventually("the JWKS", || async { (statuses(inbound).await == expected).then_some(()) }).await;

    for (withdraws, expected) in [(true, [Some(401); 2]), (false, expected)] {
        is_withdrawn.store(withdraws, Relaxed);
        eventually("the issuer's new JWKS", || async { (statuses(inbound).await == expected).then_some(()) }).await;
    }

    serving.abort();
    start_proxy(&mut mesh, "sidecar", "late", None, &flags(late)).await;
    eventually("the JWKS without the issuer", || async { (statuses(late).await == expected).then_some(()) }).await;

    let service = "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: early}, ports: [{name: http, port: 80}]}}";
    mesh.apply_text("service.yaml", service).await;
    for (token, is_allowed) in [(good, true), (forged, false)] {
        let decision =
            mesh.mesh(&["explain", "outside", "web", "GET /", "-H", &format!("authorization: Bearer {token}")]).await;
        assert_eq!(decision.is_ok(), is_allowed, "`mesh explain` uses the fetched JWKS too: {decision:?}");
    }
}

/// The status, and the token and claim headers that the application got.
async fn send(proxy: SocketAddr, token: Option<&String>) -> Option<(u16, Vec<String>)> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let request = http::Request::get(format!("http://{proxy}/")).header("x-user", "root");
    let request =
        token.into_iter().fold(request, |request, token| request.header("authorization", format!("Bearer {token}")));
    let response = client.request(request.body(Empty::new()).unwrap()).await.ok()?;
    let status = response.status().as_u16();
    let text = response.into_body().collect().await.ok()?.to_bytes();
    let text = String::from_utf8_lossy(&text);
    let jwt_headers = ["authorization:", "x-payload:", "x-team:", "x-user:"];
    let lines = text.lines().filter(|line| jwt_headers.iter().any(|name| line.starts_with(name)));
    let mut lines: Vec<_> = lines.map(str::to_owned).collect();
    lines.sort_unstable();
    Some((status, lines))
}
