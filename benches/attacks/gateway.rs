//! Floods a gateway that has 256 MiB and 4,096 open files, while another client calls another host.

#![allow(clippy::unwrap_used, reason = "a benchmark cannot continue without its setup")]

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use harness::{Mesh, Process, eventually, free_port};
use serde_json::json;
use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::attackers::{self, Flood};

const MEMORY_BYTES: usize = 256 << 20;
const FILES: usize = 4_096;
/// The timeout of the other client's requests. A slower response counts as an error.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a flood has done.
pub(crate) struct Damage {
    /// The latencies of the other client's requests, each on a new connection.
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
    /// Prepares a gateway's cgroup and backends. Fails if this process may not create a cgroup.
    pub(crate) fn new() -> Result<Self, String> {
        let cgroup = create_cgroup().map_err(|error| format!("cannot create a cgroup: {error}"))?;
        attackers::raise_file_limit();
        let [http1, http2, stalled, healthy] = std::array::from_fn(|_| free_port());
        let mut backends = JoinSet::new();
        backends.spawn(attackers::backend(stalled));
        backends.spawn(attackers::backend(healthy));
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

    /// Floods the gateway for this time.
    pub(crate) async fn attack(&self, flood: Flood, time: Duration) -> Damage {
        let attacker = flood.start(if flood.is_http2() { self.http2 } else { self.http1 }, time);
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

/// Creates a cgroup for the gateway. In cgroup v2, a cgroup with processes cannot have children with limits, so the new
/// one is directly below the root there.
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

async fn call(gateway: SocketAddr) -> Option<()> {
    attackers::call(&mut TcpStream::connect(gateway).await.ok()?, "healthy.test").await.ok()
}
