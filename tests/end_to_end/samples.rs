//! The files of `examples/` apply, and do what their comments say.

use std::{fs, net::SocketAddr, path::Path};

use harness::{Mesh, eventually, free_port};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use crate::envoy::headers::start_proxy;

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");

/// A sample, a request to the sidecar, and a part of the response. `|` separates the lines of a request.
const TRAFFIC: &[(&str, &str, &str)] = &[
    ("request-routing", "GET / HTTP/1.1|host: httpbin:8000|end-user: ada", "from v2"),
    ("fault-injection", "GET / HTTP/1.1|host: httpbin:8000|end-user: ada", "HTTP/1.1 500"),
    ("traffic-shifting", "GET / HTTP/1.1|host: httpbin:8000", "from v2"),
    ("request-timeouts", "GET /delay HTTP/1.1|host: httpbin:8000", "HTTP/1.1 504"),
    ("registry-only", "GET / HTTP/1.1|host: 127.0.0.1:1", "HTTP/1.1 502"),
];

#[tokio::test(flavor = "multi_thread")]
async fn every_sample_applies() {
    let mut mesh = Mesh::start(&[]).await;
    for service in ["httpbin", "tcp-echo"] {
        mesh.mesh(&["apply", "-f", &format!("{EXAMPLES}/{service}")]).await.unwrap();
    }
    for version in ["v1", "v2"] {
        start_httpbin(&mesh, version).await;
    }
    let sidecar = free_port();
    start_proxy(&mut mesh, "sidecar", "client", None, &[format!("--http-outbound={}", sidecar.port())]).await;
    let mut sent = 0;
    for dir in ["egress", "external-services", "jwt", "store", "tasks", "websockets"] {
        for path in fs::read_dir(Path::new(EXAMPLES).join(dir)).unwrap().map(|entry| entry.unwrap().path()) {
            let file = path.to_str().unwrap();
            mesh.mesh(&["apply", "-f", file]).await.unwrap();
            for (name, request, expected) in TRAFFIC.iter().filter(|(name, ..)| path.file_stem().unwrap() == *name) {
                eventually(name, || async { send(sidecar, request).await.filter(|text| text.contains(expected)) })
                    .await;
                sent += 1;
            }
            mesh.mesh(&["delete", "-f", file]).await.unwrap();
            // Some samples replace its DestinationRule.
            mesh.mesh(&["apply", "-f", &format!("{EXAMPLES}/httpbin")]).await.unwrap();
        }
    }
    assert_eq!(sent, TRAFFIC.len());
}

/// Starts a workload that responds with its version.
async fn start_httpbin(mesh: &Mesh, version: &'static str) {
    let address = free_port();
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(BufReader::new(stream), version));
        }
    });
    let spec = format!(
        "{{address: 127.0.0.1, ports: {{http: {}}}, labels: {{app: httpbin, version: {version}}}}}",
        address.port()
    );
    let entry = format!(
        "{{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {{name: {version}}}, spec: {spec}}}"
    );
    mesh.apply_text("workload.yaml", &entry).await;
}

async fn respond(mut stream: BufReader<TcpStream>, version: &str) -> std::io::Result<()> {
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    if head.starts_with("GET /delay") {
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    }
    stream
        .write_all(
            format!("HTTP/1.1 200 OK\r\ncontent-length: 7\r\nconnection: close\r\n\r\nfrom {version}").as_bytes(),
        )
        .await
}

async fn send(sidecar: SocketAddr, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect(sidecar).await.ok()?;
    let mut response = String::new();
    stream.write_all(format!("{request}|connection: close||").replace('|', "\r\n").as_bytes()).await.ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    Some(response)
}
