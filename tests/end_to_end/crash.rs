//! SIGKILL during writes loses no acknowledged write.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use client::{Client, Config, Get, Put};
use harness::{Server, eventually, quick_or_long};

const WRITERS: usize = 64;
/// Acknowledged puts before each kill, and after the last one. A quick run has a quarter of them.
const PHASES: [usize; 4] = [4_000, 5_000, 6_000, 5_000];
const PREFIX: &str = "crash/";
/// Time between an error and the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The state that the writers share.
#[derive(Default)]
struct Progress {
    next: AtomicUsize,
    acknowledged: AtomicUsize,
    /// The phase is over: writers stop at the next error.
    over: AtomicBool,
}

impl Progress {
    /// Waits until `count` puts are acknowledged. Fails only if there is no progress at all, since disks can be slow.
    async fn acknowledged(&self, count: usize) {
        loop {
            let before = self.acknowledged.load(Ordering::Relaxed);
            if before >= count {
                return;
            }
            let more = || async { (self.acknowledged.load(Ordering::Relaxed) > before).then_some(()) };
            eventually("another put", more).await;
        }
    }
}

fn key(number: usize) -> String {
    format!("{PREFIX}{number:06}")
}

fn connect(server: &Server) -> Client {
    Client::connect(&Config::new([server.endpoint()])).unwrap()
}

/// Puts keys until the phase is over. Returns the acknowledged ones. A failed put is retried, which is harmless with
/// the same key and value.
async fn write(client: Client, progress: Arc<Progress>) -> Vec<usize> {
    let mut acknowledged = Vec::new();
    while !progress.over.load(Ordering::Relaxed) {
        let number = progress.next.fetch_add(1, Ordering::Relaxed);
        while client.put(Put::new(key(number), number.to_string())).await.is_err() {
            if progress.over.load(Ordering::Relaxed) {
                return acknowledged;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        acknowledged.push(number);
        progress.acknowledged.fetch_add(1, Ordering::Relaxed);
    }
    acknowledged
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_server_loses_no_acknowledged_put() {
    let mut server = Server::start().await;
    let progress = Arc::new(Progress::default());
    let mut acknowledged = Vec::new();
    let mut target = 0;
    for (phase, puts) in PHASES.into_iter().enumerate() {
        target += quick_or_long(puts / 4, puts);
        progress.over.store(false, Ordering::Relaxed);
        let client = connect(&server);
        let writers: Vec<_> =
            (0..WRITERS).map(|_| tokio::spawn(write(client.clone(), Arc::clone(&progress)))).collect();
        progress.acknowledged(target).await;
        let is_last = phase + 1 == PHASES.len();
        progress.over.store(true, Ordering::Relaxed);
        if !is_last {
            server.kill();
        }
        for writer in writers {
            acknowledged.extend(writer.await.unwrap());
        }
        if !is_last {
            server.crash_and_restart().await;
        }
        assert_acknowledged_puts_exist(&connect(&server), &acknowledged).await;
    }
    assert!(acknowledged.len() >= target);
}

/// Regression test: on a busy machine, startup hung in the election.
#[tokio::test(flavor = "multi_thread")]
async fn a_repeatedly_killed_server_always_starts() {
    let kills = quick_or_long(5, 200);
    let stop = Arc::new(AtomicBool::new(false));
    for _ in 0..2 * thread::available_parallelism().unwrap().get() {
        let stop = Arc::clone(&stop);
        thread::spawn(move || while !stop.load(Ordering::Relaxed) {});
    }
    let mut server = Server::start().await;
    for number in 0..kills {
        let client = connect(&server);
        let put = || async { client.put(Put::new(key(number), "")).await.ok() };
        eventually("a put", put).await;
        server.crash_and_restart().await;
    }
    stop.store(true, Ordering::Relaxed);
}

async fn assert_acknowledged_puts_exist(client: &Client, acknowledged: &[usize]) {
    let read = || async { client.get(Get::prefix(PREFIX)).await.ok() };
    let stored = eventually("a response after the restart", read).await;
    let stored: std::collections::HashMap<_, _> =
        stored.kvs.into_iter().map(|entry| (entry.key, entry.value)).collect();
    for number in acknowledged {
        let value = stored.get(key(*number).as_bytes());
        assert_eq!(value.map(|value| &value[..]), Some(number.to_string().as_bytes()), "{}", key(*number));
    }
}
