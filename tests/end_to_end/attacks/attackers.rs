//! Clients that try to exhaust a proxy's memory by requests to `stalled.test`, and a backend that helps them.

#![allow(clippy::unwrap_used, reason = "the benchmark shares this file with the tests")]

use std::{
    collections::VecDeque,
    future::{pending, poll_fn},
    io,
    net::SocketAddr,
    thread::JoinHandle,
    time::Duration,
};

use bytes::Bytes;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    task::JoinSet,
    time::sleep,
};

const STREAMS: u32 = 1_024;
/// The backend's connection limit, which is more than a proxy under attack can open.
const BACKEND_CONNECTIONS_MAX: usize = 8_192;

// The type and the flags of HTTP/2 frames.
const SETTINGS: [u8; 2] = [4, 0];
const PARTIAL_HEADERS: [u8; 2] = [1, 0];
const COMPLETE_HEADERS: [u8; 2] = [1, 4];
pub(crate) const COMPLETE_REQUEST: [u8; 2] = [1, 5];
const CONTINUATION: [u8; 2] = [9, 0];
// Field blocks in HPACK, RFC 7541.
const POST: &[u8] = b"\x83\x86\x84\x01\x0cstalled.test";
const GET_LARGE: &[u8] = b"\x82\x86\x04\x06/large\x01\x0cstalled.test";
const NEW_COOKIE_OF_3900_BYTES: &[u8] = b"\x60\x7f\xbd\x1d";
const NEWEST_ENTRY: u8 = 0xbe;

/// What the attacker does. It replaces each connection that the proxy closes, a second later.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Flood {
    /// HTTP/2: 1,024 POSTs on each connection, and no body. Each request names one HPACK entry of 3.9 KB 14 times.
    Cookies,
    /// HTTP/2: like `Cookies`, but with small headers. Each request takes an upstream connection.
    Streams,
    /// HTTP/2: 100 POSTs on each connection, each with a head of 16 KB.
    LargeHeads,
    /// HTTP/2: 47 KB of a head that never ends.
    SlowHeads,
    /// HTTP/2: as many uploads as the proxy allows, which the backend does not read.
    Uploads,
    /// HTTP/2: a body in DATA frames of one byte.
    TinyFrames,
    /// HTTP/2: 100 endless responses on each connection, which get no flow control window.
    UnreadResponses,
    /// HTTP/1.1: a POST whose body never comes.
    Connections,
    /// HTTP/1.1: a GET with a head of 50 KB, to which the backend does not respond.
    LargeHeadsHttp1,
    /// HTTP/1.1: 50 KB of a head that never ends.
    SlowHeadsHttp1,
    /// HTTP/1.1: an upload that the backend does not read.
    UploadsHttp1,
    /// HTTP/1.1: a large head, and a body in chunks of one byte.
    TinyChunksHttp1,
    /// HTTP/1.1: an endless response that the client does not read.
    UnreadResponsesHttp1,
    /// HTTP/1.1: a header of 500 bytes, for a route `/multiply` that sends many copies of it.
    MultipliedHeader,
}

impl Flood {
    pub(crate) fn is_http2(self) -> bool {
        (self as u8) < (Self::Connections as u8)
    }

    /// Attacks for this time. The attacker has a thread of its own, so that its tasks do not delay other clients.
    pub(crate) fn start(self, proxy: SocketAddr, time: Duration) -> JoinHandle<()> {
        let (connections, bytes) = self.load();
        let bytes = Bytes::from(bytes);
        std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let _connections: JoinSet<_> = (0..connections).map(|_| self.repeat(proxy, bytes.clone())).collect();
                sleep(time).await;
            });
        })
    }

    /// The number of connections, and what each sends. A library would neither index a cookie nor exceed the limit of
    /// streams.
    fn load(self) -> (usize, Vec<u8>) {
        let http1 = |line: &str, padding: usize, rest: &str| {
            format!("{line} HTTP/1.1\r\nhost: stalled.test\r\nx: {}\r\n{rest}", "a".repeat(padding)).into_bytes()
        };
        let cookie = [NEW_COOKIE_OF_3900_BYTES, &[b'a'; 3_900]].concat();
        let cookies = cookie.repeat(4);
        let large = [POST, &cookies].concat();
        match self {
            Self::Cookies => {
                let first = http2(COMPLETE_HEADERS, 1, &[POST, &cookie].concat());
                let head = [POST, &[NEWEST_ENTRY; 14]].concat();
                let others = (1..STREAMS).flat_map(|index| frame(COMPLETE_HEADERS, 2 * index + 1, &head));
                (50, first.into_iter().chain(others).collect())
            }
            Self::Streams => (50, http2(COMPLETE_HEADERS, STREAMS, POST)),
            Self::LargeHeads => (100, http2(COMPLETE_HEADERS, 100, &large)),
            Self::SlowHeads => {
                (3_000, [http2(PARTIAL_HEADERS, 1, &large), frame(CONTINUATION, 1, &cookies).repeat(2)].concat())
            }
            Self::Uploads => (50, Vec::new()),
            Self::TinyFrames => {
                (150, [http2(COMPLETE_HEADERS, 1, POST), b"\0\0\x01\0\0\0\0\0\x01x".repeat(6_000)].concat())
            }
            Self::UnreadResponses => (100, http2(COMPLETE_REQUEST, 100, GET_LARGE)),
            Self::Connections => (5_000, http1("POST /", 1, "content-length: 1\r\n\r\n")),
            Self::LargeHeadsHttp1 => (3_000, http1("GET /", 50_000, "\r\n")),
            Self::SlowHeadsHttp1 => (5_000, http1("GET /", 50_000, "")),
            Self::UploadsHttp1 => {
                (5_000, [http1("POST /", 1, "content-length: 1000000\r\n\r\n"), vec![0; 500_000]].concat())
            }
            Self::TinyChunksHttp1 => (
                3_000,
                [http1("POST /", 30_000, "transfer-encoding: chunked\r\n\r\n"), b"1\r\nx\r\n".repeat(500)].concat(),
            ),
            Self::UnreadResponsesHttp1 => (5_000, http1("GET /large", 1, "\r\n")),
            Self::MultipliedHeader => (800, http1("GET /multiply", 500, "\r\n")),
        }
    }

    async fn repeat(self, proxy: SocketAddr, bytes: Bytes) {
        loop {
            _ = self.connection(proxy, &bytes).await;
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn connection(self, proxy: SocketAddr, bytes: &[u8]) -> anyhow::Result<()> {
        let socket = if self.is_http2() { TcpSocket::new_v4() } else { small_socket() }?;
        if matches!(self, Self::Connections) {
            socket.bind(([127, 0, 0, 2], 0).into())?;
        }
        let mut stream = socket.connect(proxy).await?;
        stream.write_all(bytes).await?;
        match self {
            Self::Uploads => Box::pin(upload(stream)).await,
            Self::UnreadResponsesHttp1 => pending().await,
            _ => Ok(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)?),
        }
    }
}

/// The bytes of a connection that opens this many streams, each by the same frame.
pub(crate) fn http2(kind: [u8; 2], streams: u32, head: &[u8]) -> Vec<u8> {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, &[]));
    bytes.extend((0..streams).flat_map(|index| frame(kind, 2 * index + 1, head)));
    bytes
}

fn frame(kind: [u8; 2], stream: u32, payload: &[u8]) -> Vec<u8> {
    [&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..], &kind, &stream.to_be_bytes(), payload].concat()
}

async fn upload(stream: TcpStream) -> anyhow::Result<()> {
    static BODY: [u8; 1 << 20] = [0; 1 << 20];
    let (mut requests, connection) =
        h2::client::Builder::new().initial_max_send_streams(1).handshake::<_, Bytes>(stream).await?;
    let uploads = async {
        let mut open = Vec::new();
        for _ in 0..STREAMS {
            poll_fn(|cx| requests.poll_ready(cx)).await?;
            let (response, mut body) =
                requests.send_request(http::Request::post("http://stalled.test/").body(()).unwrap(), false)?;
            body.send_data(Bytes::from_static(&BODY), false)?;
            open.push((response, body));
        }
        Ok(open)
    };
    tokio::try_join!(connection, uploads)?;
    Ok(())
}

/// With the large segments of loopback, the kernel would buffer megabytes for each connection before the proxy holds
/// anything.
pub(crate) fn small_socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket2::SockRef::from(&socket).set_tcp_mss(1_400)?;
    socket.set_recv_buffer_size(8 << 10)?;
    socket.set_send_buffer_size(32 << 10)?;
    Ok(socket)
}

/// Lets this process and its children have the sockets of a flood.
pub(crate) fn raise_file_limit() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
}

/// Responds to `/ok`, and to `/large` without end. It neither reads nor answers any other request.
pub(crate) async fn backend(address: SocketAddr) {
    let socket = small_socket().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(4_096).unwrap();
    let mut tasks = JoinSet::new();
    let mut open = VecDeque::new();
    while let Ok((stream, _)) = listener.accept().await {
        open.push_back(tasks.spawn(respond(stream)));
        if open.len() > BACKEND_CONNECTIONS_MAX {
            open.pop_front().unwrap().abort();
        }
    }
}

async fn respond(mut stream: TcpStream) -> io::Result<()> {
    let mut head = vec![0; 4_096];
    let length = stream.read(&mut head).await?;
    head.truncate(length);
    if head.starts_with(b"GET /ok") {
        stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await
    } else if head.starts_with(b"GET /large") {
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1000000000000\r\n\r\n").await?;
        tokio::io::copy(&mut tokio::io::repeat(0), &mut stream).await.map(drop)
    } else {
        pending().await
    }
}

/// One request of a well-behaved client. It fails unless it gets status 200.
pub(crate) async fn call(stream: &mut TcpStream, host: &str) -> anyhow::Result<()> {
    stream.write_all(format!("GET /ok HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await?;
    let mut response = Vec::with_capacity(1_024);
    while !response.windows(4).any(|bytes| bytes == b"\r\n\r\n") {
        anyhow::ensure!(stream.read_buf(&mut response).await? > 0, "the connection is closed");
    }
    anyhow::ensure!(response.starts_with(b"HTTP/1.1 200"), "{}", response.escape_ascii());
    Ok(())
}
