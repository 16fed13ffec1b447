//! HTTP/2 with trailers, upgrades, and plain TCP.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::envoy::{
    config::route::v3::{
        RouteAction,
        route_action::{self, upgrade_config::ConnectConfig},
        route_match::{ConnectMatcher, PathSpecifier},
    },
    extensions::filters::network::http_connection_manager::v3::http_connection_manager::UpgradeConfig,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::{
    app::{App, free_port, full, get, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{
        assignment, cluster, forward, h2_cluster, hosts_table, http_listener, manager, on_prefix, route_to, table,
        tcp_listener,
    },
    routing::Fixture,
};

/// Responds like a gRPC server, with the status in the trailers.
async fn grpc() -> App {
    App::start(|request, _| {
        Box::pin(async move {
            assert_eq!(request.version(), Version::HTTP_2);
            let message = request.into_body().collect().await.unwrap().to_bytes();
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from_static("0"))]);
            let frames = [Ok(Frame::data(message)), Ok(Frame::trailers(trailers))];
            let body = StreamBody::new(stream::iter(frames)).boxed_unsync();
            let body = http_body_util::combinators::BoxBody::new(SyncBody(std::sync::Mutex::new(body)));
            Response::builder().header("content-type", "application/grpc").body(body).unwrap()
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http2_endpoint_gets_sanitized_headers_and_trailers() {
    let app = App::start(|request, _| {
        Box::pin(async move {
            let role = request.headers().get("x-role").cloned();
            let trailers = request.into_body().collect().await.unwrap().trailers().cloned();
            Response::new(full(format!("{role:?} {trailers:?}")))
        })
    });
    let fixture = Fixture::with(vec![route_to("h2")], app.await, App::echo("b").await).await;
    fixture.mesh.state.put("h2", &h2_cluster("h2"));
    fixture.mesh.state.put("h2", &assignment("h2", &[fixture.a.address]));
    let stream = TcpStream::connect(local(fixture.port)).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    eventually("the endpoint responds", async || {
        let request = Request::post("http://h2/").header("x-role", " admin ").body(()).unwrap();
        let (response, mut body) = sender.clone().ready().await.unwrap().send_request(request, false).unwrap();
        let trailer = |name: &str| (name.parse().unwrap(), HeaderValue::from_static("7"));
        body.send_trailers(["x-sum", "x.forwarded.for", "authorization"].map(trailer).into_iter().collect()).unwrap();
        let response = response.await.unwrap();
        if response.status() != 200 {
            return false;
        }
        assert_eq!(response.into_body().data().await.unwrap().unwrap(), r#"Some("admin") Some({"x-sum": "7"})"#);
        true
    })
    .await;
    fixture.proxy.stop().await;
}

/// A body behind a lock, because test responses must be `Sync`.
struct SyncBody(std::sync::Mutex<http_body_util::combinators::UnsyncBoxBody<Bytes, std::convert::Infallible>>);

impl hyper::body::Body for SyncBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        std::pin::Pin::new(&mut *self.0.lock().unwrap()).poll_frame(cx)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_passes_with_its_trailers() {
    let fixture = Fixture::with(vec![route_to("grpc")], grpc().await, App::echo("b").await).await;
    fixture.mesh.state.put("grpc", &h2_cluster("grpc"));
    fixture.mesh.state.put("grpc", &assignment("grpc", &[fixture.a.address]));
    let stream = TcpStream::connect(local(fixture.port)).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let mut call = async || {
        let request = Request::post(format!("http://grpc:{}/pkg.Service/Method", fixture.port))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(Bytes::from_static(b"\0\0\0\0\x01x")))
            .unwrap();
        sender.send_request(request).await.unwrap()
    };
    // Without the cluster, a gRPC client gets a gRPC status.
    let response = loop {
        let response = call().await;
        if response.headers().get("grpc-status").is_none() {
            break response;
        }
        assert_eq!(response.headers()["grpc-status"], "14");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    assert_eq!(&body.to_bytes()[..], b"\0\0\0\0\x01x");
    eventually("the status is counted", async || {
        let metrics = fixture.proxy.metrics().await;
        metrics.contains("request_protocol=\"grpc\"") && metrics.contains("grpc_response_status=\"0\"")
    })
    .await;
    fixture.proxy.stop().await;
}

/// Switches to a protocol that echoes bytes.
async fn echo_socket() -> App {
    App::start(|mut request, _| {
        Box::pin(async move {
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let mut io = TokioIo::new(upgrade.await.unwrap());
                let mut buffer = [0; 5];
                io.read_exact(&mut buffer).await.unwrap();
                io.write_all(&buffer).await.unwrap();
            });
            let response =
                Response::builder().status(101).header("connection", "upgrade").header("upgrade", "websocket");
            response.body(full("")).unwrap()
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn websockets_are_tunnelled() {
    let fixture = Fixture::with(vec![route_to("a")], echo_socket().await, App::echo("b").await).await;
    websocket_echo(fixture.port).await;
    fixture.proxy.stop().await;
}

/// Gets an echo over a WebSocket. Returns the headers of the response.
async fn websocket_echo(port: u16) -> HeaderMap {
    let stream = TcpStream::connect(local(port)).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection.with_upgrades());
    let request = Request::get("/chat")
        .header("host", "a")
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
        .body(Full::new(Bytes::new()))
        .unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.status(), 101);
    let headers = response.headers().clone();
    let mut io = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    io.write_all(b"hello").await.unwrap();
    let mut buffer = [0; 5];
    io.read_exact(&mut buffer).await.unwrap();
    assert_eq!(&buffer, b"hello");
    headers
}

/// The path is HTTP/1.1 to the proxy, HTTP/2 to its second listener, and HTTP/1.1 to the app.
#[tokio::test(flavor = "multi_thread")]
async fn websockets_cross_http2() {
    let fixture = Fixture::with(vec![route_to("a")], echo_socket().await, App::echo("b").await).await;
    let state = &fixture.mesh.state;
    let port = free_port();
    state.put("next", &h2_cluster("next"));
    state.put("next", &assignment("next", &[local(fixture.port)]));
    state.put("first", &table("first", vec![route_to("next")]));
    state.put("first", &http_listener("first", port, &manager("first")));
    eventually("the first listener is open", async || TcpStream::connect(local(port)).await.is_ok()).await;
    // The example of RFC 6455.
    assert_eq!(websocket_echo(port).await["sec-websocket-accept"], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_http2_connections_close() {
    let mesh = Mesh::start();
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let app = App::echo("a").await;
    // The endpoint's connections pass here, so that the test sees them close.
    let relay = TcpListener::bind(local(0)).await.unwrap();
    let endpoint = relay.local_addr().unwrap();
    let (closed_sender, mut closed) = tokio::sync::mpsc::channel(8);
    let relayed = tokio::spawn(async move {
        loop {
            let (mut client, _) = relay.accept().await.unwrap();
            let mut server = TcpStream::connect(app.address).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            closed_sender.send(()).await.unwrap();
        }
    });
    mesh.state.put("a", &h2_cluster("a"));
    mesh.state.put("a", &assignment("a", &[endpoint]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("a")]));
    let mut config = mesh.config("client", &dir);
    config.limits.downstream_idle_timeout = Duration::from_millis(300);
    config.limits.upstream_idle_timeout = Duration::from_millis(300);
    let proxy = Proxy::ready(config).await;
    eventually("the route is active", async || get(local(port), "/", &[]).await.is_ok_and(|r| r.status == 200)).await;
    let stream = TcpStream::connect(local(port)).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    let client = tokio::spawn(connection);
    let request = Request::get(format!("http://a:{port}/")).header("cookie", "a=1").header("cookie", "b=2");
    let response = sender.send_request(request.body(Full::new(Bytes::new())).unwrap()).await.unwrap();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    assert!(String::from_utf8_lossy(&body).contains("cookie: a=1; b=2\n"));
    tokio::time::timeout(Duration::from_secs(20), client)
        .await
        .expect("the client's connection closes")
        .unwrap()
        .unwrap();
    tokio::time::timeout(Duration::from_secs(20), closed.recv()).await.expect("the endpoint's connection closes");
    relayed.abort();
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connect_opens_a_tunnel() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    // Without a CONNECT upgrade config on the listener, it is rejected.
    let connect = async |port, host: &str| {
        let mut stream = TcpStream::connect(local(port)).await.unwrap();
        let head = format!("CONNECT {host} HTTP/1.1\r\nhost: {host}\r\n\r\n");
        // What follows is buffered until the tunnel is open.
        stream
            .write_all(format!("{head}GET /in HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut responses = String::new();
        stream.read_to_string(&mut responses).await.unwrap();
        responses
    };
    assert!(connect(fixture.port, "a:80").await.starts_with("HTTP/1.1 403 "));

    let port = free_port();
    let mut manager = manager("tunnels");
    manager.upgrade_configs.push(UpgradeConfig { upgrade_type: "CONNECT".to_owned(), ..Default::default() });
    let action = RouteAction {
        upgrade_configs: vec![route_action::UpgradeConfig {
            upgrade_type: "CONNECT".to_owned(),
            connect_config: Some(ConnectConfig::default()),
            ..Default::default()
        }],
        ..forward("a")
    };
    let mut route = on_prefix("", action);
    route.r#match.as_mut().unwrap().path_specifier = Some(PathSpecifier::ConnectMatcher(ConnectMatcher::default()));
    fixture.mesh.state.put("tunnels", &hosts_table("tunnels", vec![("a:80", vec![route]), ("*", vec![route_to("b")])]));
    fixture.mesh.state.put("tunnels", &http_listener("tunnels", port, &manager));
    eventually("the listener is active", async || TcpStream::connect(local(port)).await.is_ok()).await;
    let responses = connect(port, "A:80").await;
    assert!(responses.starts_with("HTTP/1.1 200 OK\r\n"), "{responses}");
    assert!(responses.contains("\r\n\r\nHTTP/1.1 200 OK\r\n") && responses.contains("a GET /in\n"), "{responses}");
    assert!(!responses.contains("x-forwarded") && !responses.contains("content-length: 0"), "{responses}");
    assert!(connect(port, "other:80").await.starts_with("HTTP/1.1 404 "));
    assert!(connect(port, "a").await.starts_with("HTTP/1.1 400 "));
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_keeps_half_closed_connections() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    // It reads until EOF and then responds, so the client must be able to half-close.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            received.reverse();
            stream.write_all(&received).await.unwrap();
        }
    });
    let port = free_port();
    fixture.mesh.state.put("bytes", &cluster("bytes"));
    fixture.mesh.state.put("bytes", &assignment("bytes", &[address]));
    fixture.mesh.state.put("tcp", &tcp_listener("tcp", port, &[("bytes", 1), ("never", 0)]));
    let round_trip = async || -> std::io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect(local(port)).await?;
        stream.write_all(b"abc").await?;
        stream.shutdown().await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await?;
        Ok(response)
    };
    eventually("the bytes come back", async || round_trip().await.is_ok_and(|response| response == b"cba")).await;
    eventually("the bytes are counted", async || {
        let metrics = fixture.proxy.metrics().await;
        metrics.contains("istio_tcp_connections_closed_total") && metrics.contains("istio_tcp_received_bytes_total")
    })
    .await;
    fixture.proxy.stop().await;
}
