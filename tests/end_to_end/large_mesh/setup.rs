//! A mesh with many services, and a sidecar that calls some of them. The benchmark `mesh_size` uses it too.

use std::{net::SocketAddr, path::Path};

use bytes::Bytes;
use harness::{Mesh, Process, free_port, listening};
use http_body_util::{BodyExt, Empty};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};

/// The services `s0`, `s1` and so on: a Service, a `DestinationRule` and a `VirtualService` for each.
pub(crate) fn services(count: usize) -> String {
    (0..count).flat_map(|number| [service(number), route(number, 100)]).collect()
}

fn service(number: usize) -> String {
    format!(
        "---
apiVersion: v1
kind: Service
metadata: {{name: s{number}}}
spec: {{selector: {{app: s{number}}}, ports: [{{name: http, port: 80}}]}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: s{number}}}
spec: {{host: s{number}, subsets: [{{name: v1, labels: {{version: v1}}}}, {{name: v2, labels: {{version: v2}}}}]}}
"
    )
}

/// The `VirtualService` that sends `percent` of a service's requests to v1, and the others to v2.
pub(crate) fn route(number: usize, percent: usize) -> String {
    let rest = 100 - percent;
    format!(
        "---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: s{number}}}
spec:
  hosts: [s{number}]
  http:
  - route:
    - {{destination: {{host: s{number}, subset: v1}}, weight: {percent}}}
    - {{destination: {{host: s{number}, subset: v2}}, weight: {rest}}}
"
    )
}

/// Starts v1 and v2 of the first `count` services. Returns their configuration.
pub(crate) async fn workloads(count: usize) -> String {
    let mut entries = Vec::new();
    for version in ["v1", "v2"] {
        let port = backend(version).await.port();
        entries.extend((0..count).map(|number| {
            format!(
                "---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {{name: s{number}-{version}}}
spec: {{address: 127.0.0.1, ports: {{http: {port}}}, labels: {{app: s{number}, version: {version}}}}}
"
            )
        }));
    }
    entries.concat()
}

/// Starts a server that responds to every request with `text`.
pub(crate) async fn backend(text: &'static str) -> SocketAddr {
    let address = free_port();
    let listener = tokio::net::TcpListener::bind(address).await.unwrap();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(move || async move { text })).into_future());
    address
}

/// The sidecar of the service account `caller`.
pub(crate) struct Sidecar {
    pub(crate) process: Process,
    pub(crate) outbound: SocketAddr,
    pub(crate) admin: SocketAddr,
}

impl Sidecar {
    pub(crate) async fn start(mesh: &Mesh, limits: &[&str]) -> Self {
        Self::start_at(mesh, limits, free_port(), free_port()).await
    }

    /// Stops it, and starts it with the same ports and state directory.
    pub(crate) async fn restart(mut self, mesh: &Mesh, limits: &[&str]) -> Self {
        self.process.terminate();
        self.process.wait();
        Self::start_at(mesh, limits, self.outbound, self.admin).await
    }

    async fn start_at(mesh: &Mesh, limits: &[&str], outbound: SocketAddr, admin: SocketAddr) -> Self {
        let flags = [
            format!("--server={}", mesh.address()),
            format!("--trust-bundle={}", mesh.trust_bundle().display()),
            format!("--token-file={}", mesh.token_file("caller").display()),
            format!("--state-dir={}", mesh.path("caller")),
            format!("--http-outbound={}", outbound.port()),
            format!("--admin={admin}"),
        ];
        let args = ["proxy", "sidecar", "--name=caller", "--service-account=caller"].map(str::to_owned);
        let args = args.into_iter().chain(flags).chain(limits.iter().map(|limit| format!("--limit={limit}")));
        let process = Process::start("caller", mesh.program(), args, Path::new(&mesh.path("")));
        listening(outbound).await;
        Self { process, outbound, admin }
    }

    /// The status and body of a request for `host`: `200 v1`.
    pub(crate) async fn call(&self, host: &str) -> String {
        get(self.outbound, host, "/").await
    }
}

/// The status and body of a request.
pub(crate) async fn get(address: SocketAddr, host: &str, path: &str) -> String {
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<Bytes>>();
    let request = http::Request::get(format!("http://{address}{path}")).header("host", host);
    let (head, body) = client.request(request.body(Empty::new()).unwrap()).await.unwrap().into_parts();
    format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()))
}
