//! A cluster of three members on loopback, of meshstore or etcd, with the same flags and certificates.
//!
//! Members connect by mTLS, clients in plaintext. All other settings have their defaults. strace can make the disk of
//! one member slow.

use std::{
    env, fs,
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use harness::{Process, free_port, peer_certificates};
use proto::etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::client::Client;

/// Members of a cluster.
pub(crate) const MEMBERS: usize = 3;
/// Longest time until all members of a cluster serve.
const READY_WITHIN: Duration = Duration::from_mins(1);
/// The timeout of one response while the cluster starts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);

/// The index of the member whose disk can be slow. It is never the leader.
const SLOW: usize = MEMBERS - 1;

/// A running cluster. It starts without data and is killed on drop.
pub(crate) struct Cluster {
    pub(crate) name: &'static str,
    program: String,
    /// Additional time for each sync of the slow member.
    sync_delay: Option<Duration>,
    members: Vec<Member>,
    certificates: Vec<String>,
    dir: TempDir,
}

struct Member {
    client: SocketAddr,
    peer: SocketAddr,
    mesh: SocketAddr,
    process: Option<Process>,
}

impl Cluster {
    /// A cluster of meshstore, or of the binary that `MESHSTORE` names.
    pub(crate) async fn meshstore(sync_delay: Option<Duration>) -> anyhow::Result<Self> {
        let program = env::var("MESHSTORE").unwrap_or_else(|_| env!("CARGO_BIN_EXE_meshstore").to_owned());
        Self::start("meshstore", program, sync_delay).await
    }

    /// A cluster of etcd.
    pub(crate) async fn etcd(program: &str, sync_delay: Option<Duration>) -> anyhow::Result<Self> {
        Self::start("etcd", program.to_owned(), sync_delay).await
    }

    async fn start(name: &'static str, program: String, sync_delay: Option<Duration>) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut certificates = peer_certificates(dir.path());
        certificates.push("--peer-client-cert-auth=true".to_owned());
        let member = |_| Member { client: free_port(), peer: free_port(), mesh: free_port(), process: None };
        let members = (0..MEMBERS).map(member).collect();
        let mut cluster = Self { name, program, sync_delay, members, certificates, dir };
        for at in 0..MEMBERS {
            cluster.start_member(at);
        }
        if cluster.ready().await? == SLOW && sync_delay.is_some() {
            cluster.move_leader().await?;
        }
        Ok(cluster)
    }

    async fn move_leader(&self) -> anyhow::Result<()> {
        let target = self.write_and_status(0).await?.header.context("a header")?.member_id;
        let slow = Client::connect(&self.endpoint(SLOW)).await?;
        let request = MoveLeaderRequest { target_id: target };
        let _moved: MoveLeaderResponse = slow.0.call("/etcdserverpb.Maintenance/MoveLeader", &request).await?;
        ensure!(self.ready().await? != SLOW, "{} is led by the member with the slow disk", self.name);
        Ok(())
    }

    /// Starts a member on its data directory.
    pub(crate) fn start_member(&mut self, at: usize) {
        let all: Vec<_> =
            self.members.iter().enumerate().map(|(at, member)| format!("m{at}=https://{}", member.peer)).collect();
        let member = &mut self.members[at];
        let client = format!("http://{}", member.client);
        let peer = format!("https://{}", member.peer);
        let data = self.dir.path().join(format!("data-{at}"));
        let mut args = vec![
            format!("--name=m{at}"),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", all.join(",")),
        ];
        args.extend(self.certificates.iter().cloned());
        if self.name == "meshstore" {
            args.insert(0, "server".to_owned());
            args.push(format!("--listen-mesh-addr={}", member.mesh));
        }
        let mut program = self.program.clone();
        if let Some(sync_delay) = self.sync_delay.filter(|_| at == SLOW) {
            args.insert(0, std::mem::replace(&mut program, "strace".to_owned()));
            let slowed = format!("inject=fdatasync,fsync:delay_enter={}", sync_delay.as_micros());
            let strace = ["-D", "-f", "-qq", "--seccomp-bpf", "-o/dev/null", "-etrace=fdatasync,fsync", "-e", &slowed];
            args.splice(0..0, strace.map(str::to_owned));
        }
        member.process = Some(Process::start(&format!("{}-{at}", self.name), program, args, self.dir.path()));
    }

    /// Kills a member with SIGKILL, and waits until it has exited.
    pub(crate) fn kill(&mut self, at: usize) {
        if let Some(mut process) = self.members[at].process.take() {
            process.kill();
        }
    }

    /// The members without a slowed disk.
    pub(crate) fn fast_members(&self) -> impl Iterator<Item = usize> {
        let is_slow = self.sync_delay.is_some();
        (0..MEMBERS).filter(move |at| *at != SLOW || !is_slow)
    }

    /// A member's address for clients.
    pub(crate) fn endpoint(&self, at: usize) -> String {
        self.members[at].client.to_string()
    }

    /// Waits until every member accepts writes and all agree on the leader. Returns its index.
    pub(crate) async fn ready(&self) -> anyhow::Result<usize> {
        let begun = Instant::now();
        loop {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            ensure!(begun.elapsed() < READY_WITHIN, "{} was not ready within {READY_WITHIN:?}", self.name);
            sleep(PAUSE).await;
        }
    }

    async fn leader(&self) -> Option<usize> {
        let mut leaders = Vec::new();
        let mut leading = None;
        for at in 0..MEMBERS {
            let status = timeout(RESPONSE_TIMEOUT, self.write_and_status(at)).await.ok()?.ok()?;
            let own = status.header?.member_id;
            leaders.push(status.leader);
            if status.leader == own {
                leading = Some(at);
            }
        }
        leading.filter(|_| leaders.iter().all(|leader| *leader == leaders[0]))
    }

    /// Writes through a member and returns its status.
    async fn write_and_status(&self, at: usize) -> anyhow::Result<StatusResponse> {
        let client = Client::connect(&self.endpoint(at)).await?;
        client.put(0).await?;
        client.0.call("/etcdserverpb.Maintenance/Status", &StatusRequest {}).await
    }

    /// The CPU time that all members have used so far.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        self.members.iter().filter_map(|member| member.process.as_ref()).map(|process| cpu(process.id())).sum()
    }
}

/// The CPU time that a process has used so far. Source: proc(5), `stat`, fields 14 and 15, in ticks of 10 ms.
pub(crate) fn cpu(process: u32) -> anyhow::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').context("no command in stat")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(Duration::from_millis(ticks * 10))
}
