//! Measures the commit throughput and latency of one member with a real disk, and the time of a restart on the
//! resulting log.
//!
//! Load: N clients, each of which proposes 256 random bytes and waits for the response. The state machine stores every
//! command. Units: proposals a second, milliseconds. Run `cargo bench -p meshstore-raft --profile dev [-- SECONDS]`.

#![expect(clippy::print_stdout, reason = "a benchmark prints what it measured")]

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use engine::{Batch, Durability, Engine, Keyspace, Options};
use meshstore_raft::{
    ClusterId, CommittedEntry, Config, KEYSPACES, MemberId, NoPeers, Raft, StateMachine, StateMachineError,
};
use tokio::task::JoinSet;

const STATE: Keyspace = Keyspace::new("state");
const COMMAND_BYTES: usize = 256;

struct Store {
    engine: Engine,
    next: u64,
}

impl StateMachine for Store {
    type Response = u64;

    fn applied_state(&self) -> Result<Option<Bytes>, StateMachineError> {
        self.engine.get(STATE, b"record").map_err(StateMachineError::new)
    }

    fn apply(
        &mut self,
        entries: Vec<CommittedEntry>,
        applied_state: Bytes,
    ) -> Result<Vec<Vec<u64>>, StateMachineError> {
        let mut batch = Batch::new();
        let mut responses = Vec::with_capacity(entries.len());
        for entry in entries {
            let first = self.next;
            for command in entry.commands {
                batch.put(STATE, Bytes::copy_from_slice(&self.next.to_be_bytes()), command);
                self.next += 1;
            }
            responses.push((first..self.next).collect());
        }
        batch.put(STATE, "record", applied_state);
        self.engine.write(batch, Durability::Buffered).map_err(StateMachineError::new)?;
        Ok(responses)
    }

    fn sync(&self) -> impl Future<Output = Result<(), StateMachineError>> + Send + 'static {
        let engine = self.engine.clone();
        let execution_mode = self.engine.execution_mode();
        async move {
            execution_mode
                .run_blocking(move || engine.sync())
                .await
                .map_err(StateMachineError::new)?
                .map_err(StateMachineError::new)
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let seconds = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(3);
    let columns = ["clients", "proposals/s", "commands/entry", "p50 ms", "p99 ms", "log MiB", "restart ms"];
    println!("{}", columns.map(|column| format!("{column:>14}")).concat());
    for clients in [1, 16, 64, 256, 1024] {
        let dir = tempfile::tempdir_in(".")?;
        measure(dir.path(), clients, Duration::from_secs(seconds)).await?;
    }
    Ok(())
}

async fn measure(dir: &Path, clients: usize, duration: Duration) -> Result<(), Box<dyn std::error::Error>> {
    let raft = start(dir).await?;
    let entries_before = raft.status().log_index;
    let started = Instant::now();
    let random_bytes = random_bytes();
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        tasks.spawn(propose_until(raft.clone(), random_bytes.clone(), client, started + duration));
    }
    let mut latencies: Vec<Duration> = tasks.join_all().await.into_iter().flatten().collect();
    let elapsed = started.elapsed();
    latencies.sort_unstable();
    let entries = raft.status().log_index - entries_before;
    raft.shutdown().await?;
    drop(raft);
    let restarting = Instant::now();
    let restarted = start(dir).await?;
    let restart = restarting.elapsed();
    restarted.shutdown().await?;
    let count = u32::try_from(latencies.len())?;
    let percentile = |percent: usize| latencies[(latencies.len() - 1) * percent / 100].as_secs_f64() * 1e3;
    println!(
        "{clients:>14}{:>14.0}{:>14.1}{:>14.2}{:>14.2}{:>14}{:>14}",
        f64::from(count) / elapsed.as_secs_f64(),
        f64::from(count) / f64::from(u32::try_from(entries)?),
        percentile(50),
        percentile(99),
        dir_bytes(&dir.join("log"))? >> 20,
        restart.as_millis(),
    );
    Ok(())
}

async fn start(dir: &Path) -> Result<Raft<Store>, Box<dyn std::error::Error>> {
    let log = Engine::journal(&dir.join("log"), KEYSPACES)?;
    let engine = Engine::open(&dir.join("state"), &[STATE], &Options::default())?;
    Ok(Raft::start(Config::new(ClusterId(1), MemberId(1)), log, Store { engine, next: 0 }, Arc::new(NoPeers)).await?)
}

fn dir_bytes(dir: &Path) -> std::io::Result<u64> {
    std::fs::read_dir(dir)?.map(|file| Ok(file?.metadata()?.len())).sum()
}

/// Proposes a different part of `random_bytes` each time.
async fn propose_until(raft: Raft<Store>, random_bytes: Bytes, client: usize, end: Instant) -> Vec<Duration> {
    let mut at = client * COMMAND_BYTES;
    let mut latencies = Vec::new();
    while Instant::now() < end {
        at = (at + 4_099) % (random_bytes.len() - COMMAND_BYTES);
        let started = Instant::now();
        if raft.propose(random_bytes.slice(at..at + COMMAND_BYTES)).await.is_ok() {
            latencies.push(started.elapsed());
        }
    }
    latencies
}

/// A megabyte that does not compress (xorshift).
fn random_bytes() -> Bytes {
    let next = |state: &u64| {
        let state = state ^ (state << 13);
        let state = state ^ (state >> 7);
        Some(state ^ (state << 17))
    };
    std::iter::successors(Some(0x2545_f491_4f6c_dd1d), next).take(1 << 17).flat_map(u64::to_le_bytes).collect()
}
