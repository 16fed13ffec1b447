//! Clients that read and write while a test restarts or upgrades members.
//!
//! - A call may fail if it can be retried: no member can serve it right now, or its connection is lost. The test prints
//!   how often this happened. A call that gets no response within the client's timeout is an error, like any other
//!   failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use client::{Client, ClientError, Get, Put, WatchOptions};
use futures_util::StreamExt;
use harness::{Cluster, eventually};
use tokio::task::JoinHandle;
use types::{KeyRange, Revision};

const WRITERS: usize = 8;
/// The client's error message after a timeout.
const TIMEOUT: &str = "no response within";

#[derive(Default)]
struct LoadState {
    stop: AtomicBool,
    done: AtomicU64,
    /// The keys that the watcher has seen.
    watched: Mutex<BTreeSet<String>>,
}

/// Failed calls.
#[derive(Default)]
struct Failures {
    /// Number of retryable failures, by cause.
    retryable: BTreeMap<&'static str, u64>,
    errors: Vec<String>,
}

impl Failures {
    fn count(&mut self, call: &str, error: &ClientError) {
        let text = error.to_string();
        let cause = match error {
            _ if text.contains(TIMEOUT) => None,
            ClientError::Unavailable { .. } => Some("no member could serve it"),
            // Repeating the same put is harmless.
            ClientError::Uncertain { .. } if text.contains("etcdserver: ") => Some("an unavailable server's response"),
            ClientError::Uncertain { .. } => Some("the connection was lost"),
            _ => None,
        };
        match cause {
            Some(cause) => *self.retryable.entry(cause).or_default() += 1,
            None => self.errors.push(format!("{call}: {text}")),
        }
    }

    fn add(&mut self, other: Self) {
        for (cause, count) in other.retryable {
            *self.retryable.entry(cause).or_default() += count;
        }
        self.errors.extend(other.errors);
    }
}

/// Clients of all members. Writers put keys and read them back; one watcher watches all keys.
pub(super) struct Load {
    shared: Arc<LoadState>,
    writers: Vec<JoinHandle<(u64, Failures)>>,
    watcher: JoinHandle<()>,
}

impl Load {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let shared = Arc::new(LoadState::default());
        let client = cluster.client();
        let writer = |writer| tokio::spawn(write(client.clone(), writer, Arc::clone(&shared)));
        let writers = (0..WRITERS).map(writer).collect();
        let watcher = tokio::spawn(watch(client.clone(), Arc::clone(&shared)));
        Self { shared, writers, watcher }
    }

    /// Waits until `puts` more puts are acknowledged.
    pub(super) async fn more(&self, puts: u64) {
        let before = self.shared.done.load(Ordering::Relaxed);
        let more = || async { (self.shared.done.load(Ordering::Relaxed) > before + puts).then_some(()) };
        eventually("more puts", more).await;
    }

    /// Stops the clients. Fails if a call had an error that cannot be retried, or if an acknowledged put is missing in
    /// the watch or on a member.
    pub(super) async fn end(self, cluster: &Cluster) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut acknowledged = BTreeSet::new();
        let mut failures = Failures::default();
        for (writer, task) in self.writers.into_iter().enumerate() {
            let (count, failed) = task.await.unwrap();
            failures.add(failed);
            acknowledged.extend((0..count).map(|number| key(writer, number)));
        }
        eprintln!("{} puts and their reads; retried failures: {:?}", acknowledged.len(), failures.retryable);
        assert_eq!(failures.errors, [""; 0]);
        let complete = || async { self.shared.watched.lock().unwrap().is_superset(&acknowledged).then_some(()) };
        eventually("the watcher has seen all puts", complete).await;
        assert!(!self.watcher.is_finished(), "the watcher has exited");
        self.watcher.abort();
        for at in 0..cluster.len() {
            let client = cluster.client_of(at);
            let read = || async { client.get(Get::prefix("")).await.ok() };
            let kvs = eventually("a read", read).await.kvs;
            let found = kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
            let lost: Vec<_> = acknowledged.difference(&found).collect();
            assert!(lost.is_empty(), "member {at} lacks the acknowledged puts {lost:?}");
        }
    }
}

fn key(writer: usize, number: u64) -> String {
    format!("{writer}/{number:06}")
}

/// Puts keys and reads each one back. Returns the number of acknowledged puts, and the failures.
async fn write(client: Client, writer: usize, shared: Arc<LoadState>) -> (u64, Failures) {
    let mut number = 0;
    let mut failures = Failures::default();
    while !shared.stop.load(Ordering::Relaxed) {
        let key = key(writer, number);
        match client.put(Put::new(key.clone(), "1")).await {
            Ok(_) => {
                number += 1;
                shared.done.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                failures.count("put", &error);
                continue;
            }
        }
        match client.get(Get::key(key.clone())).await {
            Ok(found) if found.kvs.is_empty() => {
                failures.errors.push(format!("{key} was acknowledged, but a read does not return it"));
            }
            Ok(_) => {}
            Err(error) => failures.count("get", &error),
        }
    }
    (number, failures)
}

/// Watches all keys from the first revision on.
async fn watch(client: Client, shared: Arc<LoadState>) {
    let options = WatchOptions { start: Revision::new(1), ..WatchOptions::default() };
    let mut watch = client.watch(KeyRange::all(), options).await.unwrap();
    while let Some(batch) = watch.next().await {
        let keys = batch.unwrap().events.into_iter().map(|event| String::from_utf8_lossy(event.key()).into_owned());
        shared.watched.lock().unwrap().extend(keys);
    }
}
