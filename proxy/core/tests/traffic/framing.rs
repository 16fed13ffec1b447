//! Message framing (RFC 9112). The tests check what arrives at the other side of the proxy, byte by byte.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use http::Response;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use crate::{
    app::{App, free_port, full, local},
    mesh::{Mesh, Proxy, eventually},
    protected::{H2Client, read_until_closed, receive},
    resources::{assignment, cluster, forward, http_listener, manager, on_prefix, route_to, table},
    routing::Fixture,
};

/// An endpoint that records each request and gives the same response to all.
struct Endpoint {
    address: SocketAddr,
    /// Request line, framing headers and body of each request.
    seen: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Endpoint {
    async fn start(response: &'static str) -> Self {
        let listener = TcpListener::bind(local(0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let record = seen.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let record = record.clone();
                connections.spawn(async move {
                    let mut stream = BufReader::new(stream);
                    while let Some(request) = read_request(&mut stream).await {
                        record.lock().unwrap().push(request);
                        stream.get_mut().write_all(response.as_bytes()).await.unwrap();
                        // Without a length, the response is close-delimited.
                        if !response.contains("content-length")
                            && !response.contains("chunked")
                            && !response.contains(" 204 ")
                        {
                            return;
                        }
                    }
                });
            }
        });
        Self { address, seen, task }
    }
}

/// Parses one request as a strict server does, and returns what matters of it.
async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut seen = String::new();
    let mut length = 0;
    let mut chunked = false;
    let mut line = String::new();
    while stream.read_line(&mut line).await.ok()? > 0 && line != "\r\n" {
        let text = line.strip_suffix("\r\n").unwrap();
        if let Some(value) = text.strip_prefix("content-length: ") {
            length = value.parse().unwrap();
        }
        chunked |= text == "transfer-encoding: chunked";
        if seen.is_empty()
            || ["host: ", "content-length: ", "transfer-encoding: "].iter().any(|name| text.starts_with(name))
        {
            seen.push_str(text);
            seen.push('|');
        }
        line.clear();
    }
    if seen.is_empty() {
        return None;
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    while chunked && !body.ends_with(b"\r\n\r\n") {
        if stream.read_until(b'\n', &mut body).await.ok()? == 0 {
            return None;
        }
    }
    Some(seen + &String::from_utf8(body).unwrap())
}

/// Sends `bytes` and returns everything that comes until the connection closes.
async fn round_trip(port: u16, bytes: &str) -> String {
    let mut stream = TcpStream::connect(local(port)).await.unwrap();
    stream.write_all(bytes.as_bytes()).await.unwrap();
    let mut responses = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut responses)).await;
    read.expect("the connection closes").expect("it is not reset");
    String::from_utf8(responses).unwrap()
}

fn statuses(responses: &str) -> Vec<u16> {
    let lines = responses.lines().filter_map(|line| line.strip_prefix("HTTP/1.1 "));
    lines.map(|line| line[..3].parse().unwrap()).filter(|status| *status != 100).collect()
}

async fn fixture(response: &'static str) -> (Fixture, Endpoint) {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    let endpoint = Endpoint::start(response).await;
    point_to(&fixture, &endpoint).await;
    (fixture, endpoint)
}

async fn point_to(fixture: &Fixture, endpoint: &Endpoint) {
    fixture.mesh.state.put("a", &assignment("a", &[endpoint.address]));
    eventually("the endpoint is used", async || {
        round_trip(fixture.port, "GET /ready HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
        !endpoint.seen.lock().unwrap().is_empty()
    })
    .await;
}

/// Requests after the request line and `host: a`, and what the endpoint receives. The others get their status, and the
/// connection closes.
const REQUESTS: &[(&str, &str, Result<&str, u16>)] = &[
    ("GET /", "\r\n", Ok("GET / HTTP/1.1|host: a|")),
    ("GET /", "content-length: 4\r\n\r\nbody", Ok("GET / HTTP/1.1|host: a|content-length: 4|body")),
    ("HEAD /", "content-length: 4\r\n\r\nbody", Ok("HEAD / HTTP/1.1|host: a|content-length: 4|body")),
    ("POST /", "content-length: 0\r\n\r\n", Ok("POST / HTTP/1.1|host: a|content-length: 0|")),
    (
        "POST /",
        "transfer-encoding: chunked\r\n\r\n4;x=1\r\nbody\r\n0\r\n\r\n",
        Ok("POST / HTTP/1.1|host: a|transfer-encoding: chunked|4\r\nbody\r\n0\r\n\r\n"),
    ),
    (
        "PUT /",
        "transfer-encoding: Chunked\r\n\r\n004\r\nbody\r\n0\r\nx-sum: 7\r\nhost: evil\r\n\r\n",
        Ok("PUT / HTTP/1.1|host: a|transfer-encoding: chunked|4\r\nbody\r\n0\r\n\r\n"),
    ),
    ("GET http://b/x", "\r\n", Ok("GET /x HTTP/1.1|host: b|")),
    ("GET admin.internal", "\r\n", Err(400)),
    ("GET admin.internal:80/x", "\r\n", Err(400)),
    ("POST /", "content-length: 4\r\ncontent-length: 4\r\n\r\nbody", Err(400)),
    ("POST /", "content-length: +4\r\n\r\nbody", Err(400)),
    ("POST /", "content-length: 4, 4\r\n\r\nbody", Err(400)),
    ("POST /", "content-length: 4\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked, chunked\r\n\r\n0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n", Err(501)),
    ("POST /", "transfer-encoding: identity\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding : chunked\r\n\r\n0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding:\r\n chunked\r\n\r\n0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked\r\n\r\n4\r\nbodyXX0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked\r\n\r\n4\r\nbody\n0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked\r\n\r\n4\nbody\r\n0\r\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked\r\n\r\nx\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked\r\n\r\n0\r\nx: 1\n\r\n", Err(400)),
    ("POST /", "transfer-encoding: chunked\r\n\r\n0\r\nx y: 1\r\n\r\n\r\n", Err(400)),
    ("GET /", "x: 1\ncontent-length: 4\n\nbody", Ok("GET / HTTP/1.1|host: a|content-length: 4|body")),
    ("GET /", "x y: 1\r\n\r\n", Err(400)),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_framing_of_a_request_is_preserved() {
    let (fixture, endpoint) = fixture("HTTP/1.1 204 No Content\r\n\r\n").await;
    for (line, rest, expected) in REQUESTS {
        endpoint.seen.lock().unwrap().clear();
        // The next request shows whether the end of the first one was found.
        let next = "GET /next HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        let responses = round_trip(fixture.port, &format!("{line} HTTP/1.1\r\nhost: a\r\n{rest}{next}")).await;
        let seen = std::mem::take(&mut *endpoint.seen.lock().unwrap());
        match expected {
            Ok(request) => {
                assert_eq!(seen, [request, "GET /next HTTP/1.1|host: a|"], "{line} {rest:?}: {responses}");
                assert_eq!(statuses(&responses), [204, 204], "{line} {rest:?}");
            }
            Err(status) => {
                assert_eq!(statuses(&responses), [*status], "{line} {rest:?}: {responses}");
                assert!(responses.contains("connection: close\r\n"), "{responses}");
                assert!(!seen.iter().any(|seen| seen.contains("/next")), "{line} {rest:?}: {seen:?}");
            }
        }
    }
    fixture.proxy.stop().await;
}

/// Responses of an endpoint, and what the client receives: framing headers and body, or 502.
const RESPONSES: &[(&str, Result<&str, u16>)] = &[
    ("HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nbody", Ok("content-length: 4|body")),
    ("HTTP/1.1 200 OK\r\n\r\nbody", Ok("transfer-encoding: chunked|4\r\nbody\r\n0\r\n\r\n")),
    (
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\nx-sum: 7\r\n\r\n",
        Ok("transfer-encoding: chunked|4\r\nbody\r\n0\r\nx-sum: 7\r\n\r\n"),
    ),
    (
        "HTTP/1.1 200 OK\r\ncontent-length: 1\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n",
        Ok("transfer-encoding: chunked|4\r\nbody\r\n0\r\n\r\n"),
    ),
    (
        "HTTP/1.1 103 Early Hints\r\nx: y\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nb",
        Ok("content-length: 1|b"),
    ),
    ("HTTP/1.1 200 OK\r\ncontent-length: 4\r\ncontent-length: 5\r\n\r\nbody", Err(502)),
    ("HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\n\r\n4\r\nbody\r\n0\r\n\r\n", Err(502)),
    ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked, chunked\r\n\r\n0\r\n\r\n", Err(502)),
    ("HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\ncontent-length: 0\r\n\r\n", Err(502)),
    ("garbage content-length\r\n\r\n", Err(502)),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_framing_of_a_response_is_preserved() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    for (response, expected) in RESPONSES {
        let endpoint = Endpoint::start(response).await;
        point_to(&fixture, &endpoint).await;
        // Twice, because what is left over of one response must not begin the next one.
        for _ in 0..2 {
            let response_to_client =
                round_trip(fixture.port, "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
            let hints = "HTTP/1.1 103 Early Hints\r\nx: y\r\n\r\n";
            assert_eq!(response_to_client.starts_with(hints), response.starts_with(hints));
            let (head, body) = response_to_client.trim_start_matches(hints).split_once("\r\n\r\n").unwrap();
            match expected {
                Ok(expected) => {
                    let framing =
                        head.lines().filter(|line| line.starts_with("content-length") || line.starts_with("transfer-"));
                    let framing: String = framing.flat_map(|line| [line, "|"]).collect();
                    assert_eq!(framing + body, *expected, "{response:?}");
                }
                Err(status) => assert_eq!(statuses(&response_to_client), [*status], "{response:?}"),
            }
        }
    }
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_gets_a_complete_response() {
    let (fixture, endpoint) = fixture("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    // More than the socket buffers hold: the client can read the response only if the proxy continues reading.
    let long = "x".repeat(8 << 20);
    let responses = round_trip(fixture.port, &format!("GET / HTTP/1.1\r\nhost: a\r\nx: {long}\r\n\r\n")).await;
    assert_eq!(statuses(&responses), [431]);
    let responses = round_trip(fixture.port, &format!("GET /{} HTTP/1.1\r\nhost: a\r\n\r\n", &long[..100_000])).await;
    assert_eq!(statuses(&responses), [414]);
    let responses =
        round_trip(fixture.port, &format!("POST / HTTP/1.1\r\ncontent-length: {}\r\n\r\n{long}", long.len())).await;
    assert_eq!(statuses(&responses), [400], "the host is missing");

    let responses = round_trip(fixture.port, "CONNECT /rpc HTTP/1.0\r\nhost: a\r\n\r\n").await;
    assert_eq!(statuses(&responses), [400], "the target of CONNECT is a host");

    // Persistent connections, and an HTTP/1.0 client.
    endpoint.seen.lock().unwrap().clear();
    let get = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    let last = "GET /last HTTP/1.0\r\nhost: a\r\n\r\n";
    assert_eq!(statuses(&round_trip(fixture.port, &format!("{get}\r\n{get}{last}")).await), [200; 3]);
    assert_eq!(endpoint.seen.lock().unwrap().len(), 3);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_endpoint_decides_whether_a_client_sends_its_body() {
    let rejecting = App::start(|_, _| Box::pin(async { Response::builder().status(413).body(full("no")).unwrap() }));
    let routes = vec![on_prefix("/rejected", forward("b")), route_to("a")];
    let fixture = Fixture::with(routes, App::echo("a").await, rejecting.await).await;
    let head = |path| format!("POST {path} HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 4\r\n\r\n");
    let mut socket = TcpStream::connect(local(fixture.port)).await.unwrap();
    socket.write_all(head("/").as_bytes()).await.unwrap();
    assert_eq!(receive(&mut socket, "\r\n\r\n").await.unwrap(), "HTTP/1.1 100 Continue\r\n\r\n");
    socket.write_all(b"BODY").await.unwrap();
    assert_eq!(statuses(&receive(&mut socket, "BODY").await.unwrap()), [200]);
    socket.write_all(head("/rejected").as_bytes()).await.unwrap();
    let response = read_until_closed(&mut socket).await;
    assert!(response.starts_with("HTTP/1.1 413") && response.contains("connection: close"), "{response}");
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_does_not_wait_for_100_continue_arrives_whole() {
    // It responds first, and reads the body afterwards.
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let fixture = Fixture::of_cluster(&cluster("late"), &assignment("late", &[listener.local_addr().unwrap()])).await;
    let mut client = TcpStream::connect(local(fixture.port)).await.unwrap();
    let head = "POST / HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    let (mut endpoint, _) = listener.accept().await.unwrap();
    // Until all buffers on the way are full.
    let chunk = format!("100\r\n{}\r\n", "#".repeat(256));
    let mut sent = 0;
    let mut unsent = chunk.as_bytes();
    while let Ok(written) = tokio::time::timeout(Duration::from_millis(300), client.write(unsent)).await {
        unsent = &unsent[written.unwrap()..];
        if unsent.is_empty() {
            unsent = chunk.as_bytes();
            sent += 256;
        }
    }
    endpoint.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\n!\r\n").await.unwrap();
    receive(&mut client, "!").await.unwrap();
    let rest = [unsent, b"1\r\n$\r\n0\r\n\r\n"].concat();
    let mut endpoint = BufReader::new(endpoint);
    let mut body = Vec::new();
    tokio::try_join!(client.write_all(&rest), endpoint.read_until(b'$', &mut body)).unwrap();
    assert_eq!(body.split(|byte| *byte == b'#').count() - 1, sent + 256);
    drop((client, endpoint));
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_stalls_after_its_response_times_out() {
    let mesh = Mesh::start();
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let listener = TcpListener::bind(local(0)).await.unwrap();
    mesh.state.put("a", &cluster("a"));
    mesh.state.put("a", &assignment("a", &[listener.local_addr().unwrap()]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("a")]));
    let mut config = mesh.config("client", &dir);
    config.limits.body_timeout = Duration::from_secs(3);
    let proxy = Proxy::ready(config).await;
    let respond = async || {
        let (mut endpoint, _) = listener.accept().await.unwrap();
        receive(&mut endpoint, "\r\n\r\n").await.unwrap();
        endpoint.write_all(b"HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        endpoint
    };

    let mut client = TcpStream::connect(local(port)).await.unwrap();
    client.write_all(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n").await.unwrap();
    let mut endpoint = respond().await;
    receive(&mut client, "\r\n\r\n").await.unwrap();
    client.write_all(b"!").await.unwrap();
    assert_eq!(read_until_closed(&mut endpoint).await, "!");
    // The rest is discarded, and the client keeps its connection.
    client.write_all(b"?GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(receive(&mut client, "it names no host").await.is_some());

    let client = H2Client::new(Box::new(TcpStream::connect(local(port)).await.unwrap())).await;
    let (response, mut body) = client.begin("POST", "/");
    let mut endpoint = respond().await;
    assert_eq!(response.await.unwrap().status(), 202);
    body.send_data("!".into(), false).unwrap();
    assert!(read_until_closed(&mut endpoint).await.contains('!'));
    drop((client, body));
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_request_times_out() {
    let mesh = Mesh::start();
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let endpoint = Endpoint::start("HTTP/1.1 204 No Content\r\n\r\n").await;
    mesh.state.put("a", &cluster("a"));
    mesh.state.put("a", &assignment("a", &[endpoint.address]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("a")]));
    let mut config = mesh.config("client", &dir);
    (config.limits.body_timeout, config.limits.request_headers_timeout) =
        (Duration::from_millis(200), Duration::from_millis(200));
    let proxy = Proxy::ready(config).await;
    eventually("the route is active", async || {
        TcpStream::connect(local(port)).await.is_ok()
            && statuses(&round_trip(port, "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await) == [204]
    })
    .await;
    for begun in [
        "GET / HTT",
        "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nbo",
        "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n4\r\nbody\r\n",
    ] {
        assert_eq!(statuses(&round_trip(port, begun).await), [408], "{begun:?}");
    }
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_when_the_endpoint_closes_a_persistent_connection() {
    let fixture = Fixture::start(vec![route_to("a")]).await;
    // It serves one request on each connection, and closes it without `Connection: close`.
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let closed = Arc::new(AtomicUsize::new(0));
    let count = closed.clone();
    let task = tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            if read_request(&mut stream).await.is_some() {
                stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            }
            drop(stream);
            count.fetch_add(1, SeqCst);
        }
    });
    fixture.mesh.state.put("a", &assignment("a", &[address]));
    eventually("the endpoint is used", async || {
        let responses = round_trip(fixture.port, "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
        !responses.contains("x-app")
    })
    .await;
    let get = "GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(50);
    let last = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    assert_eq!(statuses(&round_trip(fixture.port, &(get + last)).await), [200; 51]);
    // A POST may be sent again only if the connection was closed before.
    for _ in 0..10 {
        let before = closed.load(SeqCst);
        let post = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 4\r\n\r\nbody";
        assert_eq!(statuses(&round_trip(fixture.port, post).await), [200]);
        eventually("the endpoint has closed the connection", async || closed.load(SeqCst) > before).await;
    }
    task.abort();
    fixture.proxy.stop().await;
}
