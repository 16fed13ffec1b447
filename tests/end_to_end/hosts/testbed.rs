//! Hosts, each with a directory and processes.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use harness::{Namespaces, Process, eventually, search_path};
use tempfile::TempDir;
use tokio::process::Command;

use crate::run::host::kill_all_in;

/// Timeout for a command to succeed.
const TIMEOUT: Duration = Duration::from_secs(50);
/// Alerts have their default timing, which takes minutes.
const ALERT_TIMEOUT: Duration = Duration::from_mins(4);

/// Repeats `check` until it succeeds, for as long as an alert may take. The test fails with the last error.
pub(super) async fn until<T>(check: impl AsyncFn() -> Result<T, String>) -> T {
    let started = Instant::now();
    loop {
        match check().await {
            Ok(value) => return value,
            Err(state) => assert!(started.elapsed() < ALERT_TIMEOUT, "{state}"),
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

/// A process, and the command that started it.
struct HostProcess {
    host: Ipv4Addr,
    command: String,
    process: Process,
}

/// Hosts that only reach each other.
pub(super) struct Testbed {
    /// The processes by name. Dropped first: they exit before their network.
    processes: BTreeMap<String, HostProcess>,
    hosts: Vec<Ipv4Addr>,
    network: Arc<Namespaces>,
    dir: TempDir,
}

impl Drop for Testbed {
    /// Also kills a proxy that a hot restart has started, which is no child of the test.
    fn drop(&mut self) {
        self.processes.clear();
        kill_all_in(self.dir.path());
    }
}

impl Testbed {
    /// `None` if the machine does not allow network namespaces; this is reported.
    pub(super) fn build(hosts: &[Ipv4Addr]) -> Option<Self> {
        let network = Namespaces::isolated(hosts)?;
        let dir = tempfile::tempdir().unwrap();
        for host in hosts {
            fs::create_dir(dir.path().join(host.to_string())).unwrap();
        }
        Some(Self { processes: BTreeMap::new(), hosts: hosts.to_vec(), network: Arc::new(network), dir })
    }

    fn dir(&self, host: Ipv4Addr) -> PathBuf {
        self.dir.path().join(host.to_string())
    }

    fn index(&self, host: Ipv4Addr) -> usize {
        self.hosts.iter().position(|one| *one == host).expect("a host of the testbed")
    }

    /// The arguments that run a shell script on a host, in its directory.
    fn argv(&self, host: Ipv4Addr, script: &str) -> Vec<String> {
        let path = search_path();
        let script = format!(
            "cd '{}'\nexport PATH='{path}' MESHSTORE_CONFIG=home/config MESHSTORE_HOST_DIR=home/host\n{script}",
            self.dir(host).display()
        );
        self.network
            .within(self.index(host))
            .into_iter()
            .chain(["sh", "-e", "-c", &script].map(str::to_owned))
            .collect()
    }

    /// Starts a process on a host. It runs until the testbed is dropped.
    pub(super) fn start(&mut self, name: &str, host: Ipv4Addr, command: &str) {
        // `exec` replaces the shell, so that signals reach the program.
        let argv = self.argv(host, &format!("exec {command}"));
        let process = Process::start(name, &argv[0], &argv[1..], self.dir.path());
        self.processes.insert(name.to_owned(), HostProcess { host, command: command.to_owned(), process });
    }

    /// Kills a process.
    pub(super) fn kill(&mut self, name: &str) {
        self.processes.get_mut(name).unwrap_or_else(|| panic!("{name} was not started")).process.kill();
    }

    /// Sends SIGTERM to a process, and waits until it has exited.
    pub(super) fn terminate(&mut self, name: &str) {
        let process = &mut self.processes.get_mut(name).unwrap_or_else(|| panic!("{name} was not started")).process;
        process.terminate();
        process.wait();
    }

    /// Restarts a process, by the same command.
    pub(super) fn restart(&mut self, name: &str) {
        let HostProcess { host, command, .. } =
            self.processes.remove(name).unwrap_or_else(|| panic!("{name} never ran"));
        self.start(name, host, &command);
    }

    /// The PID of a process.
    pub(super) fn pid(&self, name: &str) -> u32 {
        self.processes[name].process.id()
    }

    /// What a process has printed so far.
    pub(super) fn log(&self, name: &str) -> String {
        self.processes[name].process.log()
    }

    /// Whether a process was started.
    pub(super) fn has(&self, name: &str) -> bool {
        self.processes.contains_key(name)
    }

    /// Partitions a host from all others.
    pub(super) fn set_link_down(&self, host: Ipv4Addr) {
        self.network.set_link_down(self.index(host));
    }

    /// Connects all hosts again.
    pub(super) fn heal(&self) {
        self.network.heal();
    }

    /// Runs `work` on a thread whose new sockets are on this host.
    pub(super) fn spawn(&self, host: Ipv4Addr, work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
        let network = Arc::clone(&self.network);
        let at = self.index(host);
        thread::spawn(move || {
            network.enter(at);
            work();
        })
    }

    /// Writes a file in a host's directory.
    pub(super) fn write(&self, host: Ipv4Addr, name: &str, text: &str) {
        fs::write(self.dir(host).join(name), text).unwrap();
    }

    /// Copies a file to the directory of another host.
    pub(super) fn copy(&self, from: Ipv4Addr, file: &str, to: Ipv4Addr) {
        let from = self.dir(from).join(file);
        fs::copy(&from, self.dir(to).join(from.file_name().expect("a file"))).unwrap();
    }

    /// Runs a command on a host. Returns its output, or its stderr if it fails.
    pub(super) async fn run(&self, host: Ipv4Addr, command: &str) -> Result<String, String> {
        let argv = self.argv(host, command);
        harness::outcome(Command::new(&argv[0]).args(&argv[1..])).await
    }

    /// Rewrites the recordings of an application in `control/observe/testdata`. `member`: the host of the member.
    pub(super) async fn record_traffic(&self, member: Ipv4Addr, application: &str) {
        self.write(member, "record.py", include_str!("game_day/record.py"));
        let record = format!("python3 record.py '{}' {application}", harness::repository().display());
        self.succeeds(member, &format!(r#"eval "$(meshstore context env)"; {record}"#)).await;
    }

    /// Repeats a command until it succeeds and `expected` accepts its output.
    pub(super) async fn retry(&self, host: Ipv4Addr, command: &str, expected: impl Fn(&str) -> bool) -> String {
        let last = RefCell::new(String::new());
        let attempt = || async {
            let outcome = self.run(host, command).await;
            last.replace(format!("{outcome:?}"));
            outcome.ok().filter(|printed| expected(printed))
        };
        let waited = tokio::time::timeout(TIMEOUT, eventually(command, attempt)).await;
        waited.unwrap_or_else(|_| panic!("on {host}: {command}\n{}", last.borrow()))
    }
}
