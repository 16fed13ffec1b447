//! The PROXY protocol carries a client's address through a gateway, whether that is ours or an Envoy.

use harness::{Mesh, eventually, free_port};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use super::{envoy_binary, headers::start_proxy};

const CONFIG: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system},
 data: {mesh: 'defaultConfig: {gatewayTopology: {proxyProtocol: {}}}'}}
---
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: edge},
 spec: {selector: {app: edge}, servers: [{port: {number: GATEWAY, name: http, protocol: HTTP}, hosts: [web.test]}]}}
---
{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: web},
 spec: {hosts: [web.test], ports: [{number: SERVER, name: http, protocol: HTTP}], resolution: STATIC, endpoints: [{address: 127.0.0.1}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: web},
 spec: {hosts: [web.test], gateways: [edge], http: [{route: [{destination: {host: web.test}}]}]}}
---
{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: web},
 spec: {host: web.test, trafficPolicy: {proxyProtocol: {version: V1}}}}
";

/// Headers of both versions, and their source addresses.
const HEADERS: [(&[u8], &str); 2] = [
    (b"PROXY TCP4 192.0.2.1 127.0.0.1 1000 80\r\n", "192.0.2.1"),
    (b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x02\x7f\0\0\x01\x03\xe8\0\x50", "192.0.2.2"),
];

/// Responds to each request with the first line of its connection.
async fn serve(stream: TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    while let Some(line) = lines.next_line().await? {
        if line.is_empty() {
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{first}", first.len());
            lines.get_mut().write_all(response.as_bytes()).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_upstream_connection_carries_its_own_client_address() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = CONFIG.replace("SERVER", &server.local_addr().unwrap().port().to_string());
    tokio::spawn(async move {
        while let Ok((stream, _)) = server.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    for binary in [None, Some(envoy_binary())] {
        let mut mesh = Mesh::start(&[]).await;
        let gateway = free_port();
        let file = mesh.path("config.yaml");
        std::fs::write(&file, config.replace("GATEWAY", &gateway.port().to_string())).unwrap();
        mesh.mesh(&["apply", "-f", &file]).await.unwrap();
        start_proxy(
            &mut mesh,
            "gateway",
            "edge",
            binary.as_deref(),
            &["--labels=app=edge,istio=ingressgateway".to_owned()],
        )
        .await;
        let send = |header: &'static [u8]| async move {
            let mut stream = TcpStream::connect(gateway).await.ok()?;
            let mut response = String::new();
            stream
                .write_all(&[header, b"GET / HTTP/1.1\r\nhost: web.test\r\nconnection: close\r\n\r\n"].concat())
                .await
                .ok()?;
            stream.read_to_string(&mut response).await.ok()?;
            response.starts_with("HTTP/1.1 200").then_some(response)
        };
        for (header, client) in HEADERS.repeat(4) {
            let response = eventually("a response", || send(header)).await;
            assert!(response.contains(&format!("PROXY TCP4 {client} 127.0.0.1 1000 ")), "{binary:?}: {response}");
        }
        assert_eq!(send(b"").await, None);
    }
}
