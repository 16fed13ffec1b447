//! The cache of external authorization, in our proxies and in the control plane. An Envoy has none.

use std::{
    fs,
    future::ready,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use harness::{
    Mesh, Process, Requirement,
    commands::{or_skip, run},
    eventually, free_port, listening, meshstore, tools,
};
use http::{Request, Response, request::Parts};
use http_body_util::{BodyExt, Empty};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use prost::Message;
use proto::{
    envoy::service::auth::v3::{CheckRequest, CheckResponse},
    google::rpc::Status,
};

use super::{super::get, BoxResponse, application, apply, envoy_binary, full, grpc, serve};

const CONTROL_PLANE_HITS: &str = r#"meshstore_ext_authz_cache_lookups_total{result="control_plane_hit"}"#;
const PROXY_HITS: &str = r#"meshstore_ext_authz_cache_lookups_total{result="proxy_hit"}"#;
const MASKED_FAILURES: &str = "meshstore_ext_authz_masked_failures_total";

/// Allows the credentials that begin with `user`, by HTTP and by gRPC.
#[derive(Default)]
struct Provider {
    /// The credential of each check request.
    checked: Mutex<Vec<String>>,
    denies_all: AtomicBool,
    is_failing: AtomicBool,
}

impl Provider {
    async fn start() -> (Arc<Self>, SocketAddr) {
        let provider = Arc::new(Self::default());
        let served = provider.clone();
        (provider, serve(move |head, body| ready(served.decide(&head, &body))).await)
    }

    fn decide(&self, head: &Parts, body: &Bytes) -> BoxResponse {
        if self.is_failing.load(Relaxed) {
            return Response::builder().status(500).body(full("")).unwrap();
        }
        let is_grpc = head.uri.path() == "/envoy.service.auth.v3.Authorization/Check";
        let credential = if is_grpc {
            let attributes = CheckRequest::decode(&body[5..]).unwrap().attributes.unwrap();
            attributes.request.unwrap().http.unwrap().headers["authorization"].clone()
        } else {
            head.headers["authorization"].to_str().unwrap().to_owned()
        };
        let is_allowed = credential.starts_with("user") && !self.denies_all.load(Relaxed);
        self.checked.lock().unwrap().push(credential);
        if is_grpc {
            let status = Some(Status { code: if is_allowed { 0 } else { 7 }, ..Status::default() });
            return grpc(&CheckResponse { status, ..CheckResponse::default() }, "0");
        }
        Response::builder().status(if is_allowed { 200 } else { 403 }).body(full("")).unwrap()
    }

    fn calls(&self, credential: &str) -> usize {
        self.checked.lock().unwrap().iter().filter(|checked| *checked == credential).count()
    }
}

/// Makes the service at `address` check all requests. Its port 80 is for HTTP, and 81 for gRPC.
async fn configure(mesh: &Mesh, address: SocketAddr, kind: &str, settings: &str) {
    let port = address.port();
    let text = format!(
        "
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: check}}
spec:
  hosts: [check.example.com]
  resolution: STATIC
  ports: [{{number: 80, name: http}}, {{number: 81, name: grpc}}]
  endpoints: [{{address: 127.0.0.1, ports: {{http: {port}, grpc: {port}}}}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {{name: istio, namespace: istio-system}}
data:
  mesh: |
    extensionProviders:
    - name: cached
      {kind}: {{service: check.example.com, {settings}}}
"
    );
    mesh.apply_text("providers.yaml", &text).await;
    apply(mesh, "cached", "ext-authz", "").await;
}

/// A sidecar in front of an application that echoes requests.
struct Replica {
    inbound: SocketAddr,
    admin: SocketAddr,
}

impl Replica {
    /// Waits until the provider denies its requests without a valid credential.
    async fn start(mesh: &mut Mesh, name: &str, service_account: &str, more: &[String]) -> Self {
        let app = serve(|head, body| ready(application(&head, &body))).await;
        let replica = Self { inbound: free_port(), admin: free_port() };
        let token = mesh.create_token(&format!("default/{service_account}"), &[]).await;
        let flags = [
            format!("--server={}", mesh.address()),
            format!("--trust-bundle={}", mesh.trust_bundle().display()),
            format!("--token-file={}", token.display()),
            format!("--name={name}"),
            format!("--service-account={service_account}"),
            format!("--state-dir={}", mesh.path(name)),
            format!("--admin={}", replica.admin),
            format!("--inbound=http={}:{}:http", replica.inbound, app.port()),
        ];
        let command = ["proxy", "sidecar", "--health=none"].map(str::to_owned);
        let args = command.into_iter().chain(flags).chain(more.iter().cloned());
        let dir = PathBuf::from(mesh.path(""));
        mesh.adopt(Process::start(name, meshstore(), args, &dir));
        replica.until("invalid", 403).await;
        replica
    }

    /// The status and the body.
    async fn send(&self, credential: &str) -> Option<(u16, String)> {
        let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
        let request = Request::get(format!("http://{}/a", self.inbound)).header("host", "web");
        let request = request.header("authorization", credential).body(Empty::new()).unwrap();
        let (head, body) = client.request(request).await.ok()?.into_parts();
        let body = body.collect().await.ok()?.to_bytes();
        Some((head.status.as_u16(), String::from_utf8_lossy(&body).into_owned()))
    }

    async fn status(&self, credential: &str) -> u16 {
        self.send(credential).await.map_or(0, |(status, _)| status)
    }

    async fn until(&self, credential: &str, status: u16) {
        let has_status = || async { (self.status(credential).await == status).then_some(()) };
        eventually(&format!("{credential} gets status {status}"), has_status).await;
    }
}

async fn metric(address: SocketAddr, series: &str) -> u64 {
    let (_, text) = get(address, "localhost", "/metrics").await.unwrap();
    text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_replicas_of_one_identity_share_cached_allows() {
    let mut mesh = Mesh::start(&["web"]).await;
    let (provider, address) = Provider::start().await;
    configure(&mesh, address, "envoyExtAuthzHttp", "port: 80, statusOnError: '503', cache: {ttl: 1h}").await;
    let first = Replica::start(&mut mesh, "web-1", "web", &[]).await;
    let second = Replica::start(&mut mesh, "web-2", "web", &[]).await;
    let other = Replica::start(&mut mesh, "db-1", "db", &[]).await;
    let envoy = Replica::start(&mut mesh, "web-3", "web", &[format!("--envoy={}", envoy_binary().display())]).await;

    for _ in 0..5 {
        assert_eq!((first.status("user-alice").await, first.status("mallory").await), (200, 403));
        assert_eq!(envoy.status("user-bob").await, 200);
    }
    assert_eq!(["user-alice", "mallory", "user-bob"].map(|credential| provider.calls(credential)), [1, 1, 5]);
    assert_eq!(metric(first.admin, PROXY_HITS).await, 8);

    // On a busy machine a lookup may time out, so each attempt has a new credential.
    let attempts = AtomicU32::new(0);
    let shared = eventually("the control plane's cache serves the second replica", || async {
        let attempt = attempts.fetch_add(1, Relaxed);
        assert_eq!(first.status(&format!("user-{}", attempt + 1)).await, 200);
        let credential = format!("user-{attempt}");
        assert_eq!(second.status(&credential).await, 200);
        (attempt > 0 && provider.calls(&credential) == 1).then_some(credential)
    })
    .await;
    assert_eq!(metric(second.admin, CONTROL_PLANE_HITS).await, 1);
    assert!(metric(mesh.client_address(), "meshstore_ext_authz_cache_entries").await > 0);
    assert_eq!((other.status(&shared).await, provider.calls(&shared)), (200, 2));

    mesh.kill_server();
    for _ in 0..2 {
        assert_eq!((first.status("user-carol").await, provider.calls("user-carol")), (200, 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_responses_mask_an_outage_until_a_denial_or_their_expiry() {
    let mut mesh = Mesh::start(&["web"]).await;
    let (provider, address) = Provider::start().await;
    let settings = "port: 81, statusOnError: '503', cache: {ttl: 1h, maxUses: 1, staleIfError: 1h}";
    configure(&mesh, address, "envoyExtAuthzGrpc", settings).await;
    let replica = Replica::start(&mut mesh, "web-1", "web", &[]).await;
    for calls in [1, 1, 2, 2] {
        assert_eq!((replica.status("user-alice").await, provider.calls("user-alice")), (200, calls));
        assert_eq!(replica.status("user-bob").await, 200);
    }
    provider.denies_all.store(true, Relaxed);
    assert_eq!(replica.status("user-bob").await, 403);

    provider.denies_all.store(false, Relaxed);
    provider.is_failing.store(true, Relaxed);
    for _ in 0..3 {
        for (credential, status) in [("user-alice", 200), ("user-bob", 403), ("user-carol", 503)] {
            assert_eq!(replica.status(credential).await, status, "{credential}");
        }
    }
    // The denial had one use left.
    assert_eq!(metric(replica.admin, MASKED_FAILURES).await, 5);

    // No entry outlasts a change of the settings.
    let settings = "port: 81, statusOnError: '504', cache: {ttl: 1ms, staleIfError: 1s}";
    configure(&mesh, address, "envoyExtAuthzGrpc", settings).await;
    replica.until("user-alice", 504).await;
    eventually("a stale allow masks the outage", || async {
        provider.is_failing.store(false, Relaxed);
        replica.until("user-alice", 200).await;
        provider.is_failing.store(true, Relaxed);
        (replica.status("user-alice").await == 200).then_some(())
    })
    .await;
    replica.until("user-alice", 504).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oauth2_proxy_works_as_a_cached_provider() {
    /// `alice:secret` and `alice:wrong`.
    const VALID: &str = "Basic YWxpY2U6c2VjcmV0";
    const WRONG: &str = "Basic YWxpY2U6d3Jvbmc=";
    let program = tools().join("oauth2-proxy");
    if or_skip(Requirement::OAUTH2_PROXY, run(program.to_str().unwrap(), &["--version"])).is_none() {
        return;
    }
    let mut mesh = Mesh::start(&["web"]).await;
    let address = free_port();
    fs::write(mesh.path("htpasswd"), "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n").unwrap();
    // oauth2-proxy requires the settings of an OAuth client, although basic authentication does not use them.
    let fixed = "--upstream=static://200 --set-xauthrequest --email-domain=* --client-id=unused --client-secret=unused \
                 --cookie-secret=0123456789abcdef0123456789abcdef";
    let flags = [format!("--http-address={address}"), format!("--htpasswd-file={}", mesh.path("htpasswd"))];
    let flags = fixed.split(' ').map(str::to_owned).chain(flags);
    let mut oauth2_proxy = Process::start("oauth2-proxy", program, flags, &PathBuf::from(mesh.path("")));
    listening(address).await;
    let settings = "port: 80, statusOnError: '503', headersToUpstreamOnAllow: [x-auth-request-user], \
                    cache: {ttl: 1h, staleIfError: 1h}";
    configure(&mesh, address, "envoyExtAuthzHttp", settings).await;
    let replica = Replica::start(&mut mesh, "web-1", "web", &[]).await;

    for _ in 0..5 {
        let (status, echoed) = replica.send(VALID).await.unwrap();
        assert!(status == 200 && echoed.contains("x-auth-request-user: alice"), "{status} {echoed}");
        assert_eq!(replica.status(WRONG).await, 403);
    }
    // The denials of oauth2-proxy have `Cache-Control: no-store`.
    let log = oauth2_proxy.log();
    assert_eq!((log.matches("[AuthSuccess]").count(), log.matches("[AuthFailure]").count()), (1, 5), "{log}");
    oauth2_proxy.kill();
    assert_eq!((replica.status(VALID).await, replica.status(WRONG).await), (200, 503));
}
