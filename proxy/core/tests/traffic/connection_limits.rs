//! Ports at their connection limit.

use std::{net::SocketAddr, time::Duration};

use tempfile::tempdir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

use crate::{
    app::{App, free_port, get, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{assignment, cluster, http_listener, manager, route_to, table},
    routing::Fixture,
};

async fn open(to: SocketAddr, count: usize, bytes: &[u8]) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(to).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        streams.push(stream);
    }
    streams
}

/// The status of a request from another address of this host.
async fn get_from_elsewhere(to: SocketAddr) -> Option<String> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
    let mut stream = socket.connect(to).await.ok()?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: app\r\nconnection: close\r\n\r\n").await.ok()?;
    let mut response = String::new();
    timeout(Duration::from_secs(5), stream.read_to_string(&mut response)).await.ok()?.ok()?;
    response.lines().next().map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_client_cannot_starve_others() {
    let mesh = Mesh::start();
    let dir = tempdir().unwrap();
    let port = free_port();
    let app = App::echo("a").await;
    mesh.state.put("a", &cluster("a"));
    mesh.state.put("a", &assignment("a", &[app.address]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("a")]));
    let mut config = mesh.config("client", &dir);
    (config.limits.workers, config.limits.connections_max) = (1, 8);
    let proxy = Proxy::ready(config).await;
    let idle = "";
    let half_a_request = "POST / HTTP/1.1\r\nhost: app\r\ncontent-length: 100\r\n\r\nhalf";
    for sent in [idle, half_a_request] {
        let _open = open(local(port), 20, sent.as_bytes()).await;
        eventually(&format!("a response despite {sent:?}"), async || {
            get_from_elsewhere(local(port)).await.is_some_and(|status| status.contains("200"))
        })
        .await;
    }
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_keep_the_admin_port_busy() {
    let proxy = Fixture::start(vec![route_to("a")]).await.proxy;
    let mut idle = open(proxy.admin, 70, b"").await;
    assert_eq!(get(proxy.admin, "/ready", &[]).await.unwrap().status, 200);
    let mut byte = [0];
    assert_eq!(idle[0].read(&mut byte).await.unwrap(), 0, "the oldest is evicted");
    let newest = idle.last_mut().unwrap();
    newest.write_all(b"GET /ready HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    assert_eq!(newest.read(&mut byte).await.unwrap(), 1, "the others are still open");
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_port_rejects_dns_rebinding_and_cross_origin_requests() {
    let proxy = Fixture::start(vec![route_to("a")]).await.proxy;
    for (headers, status) in [
        (vec![("host", "localhost:15000")], 200),
        (vec![("host", "rebound.example.com:15000")], 403),
        (vec![("host", "localhost:15000"), ("origin", "https://example.com")], 403),
    ] {
        for path in ["/config_dump", "/metrics", "/certs"] {
            assert_eq!(get(proxy.admin, path, &headers).await.unwrap().status, status, "{path} {headers:?}");
        }
    }
    proxy.stop().await;
}
