//! What clients may do at both kinds of proxies: the headers that are forwarded, and the requests to the admin port.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use harness::{Mesh, Process, eventually, free_port, meshstore};
use http_body_util::{BodyExt, Empty, Full};
use hyper::service::service_fn;
use hyper_util::{client::legacy::Client, rt::TokioExecutor, rt::TokioIo, server::conn::auto};
use tokio::net::TcpListener;

use super::envoy_binary;

/// Headers that a client may spoof. Their value is `client`.
const SPOOFED: &[&str] = &[
    "b3",
    "forwarded",
    "traceparent",
    "tracestate",
    "x-b3-sampled",
    "x-b3-traceid",
    "x-client-trace-id",
    "x-envoy-anything",
    "x-envoy-decorator-operation",
    "x-envoy-downstream-service-cluster",
    "x-envoy-downstream-service-node",
    "x-envoy-expected-rq-timeout-ms",
    "x-envoy-external-address",
    "x-envoy-force-trace",
    "x-envoy-hedge-on-per-try-timeout",
    "x-envoy-internal",
    "x-envoy-ip-tags",
    "x-envoy-max-retries",
    "x-envoy-original-host",
    "x-envoy-original-path",
    "x-envoy-original-url",
    "x-envoy-peer-metadata",
    "x-envoy-peer-metadata-id",
    "x-envoy-retriable-header-names",
    "x-envoy-retriable-status-codes",
    "x-envoy-retry-grpc-on",
    "x-envoy-retry-on",
    "x-envoy-upstream-alt-stat-name",
    "x-envoy-upstream-rq-per-try-timeout-ms",
    "x-envoy-upstream-rq-timeout-alt-response",
    "x-envoy-upstream-rq-timeout-ms",
    "x-envoy-upstream-stream-duration-ms",
    "x-forwarded-client-cert",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-hop",
    "x-real-ip",
    "x-request-id",
    "x_forwarded_client-cert",
    "x_forwarded_client_cert",
];

/// Gateways of both kinds, each with a port of its own, and a service without a sidecar.
fn resources(app: SocketAddr, gateways: [(&str, SocketAddr); 2]) -> String {
    let service = format!(
        "
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: echo}}
spec:
  hosts: [echo.example.com]
  resolution: STATIC
  ports: [{{number: 80, name: http}}]
  endpoints: [{{address: 127.0.0.1, ports: {{http: {}}}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: echo}}
spec:
  hosts: [echo.example.com]
  gateways: [mesh, ours, envoy]
  http: [{{route: [{{destination: {{host: echo.example.com}}}}]}}]
",
        app.port()
    );
    let gateway = |(name, address): (&str, SocketAddr)| {
        let port = address.port();
        format!(
            "---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: {name}}}
spec:
  selector: {{gateway: {name}}}
  servers: [{{port: {{number: {port}, name: http, protocol: HTTP}}, bind: 127.0.0.1, hosts: ['*']}}]
"
        )
    };
    service + &gateways.map(gateway).concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_cannot_spoof_internal_headers() {
    let mut mesh = Mesh::start(&["ours", "envoy"]).await;
    let app = start_echo().await;
    let [ours, envoy] = [("ours", None), ("envoy", Some(envoy_binary()))].map(|(name, binary)| {
        let [gateway, inbound, outbound] = [free_port(), free_port(), free_port()];
        (name, binary, [gateway, inbound, outbound])
    });
    mesh.apply_text("echo.yaml", &resources(app, [(ours.0, ours.2[0]), (envoy.0, envoy.2[0])])).await;
    for (name, binary, [_, inbound, outbound]) in [&ours, &envoy] {
        let inbound = format!("--inbound=http={inbound}:{}", app.port());
        let outbound = outbound.port();
        let sidecar = [inbound, format!("--http-outbound={outbound}"), "--health=none".to_owned()];
        start_proxy(&mut mesh, "sidecar", name, binary.as_deref(), &sidecar).await;
        start_proxy(&mut mesh, "gateway", name, binary.as_deref(), &[format!("--labels=istio=gateway,gateway={name}")])
            .await;
    }
    for (at, position) in ["gateway", "inbound", "outbound"].into_iter().enumerate() {
        let [mut ours, mut envoy] = [received(ours.2[at]).await, received(envoy.2[at]).await];
        assert_eq!(ours.remove("x-meshstore-hops").is_some(), position == "gateway");
        if position != "inbound" {
            // Our proxy removes the aliases of its headers everywhere. An Envoy does so only in front of a workload.
            envoy.retain(|name, _| !name.starts_with("x_"));
        }
        assert_eq!(ours, envoy, "{position}: ours, then Envoy's");
        let kept: Vec<_> = ours.iter().filter(|(_, value)| *value == "client").map(|(name, _)| &**name).collect();
        assert!(kept.contains(&"traceparent") && !kept.contains(&"x-envoy-retry-on"), "{position}: {kept:?}");
    }
}

/// A server that responds with the headers that it gets, one a line.
pub(crate) async fn start_echo() -> SocketAddr {
    let address = free_port();
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service_fn(async |request: http::Request<hyper::body::Incoming>| {
                let headers = request.headers().iter();
                let lines = headers.map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
                Ok::<_, std::convert::Infallible>(http::Response::new(Full::new(Bytes::from(
                    lines.collect::<String>(),
                ))))
            });
            tokio::spawn(async move {
                auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await
            });
        }
    });
    address
}

/// Returns the address of the admin port.
pub(crate) async fn start_proxy(
    mesh: &mut Mesh,
    role: &str,
    name: &str,
    envoy: Option<&Path>,
    more: &[String],
) -> SocketAddr {
    let admin = free_port();
    let labels: Vec<_> = more.iter().map(String::as_str).filter(|flag| flag.starts_with("--labels=")).collect();
    let token = mesh.create_token(&format!("default/{name}"), &labels).await;
    let mut flags = vec![
        format!("--server={}", mesh.address()),
        format!("--trust-bundle={}", mesh.trust_bundle().display()),
        format!("--token-file={}", token.display()),
        format!("--name={name}-{role}"),
        format!("--service-account={name}"),
        format!("--state-dir={}", mesh.path(&format!("{name}-{role}"))),
        format!("--admin={admin}"),
    ];
    flags.extend(envoy.map(|binary| format!("--envoy={}", binary.display())));
    let args = ["proxy", role].map(str::to_owned).into_iter().chain(flags).chain(more.iter().cloned());
    let dir = PathBuf::from(mesh.path(""));
    mesh.adopt(Process::start(&format!("{name}-{role}"), meshstore(), args, &dir));
    admin
}

/// A web page can send such a request (CSRF), although it does not see the response.
#[tokio::test(flavor = "multi_thread")]
async fn the_admin_port_cannot_stop_a_proxy() {
    let mut mesh = Mesh::start(&["ours", "envoy"]).await;
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    for (name, binary) in [("ours", None), ("envoy", Some(envoy_binary()))] {
        let outbound = format!("--http-outbound={}", free_port().port());
        let admin = start_proxy(&mut mesh, "sidecar", name, binary.as_deref(), &[outbound]).await;
        let request = async |method: http::Method, path: &str| {
            let request = http::Request::builder().method(method).uri(format!("http://{admin}{path}"));
            Some(client.request(request.body(Empty::new()).unwrap()).await.ok()?.status().as_u16())
        };
        let is_ready = || async { request(http::Method::GET, "/ready").await.filter(|status| *status == 200) };
        eventually(&format!("{name} is ready"), is_ready).await;
        for path in ["/quitquitquit", "/drain_listeners", "/logging?level=trace"] {
            let status = request(http::Method::POST, path).await.unwrap();
            assert!(matches!(status, 403 | 405), "{name}: {path} {status}");
        }
        assert_eq!(request(http::Method::GET, "/stats/prometheus").await, Some(200));
    }
}

/// What the application gets of a client's headers. Values that the proxy sets become a placeholder, as they differ.
async fn received(proxy: SocketAddr) -> BTreeMap<String, String> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let response = eventually(&format!("a response through {proxy}"), || async {
        let request = http::Request::get(format!("http://{proxy}/")).header("host", "echo.example.com");
        let request = request.header("connection", "x-hop");
        let request = SPOOFED.iter().fold(request, |request, name| request.header(*name, "client"));
        let response = client.request(request.body(Empty::new()).unwrap()).await.ok()?;
        (response.status() == 200).then_some(response)
    })
    .await;
    let text = response.into_body().collect().await.unwrap().to_bytes();
    let text = String::from_utf8(text.to_vec()).unwrap();
    let lines = text.lines().map(|line| line.split_once(": ").unwrap_or((line, "")));
    let set = |value: &str| if value == "client" { value.to_owned() } else { "the proxy's".to_owned() };
    lines.map(|(name, value)| (name.to_owned(), set(value))).collect()
}
