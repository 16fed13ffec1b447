//! Clients that read and write a few keys, each through one member, and record the responses.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use client::{Client, Config};
use harness::eventually;
use history::{Compare, Keys, OpResult, Outcome, Recorder, Request, Target};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use tokio::task::JoinSet;

use crate::conversion;

/// The number of keys. It is small, so that the clients' writes conflict.
const KEYS: usize = 12;
/// Longest time between two calls of a client. It limits the number of operations to check.
const PAUSE_MAX: Duration = Duration::from_millis(12);
/// How long a client waits after a failed call.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Longest time that a client waits for a response, for example from a paused member.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The clients of one run.
pub(crate) struct Workload {
    shared: Arc<WorkloadState>,
    clients: JoinSet<()>,
    next: u32,
}

struct WorkloadState {
    recorder: Arc<Recorder>,
    stop: AtomicBool,
    acknowledged: AtomicU64,
}

impl Workload {
    pub(crate) fn new(recorder: Arc<Recorder>) -> Self {
        let stop = AtomicBool::new(false);
        let acknowledged = AtomicU64::new(0);
        Self { shared: Arc::new(WorkloadState { recorder, stop, acknowledged }), clients: JoinSet::new(), next: 0 }
    }

    /// Starts some clients of one member.
    pub(crate) fn add(&mut self, member: &str, address: SocketAddr, count: usize, seed: u64) {
        for _ in 0..count {
            let number = self.next;
            self.next += 1;
            let task = ClientTask {
                number,
                member: member.to_owned(),
                client: Client::connect(&config(address)).unwrap(),
                rng: Xoshiro256PlusPlus::seed_from_u64(seed.wrapping_mul(1_000).wrapping_add(u64::from(number))),
                values: 0,
                seen: 1,
            };
            self.clients.spawn(task.run(Arc::clone(&self.shared)));
        }
    }

    /// Waits until `count` more writes are acknowledged. `when` describes the situation for the error message.
    pub(crate) async fn progress(&self, count: u64, when: &str) {
        let target = self.shared.acknowledged.load(Ordering::Relaxed) + count;
        let reached = || async { (self.shared.acknowledged.load(Ordering::Relaxed) >= target).then_some(()) };
        eventually(&format!("{count} more writes {when}"), reached).await;
    }

    /// Stops all clients after their current calls.
    pub(crate) async fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(joined) = self.clients.join_next().await {
            joined.unwrap();
        }
    }
}

/// A client configuration with short timeouts.
pub(crate) fn config(address: SocketAddr) -> Config {
    Config {
        connect_timeout: TIMEOUT / 2,
        request_timeout: TIMEOUT,
        keepalive_interval: TIMEOUT,
        keepalive_timeout: TIMEOUT,
        ..Config::new([address.to_string()])
    }
}

/// One client.
struct ClientTask {
    number: u32,
    member: String,
    client: Client,
    rng: Xoshiro256PlusPlus,
    /// The number of values written so far, which makes each value unique.
    values: u64,
    /// The last revision that this client has seen.
    seen: i64,
}

impl ClientTask {
    async fn run(mut self, shared: Arc<WorkloadState>) {
        while !shared.stop.load(Ordering::Relaxed) {
            let request = self.request();
            let call = shared.recorder.call(self.number, &self.member, request.clone());
            let outcome = conversion::send(&self.client, &request).await;
            shared.recorder.returned(call, outcome.clone());
            let pause = self.observe(&shared, &outcome);
            tokio::time::sleep(pause).await;
        }
    }

    /// Records the outcome. Returns how long to wait before the next call.
    fn observe(&mut self, shared: &WorkloadState, outcome: &Outcome) -> Duration {
        let Outcome::Succeeded(response) = outcome else { return RETRY_DELAY };
        self.seen = self.seen.max(response.revision);
        if response.result.is_change() {
            shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        self.rng.random_range(Duration::ZERO..PAUSE_MAX)
    }

    /// A random request, more often a write than a read.
    fn request(&mut self) -> Request {
        let key = self.key();
        match self.rng.random_range(0..100) {
            0..40 => Request::put(key, self.value()),
            40..48 => Request::Delete { keys: Keys::One(key), prev: true },
            48..60 => self.compare_and_set(key),
            60..66 => Request::Txn {
                compares: Vec::new(),
                success: vec![Request::put(key, self.value()), Request::put("both", self.value())],
                failure: Vec::new(),
            },
            66..80 => Request::read(Keys::One(key)),
            80..86 => Request::read(Keys::Prefix("k".to_owned())),
            86..94 => Request::Range { keys: Keys::All, revision: 0, serializable: true, limit: 0 },
            _ => {
                let revision = (self.seen - self.rng.random_range(0..200)).max(1);
                Request::Range { keys: Keys::All, revision, serializable: false, limit: 3 }
            }
        }
    }

    /// A comparison that sometimes holds: the key does not exist, or was written at the last revision that this client
    /// saw.
    fn compare_and_set(&mut self, key: String) -> Request {
        let target = if self.rng.random() { Target::Version(0) } else { Target::ModRevision(self.seen) };
        let compares = vec![Compare { key: key.clone(), target }];
        let success = vec![Request::put(key.clone(), self.value())];
        let otherwise = if self.rng.random() {
            Request::read(Keys::One(key))
        } else {
            Request::Delete { keys: Keys::One(key), prev: false }
        };
        Request::Txn { compares, success, failure: vec![otherwise] }
    }

    fn key(&mut self) -> String {
        format!("k{:02}", self.rng.random_range(0..KEYS))
    }

    /// A unique value.
    fn value(&mut self) -> String {
        self.values += 1;
        format!("{}-{}", self.number, self.values)
    }
}

/// Reads all keys from one member and records the response. Returns the revision, or `None` without a response.
pub(crate) async fn read_all(recorder: &Recorder, member: &str, client: &Client, serializable: bool) -> Option<i64> {
    let request = Request::Range { keys: Keys::All, revision: 0, serializable, limit: 0 };
    let call = recorder.call(u32::MAX, member, request.clone());
    let outcome = conversion::send(client, &request).await;
    recorder.returned(call, outcome.clone());
    match outcome {
        Outcome::Succeeded(response) => {
            assert!(matches!(response.result, OpResult::Range { .. }));
            Some(response.revision)
        }
        Outcome::Failed(_) | Outcome::Unknown(_) => None,
    }
}
