//! A test run: a cluster with a controllable network, clients and watchers, and the checks at the end.

use std::{
    env,
    ffi::OsStr,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use client::{Client, StatusResponse};
use futures_util::future::join_all;
use harness::{Cluster, Namespaces, certificates::peer_certificates_for, eventually, free_port, listening};
use history::{History, HistoryStats, Outcome, Recorder, Request};
use rand::{SeedableRng, rngs::Xoshiro256PlusPlus};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::{
    conversion,
    network::Network,
    relay::Relay,
    watchers::Watchers,
    workload::{self, Workload},
};

/// Time after which a request has reached the socket of a paused member.
const REQUEST_ARRIVES: Duration = Duration::from_millis(100);
/// Clients of each member.
const CLIENTS: usize = 4;
/// The flags of all members. Elections take a fifth of the default time, since a run has many. The log is short, so
/// that a member that was down may need a snapshot.
const FLAGS: [&str; 4] =
    ["--heartbeat-interval=40", "--election-timeout=200", "--snapshot-count=200", "--snapshot-catchup-entries=50"];

/// A cluster under load. If its test fails, it saves the history and prints where.
pub(crate) struct Run {
    name: &'static str,
    seed: u64,
    pub(crate) rng: Xoshiro256PlusPlus,
    pub(crate) cluster: Cluster,
    pub(crate) net: Arc<Network>,
    relays: Vec<Relay>,
    /// The members' network namespaces, if the run uses those instead of relays.
    pub(crate) namespaces: Option<Namespaces>,
    recorder: Arc<Recorder>,
    pub(crate) load: Workload,
    watchers: Watchers,
    flags: Vec<String>,
    /// The indexes of removed members.
    removed: Vec<usize>,
    /// Puts made by [`put`](Self::put).
    puts: AtomicU64,
    _certificates: TempDir,
}

impl Run {
    /// Three members with their data in a temporary directory.
    pub(crate) async fn start(name: &'static str) -> Self {
        Self::start_on(name, &[]).await
    }

    /// Three members, each in a network namespace.
    pub(crate) async fn start_in(name: &'static str, namespaces: Namespaces) -> Self {
        Self::start_with(name, &[], Some(namespaces)).await
    }

    /// Three members. The first ones have their data in `dirs`.
    pub(crate) async fn start_on(name: &'static str, dirs: &[PathBuf]) -> Self {
        Self::start_with(name, dirs, None).await
    }

    async fn start_with(name: &'static str, dirs: &[PathBuf], namespaces: Option<Namespaces>) -> Self {
        let seed = seed();
        let certificates = tempfile::tempdir().unwrap();
        let localhost = || Ipv4Addr::LOCALHOST.into();
        let address = |at| namespaces.as_ref().map_or_else(localhost, |namespaces| namespaces.address(at));
        let members = [("a", address(0)), ("b", address(1)), ("c", address(2))];
        let mut flags = peer_certificates_for(&members.map(|(_, address)| address), certificates.path());
        flags.extend(FLAGS.map(str::to_owned));
        flags.extend(namespaces.iter().map(|_| "--insecure-plaintext".to_owned()));
        let start = Instant::now();
        let clock = move || u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let recorder = Arc::new(Recorder::new(clock));
        let cluster = Cluster::prepare_at(&members, &flags);
        let load = Workload::new(Arc::clone(&recorder));
        let watchers = Watchers::new(Arc::clone(&recorder));
        let rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let net = Network::new();
        let relays = Vec::new();
        let removed = Vec::new();
        let mut run = Self {
            name,
            seed,
            rng,
            cluster,
            net,
            relays,
            namespaces,
            recorder,
            load,
            watchers,
            flags,
            removed,
            puts: AtomicU64::new(0),
            _certificates: certificates,
        };
        for at in 0..run.cluster.len() {
            if run.namespaces.is_none() {
                run.relay_to(at).await;
            }
            if let Some(dir) = dirs.get(at) {
                run.cluster.member_mut(at).data = dir.join("data");
            }
            run.spawn(at);
        }
        let addresses: Vec<_> = (0..run.cluster.len()).map(|at| run.cluster.member(at).etcd).collect();
        run.watchers.watch_with_failover(&addresses);
        for (at, address) in addresses.into_iter().enumerate() {
            listening(address).await;
            run.add_clients(at);
        }
        run.load.progress(50, "at the start").await;
        run
    }

    /// Starts the relay through which the others reach a member.
    async fn relay_to(&mut self, at: usize) {
        let advertised = self.cluster.member(at).peer;
        let listen = free_port();
        self.cluster.member_mut(at).listen_to_peers(listen);
        self.relays.push(Relay::start(Arc::clone(&self.net), at, advertised, listen).await.unwrap());
    }

    /// Starts clients and watchers of a member.
    pub(crate) fn add_clients(&mut self, at: usize) {
        let (name, address) = self.name_and_address(at);
        self.load.add(&name, address, CLIENTS, self.seed);
        self.watchers.of(&name, address);
    }

    fn name_and_address(&self, at: usize) -> (String, SocketAddr) {
        let member = self.cluster.member(at);
        (member.name.clone(), member.etcd)
    }

    /// The indexes of all members that were not removed.
    pub(crate) fn members(&self) -> Vec<usize> {
        (0..self.cluster.len()).filter(|at| !self.removed.contains(at)).collect()
    }

    /// Starts a member on its data directory, without waiting for it.
    pub(crate) fn spawn(&mut self, at: usize) {
        self.spawn_with(at, &[]);
    }

    /// Like [`spawn`](Self::spawn), with a command prefix.
    pub(crate) fn spawn_with(&mut self, at: usize, prefix: &[&str]) {
        let namespace = self.namespaces.as_ref().map(|namespaces| namespaces.within(at));
        let namespace = namespace.iter().flatten().map(String::as_str);
        self.cluster.spawn_with(at, &namespace.chain(prefix.iter().copied()).collect::<Vec<_>>());
        let pid = self.pid(at);
        self.net.set_pid(at, Some(pid));
    }

    /// The process ID of a running member.
    pub(crate) fn pid(&mut self, at: usize) -> u32 {
        self.cluster.member_mut(at).process().unwrap().id()
    }

    /// Kills a member with SIGKILL.
    pub(crate) fn kill(&mut self, at: usize) {
        self.cluster.kill(at);
        self.net.set_pid(at, None);
    }

    /// Pauses a member with SIGSTOP.
    pub(crate) fn pause(&mut self, at: usize) {
        self.cluster.member_mut(at).process().unwrap().signal(Signal::STOP);
    }

    /// Resumes a member with SIGCONT.
    pub(crate) fn resume(&mut self, at: usize) {
        self.cluster.member_mut(at).process().unwrap().signal(Signal::CONT);
    }

    /// Waits until a member exits. Returns its exit code and log.
    pub(crate) async fn wait_for_exit(&mut self, at: usize) -> (Option<i32>, String) {
        let exited = self.cluster.wait_for_exit(at).await;
        self.net.set_pid(at, None);
        exited
    }

    /// Whether a member's process has exited.
    pub(crate) fn has_exited(&mut self, at: usize) -> bool {
        self.cluster.member_mut(at).process().is_none_or(|process| process.exit_status().is_some())
    }

    /// Fails if a member has exited that the test did not stop.
    pub(crate) fn assert_no_member_exited(&mut self) {
        for at in 0..self.cluster.len() {
            let name = self.cluster.member(at).name.clone();
            if let Some(process) = self.cluster.member_mut(at).process() {
                let exited = process.exit_status();
                assert!(exited.is_none(), "member {name} exited unexpectedly: {exited:?}");
            }
        }
    }

    /// Prepares a new member and its relay. The caller adds it to the cluster and starts it.
    pub(crate) async fn join(&mut self, name: &str) -> usize {
        let at = self.cluster.prepare_member(name, &self.flags.clone());
        self.relay_to(at).await;
        at
    }

    /// Marks a member as removed. Its process has exited.
    pub(crate) fn removed(&mut self, at: usize) {
        self.removed.push(at);
    }

    /// A client of one member, with short timeouts.
    pub(crate) fn client_of(&self, at: usize) -> Client {
        Client::connect(&workload::config(self.cluster.member(at).etcd)).unwrap()
    }

    /// A client of all members that were not removed.
    pub(crate) fn client(&self) -> Client {
        let endpoints = self.members().into_iter().map(|at| self.cluster.member(at).etcd.to_string());
        Client::connect(&client::Config::new(endpoints)).unwrap()
    }

    /// Puts a key through a member, in addition to the load.
    pub(crate) async fn put(&self, at: usize) -> Outcome {
        let number = self.puts.fetch_add(1, Ordering::Relaxed);
        let request = Request::put("extra", format!("extra-{number}"));
        let call = self.recorder.call(u32::MAX, &self.name_and_address(at).0, request.clone());
        let outcome = conversion::send(&self.client_of(at), &request).await;
        self.recorder.returned(call, outcome.clone());
        outcome
    }

    /// Sends linearizable reads to a paused member. Returns when the requests have arrived; the task completes with the
    /// last read.
    pub(crate) async fn start_reads(&self, at: usize) -> JoinHandle<()> {
        let ((name, _), client, recorder) = (self.name_and_address(at), self.client_of(at), Arc::clone(&self.recorder));
        let reading = tokio::spawn(async move {
            let read = || workload::read_all(&recorder, &name, &client, false);
            join_all(std::iter::repeat_with(read).take(CLIENTS)).await;
        });
        tokio::time::sleep(REQUEST_ARRIVES).await;
        reading
    }

    /// The index of the leader.
    pub(crate) async fn leader(&self) -> usize {
        self.leader_except(&[]).await
    }

    /// The index of the leader among the members that are not in `except`.
    pub(crate) async fn leader_except(&self, except: &[usize]) -> usize {
        let candidates: Vec<_> = self.members().into_iter().filter(|at| !except.contains(at)).collect();
        let is_leader = |status: &StatusResponse| status.leader != 0 && status.leader == status.header.member_id;
        let leading = || async {
            let mut newest = None;
            for at in &candidates {
                if let Ok(status) = self.client_of(*at).status().await
                    && is_leader(&status)
                {
                    newest = newest.max(Some((status.raft_term, *at)));
                }
            }
            newest.map(|(_, at)| at)
        };
        eventually("a leader", leading).await
    }

    /// Heals all network faults.
    pub(crate) fn heal(&self) {
        self.net.heal();
        if let Some(namespaces) = &self.namespaces {
            namespaces.heal();
        }
    }

    /// Waits until more writes are acknowledged.
    pub(crate) async fn wait_for_writes(&self, when: &str) {
        self.load.progress(20, when).await;
    }

    /// Heals all faults, stops the load, and checks the history. All members must serve again and have equal hashes.
    pub(crate) async fn finish(mut self) {
        self.heal();
        for at in self.members() {
            if self.cluster.member_mut(at).process().is_none() {
                self.spawn(at);
            }
        }
        self.wait_for_writes("after all faults").await;
        self.load.stop().await;
        let revision = self.read_from_all_members().await;
        self.assert_equal_hashes(revision).await;
        self.assert_no_member_exited();
        let removed: Vec<_> = self.removed.iter().map(|at| self.cluster.member(*at).name.clone()).collect();
        self.watchers.caught_up(revision, &removed).await;
        let history = self.recorder.history();
        let report = check(&history);
        assert_eq!(report.revision, revision, "the last revision");
        eprintln!("{}: seed {}: {report}", self.name, self.seed);
    }

    /// Reads from every member, linearizably and serializably. Returns the last revision.
    async fn read_from_all_members(&self) -> i64 {
        let mut last = 0;
        for at in self.members() {
            let ((name, _), client) = (self.name_and_address(at), self.client_of(at));
            for serializable in [false, true] {
                let read = || workload::read_all(&self.recorder, &name, &client, serializable);
                last = last.max(eventually(&format!("a read through {name}"), read).await);
            }
        }
        last
    }

    /// Compares the hashes of all members' keys and history.
    async fn assert_equal_hashes(&self, revision: i64) {
        let mut hashes = Vec::new();
        for at in self.members() {
            let client = self.client_of(at);
            let hash = || async { client.hash_kv(types::Revision::new(revision)).await.ok() };
            hashes.push((self.name_and_address(at).0, eventually("a hash", hash).await.hash));
        }
        assert!(hashes.iter().all(|(_, hash)| *hash == hashes[0].1), "the members have different data: {hashes:?}");
    }

    /// Saves the history and the members' logs, in place of those of an earlier failure. Returns the directory.
    fn save(&self) -> io::Result<PathBuf> {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("chaos").join(self.name);
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        self.recorder.history().save(&dir.join("history.jsonl"))?;
        for file in fs::read_dir(self.cluster.path(""))? {
            let log = file?.path();
            if let (Some("log"), Some(name)) = (log.extension().and_then(OsStr::to_str), log.file_name()) {
                fs::copy(&log, dir.join(name))?;
            }
        }
        Ok(dir)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("network: {:?}", self.net);
            match self.save() {
                Ok(dir) => eprintln!("history and logs: {}", dir.display()),
                Err(error) => eprintln!("cannot save the history: {error}"),
            }
            let Self { name, seed, .. } = self;
            eprintln!("run it again: MESHSTORE_CHAOS_SEED={seed} cargo test --test chaos {name}");
        }
    }
}

/// Checks a history. Panics with all violations.
fn check(history: &History) -> HistoryStats {
    history::check(history).unwrap_or_else(|violations| {
        let all: Vec<_> = violations.iter().map(ToString::to_string).collect();
        panic!("{} violations:\n{}", all.len(), all.iter().take(20).cloned().collect::<Vec<_>>().join("\n"))
    })
}

/// The seed of the faults: `MESHSTORE_CHAOS_SEED`, or 1.
fn seed() -> u64 {
    let Ok(value) = env::var("MESHSTORE_CHAOS_SEED") else { return 1 };
    value.parse().unwrap_or_else(|_| panic!("MESHSTORE_CHAOS_SEED={value} is not a number"))
}

/// Sleeps for a random time.
pub(crate) async fn random_pause(rng: &mut Xoshiro256PlusPlus, longest: Duration) {
    use rand::RngExt;
    tokio::time::sleep(rng.random_range(Duration::ZERO..longest)).await;
}

#[test]
#[ignore = "checks the file that MESHSTORE_CHAOS_HISTORY names"]
fn saved_history() {
    let file = env::var("MESHSTORE_CHAOS_HISTORY").expect("MESHSTORE_CHAOS_HISTORY names a file");
    eprintln!("{}", check(&History::load(Path::new(&file)).unwrap()));
}
