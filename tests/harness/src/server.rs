//! A single member: `meshstore server` on free ports, with its data in a temporary directory.

use std::{
    env,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::{Process, eventually, free_port, listening, meshstore};

/// Names a program to test instead of meshstore. With etcd's own binary this checks that a test expects etcd's
/// behaviour: `MESHSTORE_TEST_ETCD=/usr/bin/etcd cargo test --test end_to_end etcdctl`.
const TESTED_PROGRAM: &str = "MESHSTORE_TEST_ETCD";

/// A running member without a mesh.
pub struct Server {
    process: Process,
    dir: TempDir,
    etcd: SocketAddr,
    mesh: SocketAddr,
    flags: Vec<String>,
}

impl Server {
    /// Starts a member without data, and waits until it accepts connections.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Like [`start`](Self::start), with more flags.
    pub async fn start_with(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let flags: Vec<_> = flags.iter().map(ToString::to_string).collect();
        let etcd = free_port();
        let mesh = free_port();
        let process = run(dir.path(), etcd, mesh, &flags);
        listening(etcd).await;
        Self { process, dir, etcd, mesh, flags }
    }

    /// Sends SIGTERM to the member, without waiting for its exit.
    pub fn terminate(&self) {
        self.process.terminate();
    }

    /// Waits until the member exits. Returns the exit code.
    pub async fn exit_code(&mut self) -> Option<i32> {
        let process = std::sync::Mutex::new(&mut self.process);
        let status = eventually("the server exits", || async { process.lock().unwrap().exit_status() }).await;
        status.code()
    }

    /// Kills the member with SIGKILL, and restarts it on the same data. Waits until it accepts connections.
    pub async fn crash_and_restart(&mut self) {
        self.process.kill();
        self.process = run(self.dir.path(), self.etcd, self.mesh, &self.flags);
        listening(self.etcd).await;
    }

    /// Kills the member with SIGKILL.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// The member's output since its last start.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// The path of a file in its data directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join("data").join(name)
    }

    /// The address for clients.
    pub fn endpoint(&self) -> String {
        self.etcd.to_string()
    }
}

fn run(dir: &Path, etcd: SocketAddr, mesh: SocketAddr, flags: &[String]) -> Process {
    let url = format!("http://{etcd}");
    let data = dir.join("data");
    let data = data.to_str().unwrap();
    let common = ["--data-dir", data, "--listen-client-urls", &url, "--advertise-client-urls", &url];
    let common = common.into_iter().chain(flags.iter().map(String::as_str));
    if let Ok(program) = env::var(TESTED_PROGRAM) {
        let peer_url = format!("http://{mesh}");
        let listen_flags = ["--listen-peer-urls", peer_url.as_str()];
        return Process::start("server", program, common.chain(listen_flags), dir);
    }
    let mesh = mesh.to_string();
    let listen_flags = ["--listen-mesh-addr", mesh.as_str()];
    Process::start("server", meshstore(), ["server"].into_iter().chain(common).chain(listen_flags), dir)
}
