//! The compared servers, as processes.

use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::Context;
use tempfile::TempDir;

use super::{
    client::Client,
    cluster::{self, Cluster},
};

/// A running server or cluster. It starts without data and is killed on drop.
pub(crate) struct Server {
    pub(crate) name: &'static str,
    deployment: Deployment,
}

enum Deployment {
    One { endpoint: String, process: Child, _dir: TempDir },
    Three(Cluster),
}

impl Server {
    /// Wraps a cluster.
    pub(crate) fn of(cluster: Cluster) -> Self {
        Self { name: cluster.name, deployment: Deployment::Three(cluster) }
    }

    /// The addresses for clients. Writes go to all members of a cluster, reads to its followers. A member with a slowed
    /// disk is not used.
    pub(crate) async fn endpoints(&self, is_reading: bool) -> anyhow::Result<Vec<String>> {
        match &self.deployment {
            Deployment::One { endpoint, .. } => Ok(vec![endpoint.clone()]),
            Deployment::Three(cluster) => {
                let leader = cluster.ready().await?;
                let targets = cluster.fast_members().filter(|at| !is_reading || *at != leader);
                Ok(targets.map(|at| cluster.endpoint(at)).collect())
            }
        }
    }

    pub(crate) async fn meshstore() -> anyhow::Result<Self> {
        Self::start("meshstore", |endpoint, other, data| {
            let program = std::env::var_os("MESHSTORE").unwrap_or_else(|| env!("CARGO_BIN_EXE_meshstore").into());
            let mut command = Command::new(program);
            command.arg("server").args(["--listen-mesh-addr", other]).arg("--data-dir").arg(data);
            listening(command, endpoint)
        })
        .await
    }

    pub(crate) async fn etcd(program: &str) -> anyhow::Result<Self> {
        Self::start("etcd", |endpoint, other, data| {
            let mut command = Command::new(program);
            command.args(["--listen-peer-urls", &format!("http://{other}")]).arg("--data-dir").arg(data);
            listening(command, endpoint)
        })
        .await
    }

    pub(crate) async fn echo() -> anyhow::Result<Self> {
        let program = std::env::current_exe()?;
        Self::start("echo", |endpoint, _, _| {
            let mut command = Command::new(program);
            command.args(["--echo", endpoint]);
            command
        })
        .await
    }

    async fn start(name: &'static str, command: impl FnOnce(&str, &str, &Path) -> Command) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let endpoint = free_address()?;
        let other = free_address()?;
        let log = fs::File::create(dir.path().join("log"))?;
        let mut command = command(&endpoint, &other, &dir.path().join("data"));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let process = command.spawn().with_context(|| format!("cannot start {name}"))?;
        ready(name, &endpoint).await?;
        Ok(Self { name, deployment: Deployment::One { endpoint, process, _dir: dir } })
    }

    /// The CPU time that all members have used so far.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        match &self.deployment {
            Deployment::One { process, .. } => cluster::cpu(process.id()),
            Deployment::Three(cluster) => cluster.cpu(),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Deployment::One { process, .. } = &mut self.deployment
            && process.kill().is_ok()
        {
            drop(process.wait());
        }
    }
}

async fn ready(name: &str, endpoint: &str) -> anyhow::Result<()> {
    for _ in 0..100 {
        if let Ok(client) = Client::connect(endpoint).await
            && client.put(0).await.is_ok()
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    anyhow::bail!("{name} did not respond within 10 s")
}

fn listening(mut command: Command, endpoint: &str) -> Command {
    let url = format!("http://{endpoint}");
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    command
}

fn free_address() -> anyhow::Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string())
}
