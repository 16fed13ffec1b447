//! The memory of a proxy whose clients do not read. A test binary of its own, because it measures its process.

#![expect(clippy::unwrap_used, reason = "in a test a failure is a panic, in its helpers too")]

extern crate meshstore_proxy as proxy;

#[expect(dead_code, reason = "the traffic tests use the rest")]
#[path = "../traffic/app.rs"]
mod app;
#[expect(dead_code, reason = "the traffic tests use the rest")]
#[path = "../traffic/mesh.rs"]
mod mesh;
#[path = "../traffic/observer.rs"]
mod observer;
#[expect(dead_code, reason = "the traffic tests use the rest")]
#[path = "../traffic/resources.rs"]
mod resources;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

use self::{
    app::{free_port, get, local},
    mesh::{Mesh, Proxy, eventually},
    resources::{assignment, cluster, http_listener, manager, route_to, table},
};

/// The length of each response.
const BODY: usize = 20 << 20;
/// What the clients of one test may cost. Their responses together are 800 MB and more.
const MEMORY_MAX: u64 = 48 << 20;

/// Responds to each request with a long body, and counts the bytes that it could send.
async fn endpoint(sent: Arc<AtomicU64>) -> SocketAddr {
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(serve_requests(BufReader::new(stream), sent.clone()));
        }
    });
    address
}

async fn serve_requests(mut stream: BufReader<TcpStream>, sent: Arc<AtomicU64>) -> std::io::Result<()> {
    static CHUNK: [u8; 64 << 10] = [b'x'; 64 << 10];
    let mut line = String::new();
    while stream.read_line(&mut line).await? > 0 {
        if line == "\r\n" {
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {BODY}\r\n\r\n");
            stream.get_mut().write_all(head.as_bytes()).await?;
            for _ in 0..BODY / CHUNK.len() {
                stream.get_mut().write_all(&CHUNK).await?;
                sent.fetch_add(CHUNK.len() as u64, Relaxed);
            }
        }
        line.clear();
    }
    Ok(())
}

/// The resident memory of this process.
fn rss() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

/// Waits until the endpoint has been able to send nothing more for a while.
async fn stopped(sent: &AtomicU64) {
    let mut before = 0;
    loop {
        tokio::time::sleep(Duration::from_millis(300)).await;
        let now = sent.load(Relaxed);
        if now == before && now > 0 {
            return;
        }
        before = now;
    }
}

/// Opens an HTTP/2 connection with large windows, sends requests, and reads nothing.
async fn http2(port: u16, streams: u8) -> TcpStream {
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    let window = (1_u32 << 30).to_be_bytes();
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(4, 0, 0, &[&[0, 4], &window[..]].concat()));
    bytes.extend(frame(8, 0, 0, &window));
    for stream in 0..streams {
        // GET, http, /, and the authority `a`.
        bytes.extend(frame(1, 5, stream * 2 + 1, &[0x82, 0x86, 0x84, 0x41, 1, b'a']));
    }
    let mut stream = TcpStream::connect(local(port)).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_cost_little() {
    let mesh = Mesh::start();
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let sent = Arc::new(AtomicU64::new(0));
    mesh.state.put("a", &cluster("a"));
    mesh.state.put("a", &assignment("a", &[endpoint(sent.clone()).await]));
    mesh.state.put("http", &http_listener("http", port, &manager("routes")));
    mesh.state.put("routes", &table("routes", vec![route_to("a")]));
    let proxy = Proxy::ready(mesh.config("client", &dir)).await;
    eventually("the route is active", async || {
        get(local(port), "/", &[]).await.is_ok_and(|response| response.status == 200)
    })
    .await;
    let before = rss();

    // One connection that requests 40 responses.
    let mut pipeline = TcpStream::connect(local(port)).await.unwrap();
    pipeline.write_all("GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(40).as_bytes()).await.unwrap();
    stopped(&sent).await;
    let pipelined = rss().saturating_sub(before);

    // 200 that request one each, and read a little.
    let mut slow = Vec::new();
    for _ in 0..200 {
        let mut stream = TcpStream::connect(local(port)).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        // One after another: the endpoint's listen backlog is shorter than 200.
        stream.read_exact(&mut [0; 1_000]).await.unwrap();
        slow.push(stream);
    }
    stopped(&sent).await;
    let many = rss().saturating_sub(before);
    assert!(pipelined < MEMORY_MAX && many < MEMORY_MAX, "pipelined: {pipelined}, 200 connections: {many}");
    drop((pipeline, slow));

    // Ten HTTP/2 connections with 20 streams each, and windows for everything.
    let before = rss();
    let mut streams = Vec::new();
    for _ in 0..10 {
        streams.push(http2(port, 20).await);
    }
    stopped(&sent).await;
    let http2 = rss().saturating_sub(before);
    println!("pipelined: {pipelined}, 200 connections: {many}, HTTP/2: {http2} bytes");
    assert!(http2 < MEMORY_MAX, "HTTP/2: {http2}");
    drop(streams);
    proxy.stop().await;
}
