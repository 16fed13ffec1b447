//! Starts and stops real processes for tests and benchmarks.
//!
//! - A test fails if a process logs a panic. Start programs by [`Process`] or [`output`], or give them a [`Log`].
//! - The harness has no time limit for a test. nextest stops a test that hangs, as `.config/nextest.toml` says.

pub mod certificates;
mod cluster;
pub mod commands;
mod log;
mod mesh;
mod namespaces;
mod process;
mod releases;
mod requirement;
mod server;
pub mod strace;
#[cfg(test)]
mod tests;

use std::{
    env,
    future::Future,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{LazyLock, Mutex},
    time::{Duration, Instant},
};

/// The crate etcd-client. Tests take it from here, because cargo leaves dev-dependencies out when it chooses features
/// for `make build`. As a dev-dependency, its build script would change those features, and `make test` would compile
/// RocksDB's bindings and all crates above them again.
pub use etcd_client;

pub use self::{
    certificates::peer_certificates,
    cluster::Cluster,
    commands::{outcome, output},
    log::{Log, assert_no_panic},
    mesh::Mesh,
    namespaces::Namespaces,
    process::Process,
    releases::{ReleaseFiles, previous_release},
    requirement::{Requirement, skip},
    server::Server,
};

/// Timeout for a condition.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// The bounds of the pause between two checks of a condition.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// The binary under test.
pub fn meshstore() -> &'static str {
    // Cargo puts a test program somewhere below the directory of the binaries. The depth depends on its version.
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| {
        let program = env::current_exe().unwrap();
        let mut candidates = program.ancestors().skip(2).map(|directory| directory.join("meshstore"));
        candidates.find(|path| path.is_file()).expect("build the binary first: make build")
    });
    BINARY.to_str().unwrap()
}

/// The root directory of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// The directory in which `scripts/setup.sh test` installs other programs, such as etcd.
pub fn tools() -> PathBuf {
    let cache = env::var_os("MESHSTORE_CACHE").map(PathBuf::from);
    cache.unwrap_or_else(|| PathBuf::from(env::var_os("HOME").unwrap()).join(".cache/meshstore")).join("bin")
}

/// `PATH` for shell commands: the binary under test and the [`tools`] come first.
pub fn search_path() -> String {
    let bin_dirs = [Path::new(meshstore()).parent().unwrap().to_owned(), tools()].into_iter();
    let path = env::join_paths(bin_dirs.chain(env::split_paths(&env::var_os("PATH").unwrap())));
    path.unwrap().into_string().unwrap()
}

/// `long` in a long run, which `MESHSTORE_TEST_LONG=1` requests; otherwise `quick`, in CI too.
pub fn quick_or_long<T>(quick: T, long: T) -> T {
    let is_long = env::var("MESHSTORE_TEST_LONG").is_ok_and(|value| !matches!(value.as_str(), "" | "0"));
    if is_long { long } else { quick }
}

/// A free port of 127.0.0.1 that no other test uses.
pub fn free_port() -> SocketAddr {
    static PORTS: LazyLock<Mutex<net::FreePorts>> = LazyLock::new(Mutex::default);
    PORTS.lock().unwrap().pick().unwrap()
}

/// Waits until `condition` returns `Some`. After a minute the test fails, and names the condition as `what`.
pub async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, condition: impl Fn() -> F) -> T {
    let polling = async {
        loop {
            let started = Instant::now();
            if let Some(value) = condition().await {
                return value;
            }
            // The pause grows with the time that the check takes. A check that runs a command would otherwise take a
            // whole core from the processes that it waits for.
            tokio::time::sleep((2 * started.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, polling)
        .await
        .unwrap_or_else(|_| panic!("timeout after {WAIT_TIMEOUT:?}, waiting for: {what}"))
}

/// Waits until `address` accepts connections.
pub async fn listening(address: SocketAddr) {
    let connected = || async { tokio::net::TcpStream::connect(address).await.ok() };
    eventually(&format!("{address} accepts connections"), connected).await;
}

/// An `etcdctl` command for these endpoints, which waits for a response as long as [`eventually`] does.
///
/// A member accepts connections before it has a leader. On a busy machine, the first response can therefore take longer
/// than the two seconds that `etcdctl` allows for a login by default.
pub fn etcdctl_command(endpoints: &str) -> std::process::Command {
    let timeout = format!("{}s", WAIT_TIMEOUT.as_secs());
    let mut command = std::process::Command::new("etcdctl");
    command.env("ETCDCTL_API", "3");
    command.args(["--endpoints", endpoints, "--dial-timeout", &timeout, "--command-timeout", &timeout]);
    command
}
