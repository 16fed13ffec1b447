//! Hosts that reach only each other, and a user of them. The user's directory has the files of `programs/`.

use std::{collections::BTreeMap, fs, net::Ipv4Addr, path::Path, sync::Arc, time::Duration};

use harness::{Namespaces, Process, eventually, meshstore};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::Command;

use crate::demo::children_of;

/// The user that runs the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum User {
    Root,
    Nobody,
}

pub(crate) const USERS: [User; 2] = [User::Root, User::Nobody];

/// The UID of the user `nobody`.
const NOBODY: u32 = 65_534;

impl User {
    pub(crate) fn id(self) -> &'static str {
        match self {
            Self::Root => "0",
            Self::Nobody => "65534",
        }
    }
}

pub(crate) struct Host {
    user: User,
    processes: BTreeMap<String, Process>,
    dir: TempDir,
    network: Arc<Namespaces>,
    index: usize,
    /// Environment variables of all commands.
    environment: Vec<String>,
}

impl Host {
    /// `None` if the machine does not allow it; this is reported.
    pub(crate) fn new(user: User) -> Option<Self> {
        Self::several(user).map(|[host]| host)
    }

    /// Hosts with the addresses 10.0.0.1, 10.0.0.2 and so on.
    pub(crate) fn several<const COUNT: usize>(user: User) -> Option<[Self; COUNT]> {
        let addresses: Vec<_> = (1..).map(|last| Ipv4Addr::new(10, 0, 0, last)).take(COUNT).collect();
        let network = Arc::new(Namespaces::isolated(&addresses)?);
        Some(std::array::from_fn(|index| Self::at(network.clone(), index, user)))
    }

    fn at(network: Arc<Namespaces>, index: usize, user: User) -> Self {
        // The user needs search permission on the parent directories.
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        if user == User::Nobody {
            std::os::unix::fs::chown(dir.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let program = dir.path().join("meshstore");
        fs::hard_link(meshstore(), &program).or_else(|_| fs::copy(meshstore(), &program).map(drop)).unwrap();
        for file in
            fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/end_to_end/run/programs")).unwrap().flatten()
        {
            fs::copy(file.path(), dir.path().join(file.file_name())).unwrap();
        }
        let inherited = std::env::var("PATH").unwrap();
        let environment = vec![format!("PATH={}:/usr/local/bin:/usr/bin:/bin:{inherited}", dir.path().display())];
        Self { user, processes: BTreeMap::new(), dir, network, index, environment }
    }

    /// Sets an environment variable for all later commands.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        self.environment.push(format!("{name}={value}"));
    }

    /// Runs the command that `host add` printed. The host's identity stays in the user's directory.
    pub(crate) async fn join(&mut self, command: &str) {
        self.set_variable("MESHSTORE_HOST_DIR", "host");
        self.run(command).await.unwrap();
    }

    /// Starts `meshstore run` for a service, and waits until the program is registered.
    pub(crate) async fn serve(&mut self, service: &str, arguments: &str) {
        eventually("the server", || async { self.run("meshstore mesh get services").await.ok() }).await;
        self.start(service, &format!("meshstore run --service {service} {arguments}"));
        self.registered(service).await;
    }

    /// Waits for a workload whose name starts like this.
    pub(crate) async fn registered(&self, name: &str) {
        self.expect(&format!("meshstore mesh get workloadentries | grep -qw {name} && echo yes"), "yes").await;
    }

    pub(crate) async fn apply(&self, yaml: &str) {
        self.write("applied.yaml", yaml);
        self.run("meshstore mesh apply -f applied.yaml").await.unwrap();
    }

    /// Repeats a command until it prints this text.
    pub(crate) async fn expect(&self, command: &str, expected: &str) {
        let prints = || async {
            let output = self.run(command).await;
            if output.as_ref().is_ok_and(|output| output.trim() == expected) {
                return Some(());
            }
            println!("{command}: {output:?}");
            tokio::time::sleep(Duration::from_millis(200)).await;
            None
        };
        eventually(&format!("{command} prints {expected:?}"), prints).await;
    }

    /// Writes a file to the user's directory.
    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).unwrap();
    }

    /// Puts a program into the user's directory, where every user can run it.
    pub(crate) fn install(&self, program: &Path) {
        fs::copy(program, self.dir.path().join(program.file_name().unwrap())).unwrap();
    }

    /// Replaces the host's `meshstore` by a rename, as a package manager does.
    pub(crate) fn upgrade(&self, binary: &str) {
        let new = self.dir.path().join("meshstore.new");
        // A rename leaves `meshstore.new` behind if both names are links to one file. Remove it, so that the copy
        // cannot overwrite that file.
        let _absent = fs::remove_file(&new);
        fs::hard_link(binary, &new).or_else(|_| fs::copy(binary, &new).map(drop)).unwrap();
        fs::rename(new, self.dir.path().join("meshstore")).unwrap();
    }

    /// Reloads a proxy, and returns the PID of its new process.
    pub(crate) async fn reload(&self, pid: u32) -> u32 {
        let output = self.run(&format!("meshstore proxy reload {pid} -o json")).await.unwrap();
        let reloaded = &serde_json::from_str::<serde_json::Value>(&output).unwrap()["proxies"][0];
        assert_eq!(reloaded["newVersion"], env!("CARGO_PKG_VERSION"));
        reloaded["newProxyPid"].as_u64().unwrap().try_into().unwrap()
    }

    /// Waits until a process that prints `served` again and again has made more progress. It must not have failed.
    pub(crate) async fn served(&self, name: &str) {
        let count = || {
            let log = self.log(name);
            assert!(!log.contains("Traceback"), "{name}: {log}");
            log.matches("served").count()
        };
        let before = count();
        eventually(&format!("{name} is served"), || async { (count() > before + 1).then_some(()) }).await;
    }

    /// The arguments that run a shell command on the host as its user.
    fn argv(&self, command: &str) -> Vec<String> {
        let id = self.user.id();
        let user = ["setpriv", "--reuid", id, "--regid", id, "--clear-groups", "env", "-i"].map(str::to_owned);
        let shell = ["sh", "-c", &format!("cd {} && {command}", self.dir.path().display())].map(str::to_owned);
        self.network.within(self.index).into_iter().chain(user).chain(self.environment.clone()).chain(shell).collect()
    }

    /// A socket of the test that listens on the host's loopback address.
    pub(crate) fn listen(&self, port: u16) -> tokio::net::TcpListener {
        let (network, index) = (self.network.clone(), self.index);
        let bind = move || {
            network.enter(index);
            std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap()
        };
        let listener = std::thread::spawn(bind).join().unwrap();
        listener.set_nonblocking(true).unwrap();
        listener.try_into().unwrap()
    }

    /// Starts a command in the background. It replaces its shell.
    pub(crate) fn start(&mut self, name: &str, command: &str) {
        let argv = self.argv(&format!("exec {command}"));
        let process = Process::start(name, &argv[0], &argv[1..], Path::new(self.dir.path()));
        self.processes.insert(name.to_owned(), process);
    }

    /// Runs a command, and returns its output, or its stderr if it fails.
    pub(crate) async fn run(&self, command: &str) -> Result<String, String> {
        let argv = self.argv(command);
        harness::outcome(Command::new(&argv[0]).args(&argv[1..])).await
    }

    /// Runs a command as root, whichever user the host has.
    pub(crate) async fn run_as_root(&self, command: &str) -> Result<String, String> {
        let argv = self.network.within(self.index);
        harness::outcome(Command::new(&argv[0]).args(&argv[1..]).args(["sh", "-c", command])).await
    }

    /// A process that [`start`](Self::start) has started.
    pub(crate) fn process(&mut self, name: &str) -> &mut Process {
        self.processes.get_mut(name).unwrap()
    }

    /// The PID of such a process.
    pub(crate) fn pid(&self, name: &str) -> u32 {
        self.processes[name].id()
    }

    /// The output of a process so far.
    pub(crate) fn log(&self, name: &str) -> String {
        self.processes[name].log()
    }

    /// Waits until a process has printed this text.
    pub(crate) async fn printed(&self, name: &str, text: &str) {
        eventually(&format!("{name} prints {text:?}"), || async { self.log(name).contains(text).then_some(()) }).await;
    }

    /// Sends SIGTERM to a process, and waits until it has exited.
    pub(crate) async fn terminate(&mut self, name: &str) {
        self.process(name).terminate();
        let mut process = self.processes.remove(name).unwrap();
        tokio::task::spawn_blocking(move || process.wait()).await.unwrap();
    }

    /// The children of a process.
    pub(crate) fn children(&mut self, name: &str) -> Vec<u32> {
        children_of(self.process(name).id())
    }

    /// Waits until only the server runs on the host, and no other network namespace is left there.
    pub(crate) async fn assert_no_leftover_processes(&mut self) {
        let server = self.process("server").id();
        let dir = self.dir.path().to_owned();
        let no_leftovers = || async {
            let others = running(&dir).into_iter().filter(|process| *process != server).collect::<Vec<_>>();
            others.is_empty().then_some(())
        };
        eventually("no other process is left", no_leftovers).await;
    }
}

impl Drop for Host {
    /// Also kills the children of proxies, which are orphans.
    fn drop(&mut self) {
        self.processes.clear();
        kill_all_in(self.dir.path());
    }
}

/// Kills the processes whose working directory is this one, or is below it.
pub(crate) fn kill_all_in(dir: &Path) {
    for process in running(dir).into_iter().filter_map(|id| Pid::from_raw(id.try_into().ok()?)) {
        let _exited = kill_process(process, Signal::KILL);
    }
}

/// The processes whose working directory is this one, or is below it.
fn running(dir: &Path) -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    ids.filter(|id| fs::read_link(format!("/proc/{id}/cwd")).is_ok_and(|path| path.starts_with(dir))).collect()
}

/// Waits until a process has exited, without reaping it. Its sockets are closed then.
///
/// The main thread may exit long before the other threads, and the sockets stay open until the last one has exited.
pub(crate) async fn exited(process: u32) {
    let has_exited = || {
        let Ok(status) = fs::read_to_string(format!("/proc/{process}/status")) else { return true };
        status.contains("State:\tZ") && status.contains("Threads:\t1\n")
    };
    eventually(&format!("process {process} exits"), || async { has_exited().then_some(()) }).await;
}

/// Sends SIGKILL to a process.
pub(crate) fn kill(process: u32) {
    signal(process, Signal::KILL);
}

pub(crate) fn signal(process: u32, signal: Signal) {
    kill_process(Pid::from_raw(process.try_into().unwrap()).unwrap(), signal).unwrap();
}
