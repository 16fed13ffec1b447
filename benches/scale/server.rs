//! The measured server, as a process.

use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::client::Client;

/// Longest time until a server responds.
const START_MAX: Duration = Duration::from_mins(5);
/// The store's quota, which is more than any benchmark stores.
const QUOTA_BYTES: &str = "17179869184";

/// The program to measure.
#[derive(Clone, Debug)]
pub(crate) enum Program {
    Etcd(String),
    Meshstore(String),
}

impl Program {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Etcd(_) => "etcd",
            Self::Meshstore(_) => "meshstore",
        }
    }

    pub(crate) fn is_installed(&self) -> bool {
        let (Self::Etcd(path) | Self::Meshstore(path)) = self;
        let version = Command::new(path).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
        version.is_ok_and(|status| status.success())
    }

    fn command(&self, address: &str, other: &str, data: &Path) -> Command {
        let mut command = match self {
            Self::Etcd(path) => {
                let mut command = Command::new(path);
                let url = format!("http://{other}");
                command.args(["--listen-peer-urls", &url, "--initial-advertise-peer-urls", &url]);
                command.args(["--initial-cluster", &format!("default={url}"), "--log-level", "error"]);
                command
            }
            Self::Meshstore(path) => {
                let mut command = Command::new(path);
                command.args(["server", "--listen-mesh-addr", other]);
                command
            }
        };
        let url = format!("http://{address}");
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--quota-backend-bytes", QUOTA_BYTES]).arg("--data-dir").arg(data);
        command
    }
}

/// A running server. It is killed on drop.
pub(crate) struct Server {
    program: Program,
    address: String,
    other: String,
    process: Child,
    dir: TempDir,
}

impl Server {
    /// Starts a server without data.
    pub(crate) async fn start(program: &Program) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let address = free_address()?;
        let other = free_address()?;
        let process = run(program, &address, &other, dir.path())?;
        let server = Self { program: program.clone(), address, other, process, dir };
        server.client().await?;
        Ok(server)
    }

    /// Restarts the server by SIGTERM. Returns the time until the new process has served a linearizable read.
    pub(crate) async fn restart(&mut self) -> anyhow::Result<Duration> {
        kill_process(Pid::from_child(&self.process), Signal::TERM)?;
        self.process.wait()?;
        let begun = Instant::now();
        self.process = run(&self.program, &self.address, &self.other, self.dir.path())?;
        self.client().await?;
        Ok(begun.elapsed())
    }

    /// A connection, after a successful request.
    pub(crate) async fn client(&self) -> anyhow::Result<Client> {
        let begun = Instant::now();
        loop {
            if let Ok(client) = Client::connect(&self.address).await
                && client.get("probe").await.is_ok()
            {
                return Ok(client);
            }
            ensure!(begun.elapsed() < START_MAX, "{} does not respond: {}", self.program.name(), self.log());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Resident memory, MiB.
    pub(crate) fn resident_mib(&self) -> anyhow::Result<u64> {
        self.status("VmRSS:")
    }

    /// Resets the peak. Source: proc(5), `clear_refs`.
    pub(crate) fn reset_peak(&self) -> anyhow::Result<()> {
        Ok(fs::write(format!("/proc/{}/clear_refs", self.process.id()), "5")?)
    }

    /// The peak resident memory since [`Server::reset_peak`], MiB.
    pub(crate) fn peak_mib(&self) -> anyhow::Result<u64> {
        self.status("VmHWM:")
    }

    fn status(&self, field: &str) -> anyhow::Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()))?;
        let line = status.lines().find_map(|line| line.strip_prefix(field)).context("no such field")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? >> 10)
    }

    /// Disk space of the data directory, MiB.
    pub(crate) fn disk_mib(&self) -> u64 {
        bytes_below(&self.dir.path().join("data")) >> 20
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.process.kill().is_ok() {
            drop(self.process.wait());
        }
    }
}

fn run(program: &Program, address: &str, other: &str, dir: &Path) -> anyhow::Result<Child> {
    let log = fs::File::create(dir.join("log"))?;
    let mut command = program.command(address, other, &dir.join("data"));
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command.spawn().with_context(|| format!("cannot start {}", program.name()))
}

/// Bytes of all blocks of the files in a directory. Files that disappear meanwhile do not count.
fn bytes_below(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(bytes).sum()
}

fn free_address() -> anyhow::Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string())
}
