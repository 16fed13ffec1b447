//! External authorization: our proxy and Envoy send the same check requests, and do the same with the responses, by
//! gRPC and by HTTP.

mod cache;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::ready,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use harness::{Mesh, eventually, free_port};
use http::{HeaderMap, Request, Response, request::Parts};
use http_body_util::{BodyExt, Collected, Full, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use prost::Message;
use proto::{
    envoy::{
        config::core::v3::{HeaderValue, HeaderValueOption, QueryParameter},
        service::auth::v3::{
            CheckRequest, CheckResponse, DeniedHttpResponse, OkHttpResponse, check_response::HttpResponse,
        },
        r#type::v3::HttpStatus,
    },
    google::{protobuf::BoolValue, rpc::Status},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::{envoy_binary, headers::start_proxy};

/// The providers and their addresses. `{port}` is the port of the service that the test runs, and `{down}` a closed
/// one.
const PROVIDERS: &str = r#"
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: check}
spec:
  hosts: [check.example.com]
  resolution: STATIC
  ports: [{number: 80, name: http}, {number: 81, name: grpc}, {number: 82, name: http-down}]
  endpoints: [{address: 127.0.0.1, ports: {http: {port}, grpc: {port}, http-down: {down}}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - name: http
      envoyExtAuthzHttp:
        service: check.example.com
        port: 80
        pathPrefix: /check
        includeRequestHeadersInCheck: [x-decide, x-id]
        includeAdditionalHeadersInCheck: {x-mesh: "100%%"}
        includeRequestBodyInCheck: {maxRequestBytes: 5, allowPartialMessage: true}
        headersToUpstreamOnAllow: [x-user]
        headersToDownstreamOnDeny: [set-cookie, x-reason]
        headersToDownstreamOnAllow: [x-left]
    - name: grpc
      envoyExtAuthzGrpc:
        service: check.example.com
        port: 81
        includeRequestBodyInCheck: {maxRequestBytes: 5, allowPartialMessage: true}
    - name: down
      envoyExtAuthzHttp: {service: check.example.com, port: 82, statusOnError: "503"}
    - name: down-open
      envoyExtAuthzHttp: {service: check.example.com, port: 82, failOpen: true}
"#;

/// The service's decision, by the request's header `x-decide`, and the status for the client.
const DECISIONS: &[(&str, u16)] = &[("allow", 200), ("deny", 401), ("redirect", 302), ("accept", 202), ("fail", 403)];

/// The check requests that the service received, as sorted lines, by the kind of provider and the request's header
/// `x-id`.
type CheckRequests = Arc<Mutex<BTreeMap<String, Vec<String>>>>;

type BoxResponse = Response<BoxBody<Bytes, Infallible>>;

/// Serves HTTP/1.1 and HTTP/2.
async fn serve<F: Future<Output = BoxResponse> + Send>(
    response: impl Fn(Parts, Bytes) -> F + Clone + Send + Sync + 'static,
) -> SocketAddr {
    let address = free_port();
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let response = response.clone();
            tokio::spawn(async move {
                let service = service_fn(move |request: Request<Incoming>| {
                    let response = response.clone();
                    async move {
                        let (head, body) = request.into_parts();
                        let body = body.collect().await.map_or_default(Collected::to_bytes);
                        Ok::<_, Infallible>(response(head, body).await)
                    }
                });
                auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await
            });
        }
    });
    address
}

fn full(text: impl Into<Bytes>) -> BoxBody<Bytes, Infallible> {
    Full::new(text.into()).boxed()
}

/// Echoes the request.
fn application(head: &Parts, body: &Bytes) -> BoxResponse {
    let headers = head.headers.iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
    let text =
        format!("{} {}\n{}{}", head.method, head.uri, headers.collect::<String>(), String::from_utf8_lossy(body));
    Response::new(full(text))
}

fn option(name: &str, value: &str, append: Option<bool>) -> HeaderValueOption {
    #[expect(deprecated, reason = "most services still use it")]
    HeaderValueOption {
        header: Some(HeaderValue { key: name.to_owned(), value: value.to_owned(), ..HeaderValue::default() }),
        append: append.map(|value| BoolValue { value }),
        ..HeaderValueOption::default()
    }
}

/// Handles an HTTP check request.
fn check_http(head: &Parts, body: &Bytes, checks: &CheckRequests) -> BoxResponse {
    let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let headers = head.headers.iter().filter(|(name, _)| !VARYING.contains(&name.as_str()));
    let mut lines: Vec<_> = headers.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
    lines.push(format!("{} {} {}", head.method, head.uri.path_and_query().unwrap(), String::from_utf8_lossy(body)));
    lines.sort_unstable();
    checks.lock().unwrap().insert(format!("http {}", text("x-id")), lines);
    let response = Response::builder().header("x-user", "alice").header("x-left", "9").header("x-hidden", "1");
    let response = response.header("set-cookie", "a=1").header("set-cookie", "b=2").header("x-reason", "test");
    let response = match &*text("x-decide") {
        "allow" => response.header("x-envoy-auth-headers-to-remove", "x-remove"),
        "deny" => response.status(401).header("www-authenticate", "Basic"),
        "redirect" => response.status(302).header("location", "/login"),
        "accept" => response.status(202),
        _ => response.status(500),
    };
    response.body(full("by the service")).unwrap()
}

/// Headers of check requests that differ between two requests, or between proxies for a known reason.
const VARYING: [&str; 8] = [
    "x-id",
    "x-request-id",
    // Envoy sends a hash of the caller's certificate as well.
    "x-forwarded-client-cert",
    // Envoy adds the following headers to its own check requests.
    "x-envoy-internal",
    "x-envoy-expected-rq-timeout-ms",
    // Our proxy strips this header, since only proxies read it.
    "x-envoy-peer-metadata",
    "x-envoy-peer-metadata-id",
    "x-b3-sampled",
];

/// Handles a gRPC check request.
fn check_grpc(body: &Bytes, checks: &CheckRequests) -> BoxResponse {
    let check = CheckRequest::decode(&body[5..]).unwrap();
    let attributes = check.attributes.unwrap();
    let Some(http) = attributes.request.and_then(|request| request.http) else {
        return grpc(&CheckResponse::default(), "0");
    };
    let principal = |peer: Option<proto::envoy::service::auth::v3::attribute_context::Peer>| peer.unwrap().principal;
    let headers = http.headers.iter().filter(|(name, _)| !VARYING.contains(&name.as_str()));
    let mut lines: Vec<_> = headers.map(|(name, value)| format!("{name}: {value}")).collect();
    lines.sort_unstable();
    lines.push(format!("{} -> {}", principal(attributes.source), principal(attributes.destination)));
    lines.push(format!("{} {} {} {}", http.method, http.path, http.host, http.scheme));
    lines.push(format!("{} {} {:?} {:?}", http.protocol, http.size, http.body, http.raw_body));
    checks.lock().unwrap().insert(format!("grpc {}", http.headers["x-id"]), lines);
    let denied = |code, name: &str, value: &str| {
        let headers =
            vec![option("set-cookie", "a=1", None), option("set-cookie", "b=2", None), option(name, value, None)];
        let denied =
            DeniedHttpResponse { status: Some(HttpStatus { code }), headers, body: "by the service".to_owned() };
        let status = Some(Status { code: 7, ..Status::default() });
        CheckResponse { status, http_response: Some(HttpResponse::DeniedResponse(denied)), ..CheckResponse::default() }
    };
    let response = match &*http.headers["x-decide"] {
        "allow" => {
            let headers = [
                option("x-user", "alice", Some(false)),
                option("x-tag", "new", Some(true)),
                option("x-plain", "alice", None),
                option("x-absent", "new", Some(true)),
            ];
            let parameter = QueryParameter { key: "d".to_owned(), value: "3".to_owned() };
            let ok = OkHttpResponse {
                headers: headers.into(),
                headers_to_remove: vec!["x-remove".to_owned()],
                response_headers_to_add: vec![option("x-left", "9", Some(false)), option("x-hidden", "1", None)],
                query_parameters_to_set: vec![parameter],
                query_parameters_to_remove: vec!["c".to_owned()],
                ..OkHttpResponse::default()
            };
            CheckResponse { http_response: Some(HttpResponse::OkResponse(ok)), ..CheckResponse::default() }
        }
        "deny" => denied(401, "www-authenticate", "Basic"),
        "redirect" => denied(302, "location", "/login"),
        "accept" => denied(202, "x-reason", "test"),
        _ => return grpc(&CheckResponse::default(), "13"),
    };
    grpc(&response, "0")
}

fn grpc(message: &CheckResponse, status: &'static str) -> BoxResponse {
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), status.parse().unwrap())]);
    let body = Full::new(Bytes::from([&[0], &length[..], &message].concat()));
    let body = body.with_trailers(async move { Some(Ok(trailers)) });
    Response::builder().header("content-type", "application/grpc").body(body.boxed()).unwrap()
}

/// A proxy of either kind in front of the application.
struct Callee {
    name: &'static str,
    inbound: SocketAddr,
}

/// Starts both kinds of proxies with an inbound port of this protocol, and a client's.
async fn start(mesh: &mut Mesh, protocol: &str, app: SocketAddr) -> ([Callee; 2], SocketAddr) {
    let callees = ["by-ours", "by-envoy"].map(|name| Callee { name, inbound: free_port() });
    for (callee, binary) in callees.iter().zip([None, Some(envoy_binary())]) {
        let inbound = format!("--inbound={protocol}={}:{}:{protocol}", callee.inbound, app.port());
        let flags = [inbound, "--health=none".to_owned(), format!("--labels=app={}", callee.name)];
        start_proxy(mesh, "sidecar", callee.name, binary.as_deref(), &flags).await;
        let service = format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{selector: {{app: {name}}}, \
             ports: [{{name: {protocol}, port: 80, targetPort: {protocol}}}]}}}}",
            name = callee.name
        );
        mesh.apply_text("service.yaml", &service).await;
    }
    let outbound = free_port();
    start_proxy(mesh, "sidecar", "caller", None, &[format!("--http-outbound={}", outbound.port())]).await;
    (callees, outbound)
}

async fn apply(mesh: &Mesh, provider: &str, name: &str, more: &str) {
    let policy = format!(
        "{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: {name}{more}}}, spec: \
         {{action: CUSTOM, provider: {{name: {provider}}}, rules: [{{to: [{{operation: {{notPaths: [/public]}}}}]}}]}}}}"
    );
    mesh.apply_text("policy.yaml", &policy).await;
}

/// The outcome of a request: its status, the headers of interest, and the body. Names of the callee are omitted.
async fn send(outbound: SocketAddr, callee: &Callee, path: &str, decide: &str) -> Option<(u16, Vec<String>)> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
    let request = Request::post(format!("http://{outbound}{path}")).header("host", callee.name);
    let request = request.header("x-id", format!("{} {decide}", callee.name)).header("x-decide", decide);
    let request = request.header("x-user", "mallory").header("x-tag", "old").header("x-plain", "mallory");
    let response = client.request(request.header("x-remove", "1").body("hello world".into()).unwrap()).await.ok()?;
    let (head, body) = response.into_parts();
    let text = String::from_utf8_lossy(&body.collect().await.ok()?.to_bytes()).into_owned();
    let headers = head.headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
    let of_interest = |line: &String| {
        let name = line.split(':').next().unwrap_or_default();
        [
            "x-user",
            "x-tag",
            "x-plain",
            "x-absent",
            "x-remove",
            "x-left",
            "x-hidden",
            "x-reason",
            "set-cookie",
            "location",
            "www-authenticate",
        ]
        .contains(&name)
            || !line.contains(": ")
    };
    let mut lines: Vec<_> = headers.chain(text.lines().map(str::to_owned)).filter(of_interest).collect();
    lines.sort_unstable();
    Some((head.status.as_u16(), lines))
}

#[tokio::test(flavor = "multi_thread")]
async fn our_proxy_and_envoy_send_the_same_checks_and_enforce_the_decisions() {
    let mut mesh = Mesh::start(&["caller"]).await;
    let app = serve(|head, body| ready(application(&head, &body))).await;
    let checks = CheckRequests::default();
    let known = checks.clone();
    let service = serve(move |head, body| {
        let is_grpc = head.uri.path() == "/envoy.service.auth.v3.Authorization/Check";
        let response = if is_grpc { check_grpc(&body, &known) } else { check_http(&head, &body, &known) };
        async { response }
    })
    .await;
    let (callees, outbound) = start(&mut mesh, "http", app).await;
    let providers = PROVIDERS.replace("{port}", &service.port().to_string());
    mesh.apply_text("providers.yaml", &providers.replace("{down}", &free_port().port().to_string())).await;

    let mut differences = Vec::new();
    for provider in ["http", "grpc"] {
        apply(&mesh, provider, "ext-authz", "").await;
        for (decision, status) in DECISIONS {
            let mut found = Vec::new();
            for callee in &callees {
                let what = format!("{} returns {status} when the {provider} service decides {decision}", callee.name);
                let (check, lines) = eventually(&what, || async {
                    let (found, lines) = send(outbound, callee, "/a?c=1&d=2", decision).await?;
                    let check = checks.lock().unwrap().remove(&format!("{provider} {} {decision}", callee.name))?;
                    (found == *status).then_some((check, lines))
                })
                .await;
                if *decision == "allow" {
                    let has = |line: &str| lines.iter().any(|other| other == line);
                    assert!(has("x-user: alice") && has("x-left: 9") && !has("x-remove: 1"), "{lines:?}");
                }
                let text = [check, lines].concat().join("\n");
                found.push(text.replace(callee.name, "CALLEE"));
            }
            if found[0] != found[1] {
                differences.push(format!("{provider}, {decision}: ours\n{}\n\nEnvoy's\n{}\n", found[0], found[1]));
            }
        }
        let explained = mesh.mesh_output(&["explain", "default/caller", "by-ours", "GET /a"]).await;
        assert!(
            String::from_utf8_lossy(&explained.stdout).contains(&format!("consults the ext_authz provider {provider}")),
            "a service has to decide: {explained:?}"
        );
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    // Without the service: denied with `statusOnError`, or allowed by `failOpen`. What no rule matches is never denied.
    for (provider, status) in [("down", 503), ("down-open", 200), ("unknown", 403)] {
        apply(&mesh, provider, "ext-authz", "").await;
        for callee in &callees {
            eventually(&format!("{} returns {status} with the provider {provider}", callee.name), || async {
                let (checked, _) = send(outbound, callee, "/a", "allow").await?;
                let (public, _) = send(outbound, callee, "/public", "deny").await?;
                ((checked, public) == (status, 200)).then_some(())
            })
            .await;
        }
    }
    // In a dry run, the service is called, and its denial has no effect. Two enforced providers are mutually exclusive.
    apply(&mesh, "http", "ext-authz", ", annotations: {istio.io/dry-run: 'true'}").await;
    for (expected, second) in [(200, None), (401, Some("grpc")), (403, Some("http"))] {
        if let Some(provider) = second {
            apply(&mesh, provider, if provider == "http" { "ext-authz" } else { "second" }, "").await;
        }
        for callee in &callees {
            eventually(&format!("{} returns {expected} with {second:?}", callee.name), || async {
                let (status, _) = send(outbound, callee, "/a", "deny").await?;
                (status == expected).then_some(())
            })
            .await;
        }
    }
}

/// Whether a connection to the proxy reaches the application, which echoes everything.
async fn echoes(proxy: SocketAddr) -> Option<bool> {
    let mut stream = TcpStream::connect(proxy).await.ok()?;
    // Envoy needs more than one byte to see that this is not TLS.
    let mut response = [0; 11];
    let echoed = async {
        stream.write_all(b"hello world").await?;
        stream.read_exact(&mut response).await
    };
    Some(echoed.await.is_ok() && response == *b"hello world")
}

#[tokio::test(flavor = "multi_thread")]
async fn both_proxies_send_check_requests_for_connections() {
    let mut mesh = Mesh::start(&["caller"]).await;
    let app = free_port();
    let listener = TcpListener::bind(app).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await
            });
        }
    });
    let is_allowed = Arc::new(AtomicBool::new(true));
    let checks = CheckRequests::default();
    let decision = is_allowed.clone();
    let known = checks.clone();
    let service = serve(move |_, body| {
        let attributes = CheckRequest::decode(&body[5..]).unwrap().attributes.unwrap();
        let source = attributes.source.unwrap().address.map(|address| format!("{address:?}").contains("127.0.0.1"));
        known.lock().unwrap().insert("source".to_owned(), vec![format!("{source:?} {:?}", attributes.request)]);
        let code = if decision.load(Relaxed) { 0 } else { 7 };
        let status = Some(Status { code, ..Status::default() });
        async move { grpc(&CheckResponse { status, ..CheckResponse::default() }, "0") }
    })
    .await;
    let (callees, _) = start(&mut mesh, "tcp", app).await;
    let providers = PROVIDERS.replace("{port}", &service.port().to_string());
    mesh.apply_text("providers.yaml", &providers.replace("{down}", &free_port().port().to_string())).await;
    // A provider that is called by HTTP decides about requests only, and the last one is not configured.
    for (provider, allows, expected) in [
        ("grpc", true, true),
        ("grpc", false, false),
        ("http", false, true),
        ("grpc", false, false),
        ("unknown", true, false),
    ] {
        is_allowed.store(allows, Relaxed);
        apply(&mesh, provider, "ext-authz", "").await;
        for callee in &callees {
            eventually(&format!("{}, {provider}, {allows}: {expected}", callee.name), || async {
                (echoes(callee.inbound).await? == expected).then_some(())
            })
            .await;
        }
    }
    assert_eq!(checks.lock().unwrap()["source"], ["Some(true) None"]);
}
