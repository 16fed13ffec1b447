//! Floods a gateway that has 256 MiB and 4,096 open files, while another client calls another host.

#![allow(clippy::unwrap_used, reason = "the benchmark shares this file with the tests")]

use std::{
    collections::VecDeque,
    fs,
    future::poll_fn,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use harness::{Mesh, Process, eventually, free_port};
use serde_json::json;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};

const MEMORY_BYTES: usize = 256 << 20;
const FILES: usize = 4_096;
const STREAMS: u32 = 1_024;
/// A slower response counts as an error.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the attacker does. It replaces each connection that the gateway closes, a second later.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Flood {
    /// 50 connections with 1,024 POSTs each and no body. Each request names one HPACK entry of 3.9 KB 14 times.
    Cookies,
    /// The same with small headers. Each request takes an upstream connection.
    Streams,
    /// 50 connections with as many uploads as the gateway allows, which the backend does not read.
    Uploads,
    /// 150 connections, each with a body in DATA frames of one byte.
    TinyFrames,
    /// 5,000 HTTP/1.1 connections, each with a POST whose body never comes. Only these have another address than the other client.
    Connections,
}

/// What a flood has done.
pub(crate) struct Damage {
    /// Of the other client's requests, each on a new connection.
    pub(crate) latencies: Vec<Duration>,
    pub(crate) errors: usize,
    /// The gateway's highest resident memory. `None` if it has died.
    pub(crate) peak_mib: Option<u64>,
}

/// A gateway with its two backends.
pub(crate) struct Target {
    pub(crate) http1: SocketAddr,
    pub(crate) http2: SocketAddr,
    /// The backend of `stalled.test`, which reads nothing.
    pub(crate) stalled: SocketAddr,
    /// The backend of `healthy.test`.
    pub(crate) healthy: SocketAddr,
    pub(crate) dir: TempDir,
    cgroup: PathBuf,
    gateway: Option<Process>,
    _backends: JoinSet<()>,
}

impl Target {
    /// Fails if this process may not create a cgroup.
    pub(crate) async fn new() -> Result<Self, String> {
        let cgroup = create_cgroup().map_err(|error| format!("cannot create a cgroup: {error}"))?;
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        rustix::process::setrlimit(
            rustix::process::Resource::Nofile,
            rustix::process::Rlimit { current: files.maximum, ..files },
        )
        .unwrap();
        let [http1, http2, stalled, healthy] = std::array::from_fn(|_| free_port());
        let mut backends = JoinSet::new();
        backends.spawn(stall(TcpListener::bind(stalled).await.unwrap()));
        backends.spawn(respond(TcpListener::bind(healthy).await.unwrap()));
        Ok(Self {
            http1,
            http2,
            stalled,
            healthy,
            dir: tempfile::tempdir().unwrap(),
            cgroup,
            gateway: None,
            _backends: backends,
        })
    }

    /// Runs a shell command as the gateway, within the limits.
    pub(crate) async fn start(&mut self, command: &str) {
        let script = format!("echo $$ > {}/cgroup.procs && ulimit -n {FILES} && exec {command}", self.cgroup.display());
        self.gateway = Some(Process::start("gateway", "sh", ["-c", &script], self.dir.path()));
        eventually("the gateway", || call(self.http1)).await;
    }

    /// Starts our gateway, which has to find its limits itself. Returns its mesh and its admin port.
    pub(crate) async fn start_meshstore(&mut self) -> (Mesh, SocketAddr) {
        let mesh = Mesh::start(&[]).await;
        let apply = async |kind: &str, name: &str, spec| {
            let resource =
                json!({"apiVersion": "networking.istio.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
            mesh.apply_text("gateway.yaml", &resource.to_string()).await;
        };
        let port = |address: SocketAddr| json!({"number": address.port(), "protocol": "HTTP", "name": format!("http-{}", address.port())});
        let servers = [self.http1, self.http2].map(|address| json!({"port": port(address), "hosts": ["*"]}));
        apply("Gateway", "edge", json!({"selector": {"istio": "ingressgateway"}, "servers": servers})).await;
        for (host, address) in [("stalled.test", self.stalled), ("healthy.test", self.healthy)] {
            let endpoints = [json!({"address": address.ip()})];
            apply(
                "ServiceEntry",
                host,
                json!({"hosts": [host], "resolution": "STATIC", "ports": [port(address)], "endpoints": endpoints}),
            )
            .await;
            let route = json!({"route": [{"destination": {"host": host}}]});
            apply("VirtualService", host, json!({"hosts": [host], "gateways": ["edge"], "http": [route]})).await;
        }
        let token = mesh.create_token("default/gateway", &["--labels=istio=ingressgateway"]).await;
        let admin = free_port();
        let command = format!(
            "{} proxy gateway --server {} --trust-bundle {} --token-file {} --state-dir {} --admin {admin} \
             --service-account gateway --labels istio=ingressgateway",
            mesh.program().display(),
            mesh.address(),
            mesh.trust_bundle().display(),
            token.display(),
            mesh.path("gateway"),
        );
        self.start(&command).await;
        (mesh, admin)
    }

    /// The attacker has a thread of its own, so that its tasks do not delay the other client.
    pub(crate) async fn attack(&self, flood: Flood, time: Duration) -> Damage {
        let (connections, address) = match flood {
            Flood::Connections => (5_000, self.http1),
            Flood::TinyFrames => (150, self.http2),
            _ => (50, self.http2),
        };
        let attacker = std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                let _connections: JoinSet<_> = (0..connections).map(|_| flood.repeat(address)).collect();
                sleep(time).await;
            });
        });
        let mut damage = Damage { latencies: Vec::new(), errors: 0, peak_mib: None };
        while !attacker.is_finished() {
            let begin = Instant::now();
            damage.errors += usize::from(timeout(RESPONSE_TIMEOUT, call(self.http1)).await != Ok(Some(())));
            damage.latencies.push(begin.elapsed());
            sleep(Duration::from_millis(10)).await;
        }
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.gateway.as_ref().unwrap().id())).unwrap_or_default();
        let peak_kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
        Damage { peak_mib: peak_kib.map(|kib| kib.parse::<u64>().unwrap() >> 10), ..damage }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.gateway.iter_mut().for_each(Process::kill);
        _ = fs::remove_dir(&self.cgroup);
    }
}

/// In cgroup v2, a cgroup with processes cannot have children with limits. So the new one is below the root there.
fn create_cgroup() -> io::Result<PathBuf> {
    let (parent, limit) =
        match fs::read_to_string("/proc/self/cgroup")?.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, own)) => (format!("memory{own}"), "memory.limit_in_bytes"),
            None => (String::new(), "memory.max"),
        };
    let cgroup = Path::new("/sys/fs/cgroup").join(parent).join(format!("meshstore-attack-{}", std::process::id()));
    fs::create_dir_all(&cgroup)?;
    fs::write(cgroup.join(limit), MEMORY_BYTES.to_string())?;
    Ok(cgroup)
}

/// Keeps the newest connections open, more of them than the gateway can have.
async fn stall(listener: TcpListener) {
    let mut open = VecDeque::new();
    while let Ok((stream, _)) = listener.accept().await {
        open.push_front(stream);
        open.truncate(2 * FILES);
    }
}

async fn respond(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        _ = stream.read(&mut [0; 4096]).await;
        _ = stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await;
    }
}

async fn call(gateway: SocketAddr) -> Option<()> {
    let mut stream = TcpStream::connect(gateway).await.ok()?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: healthy.test\r\n\r\n").await.ok()?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.ok()?;
    status.ends_with(b"200").then_some(())
}

impl Flood {
    async fn repeat(self, gateway: SocketAddr) {
        loop {
            _ = self.connection(gateway).await;
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn connection(self, gateway: SocketAddr) -> anyhow::Result<()> {
        let socket = TcpSocket::new_v4()?;
        if matches!(self, Self::Connections) {
            socket.bind(([127, 0, 0, 2], 0).into())?;
        }
        let mut stream = socket.connect(gateway).await?;
        let bytes = match self {
            Self::Cookies => unfinished_posts(STREAMS, 14),
            Self::Streams => unfinished_posts(STREAMS, 0),
            Self::TinyFrames => [unfinished_posts(1, 0), b"\0\0\x01\0\0\0\0\0\x01x".repeat(6_000)].concat(),
            Self::Uploads => return Box::pin(upload(stream)).await,
            Self::Connections => b"POST / HTTP/1.1\r\nhost: stalled.test\r\ncontent-length: 1\r\n\r\n".into(),
        };
        stream.write_all(&bytes).await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
        Ok(())
    }
}

/// The bytes of an HTTP/2 connection. A library would neither index a cookie nor exceed the limit of streams.
fn unfinished_posts(streams: u32, cookies: usize) -> Vec<u8> {
    const SETTINGS: [u8; 2] = [4, 0];
    const COMPLETE_HEADERS: [u8; 2] = [1, 4];
    // HPACK, RFC 7541: `POST`, `http` and `/` from the static table, and a literal authority.
    const HEAD: &[u8] = b"\x83\x86\x84\x01\x0cstalled.test";
    const NEW_COOKIE_OF_3900_BYTES: &[u8] = b"\x60\x7f\xbd\x1d";
    const NEWEST_ENTRY: u8 = 0xbe;
    let frame = |kind: [u8; 2], stream: u32, payload: &[u8]| {
        [&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..], &kind, &stream.to_be_bytes(), payload].concat()
    };
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, &[]));
    bytes.extend(frame(COMPLETE_HEADERS, 1, &[HEAD, NEW_COOKIE_OF_3900_BYTES, &[b'a'; 3_900]].concat()));
    let head = [HEAD, &vec![NEWEST_ENTRY; cookies]].concat();
    bytes.extend((1..streams).flat_map(|index| frame(COMPLETE_HEADERS, 2 * index + 1, &head)));
    bytes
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
