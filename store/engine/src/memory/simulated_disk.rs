//! A simulated disk.
//!
//! Owns: the synced content of an in-memory engine, and the batches written since.
//!
//! - A crash keeps the synced content and a prefix of the later batches. It never splits or reorders batches.
//!   RocksDB gives that only by its atomic flush, and `tests/crash` checks it on the real files.

use std::{collections::BTreeMap, future::Future, pin::Pin, sync::Arc};

use parking_lot::Mutex;

use super::Keys;
use crate::{Batch, Durability, Keyspace};

type Wait = dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync;

/// How long a simulated disk delays each write. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("DiskLatency")]
pub struct DiskLatency(Arc<Wait>);

impl DiskLatency {
    /// `wait` creates the future that delays one write.
    pub fn new(wait: impl Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(wait))
    }

    pub(crate) async fn wait(&self) {
        (self.0)().await;
    }
}

/// The disk of one in-memory engine.
#[derive(Debug)]
pub(crate) struct SimulatedDisk {
    latency: DiskLatency,
    state: Mutex<DiskState>,
}

#[derive(Debug)]
struct DiskState {
    synced: BTreeMap<Keyspace, Arc<Keys>>,
    unsynced: Vec<Batch>,
}

impl SimulatedDisk {
    pub(crate) fn new(synced: BTreeMap<Keyspace, Arc<Keys>>, latency: DiskLatency) -> Self {
        Self { latency, state: Mutex::new(DiskState { synced, unsynced: Vec::new() }) }
    }

    pub(crate) fn latency(&self) -> &DiskLatency {
        &self.latency
    }

    pub(crate) fn write(&self, batch: Batch, durability: Durability) {
        let mut state = self.state.lock();
        state.unsynced.push(batch);
        if durability == Durability::Synced {
            state.sync(usize::MAX);
        }
    }

    pub(crate) fn sync(&self) {
        self.state.lock().sync(usize::MAX);
    }

    pub(crate) fn unsynced_batches(&self) -> usize {
        self.state.lock().unsynced.len()
    }

    /// Simulates a power loss that keeps the first `kept` unsynced batches. Returns what is left.
    pub(crate) fn crash(&self, kept: usize) -> BTreeMap<Keyspace, Arc<Keys>> {
        let mut state = self.state.lock();
        state.sync(kept);
        state.unsynced.clear();
        state.synced.clone()
    }
}

impl DiskState {
    /// Syncs the first `count` batches.
    fn sync(&mut self, count: usize) {
        let count = count.min(self.unsynced.len());
        for write in self.unsynced.drain(..count).flat_map(|batch| batch.writes) {
            if let Some(keys) = self.synced.get_mut(&write.keyspace()) {
                write.apply(Arc::make_mut(keys));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Batch, DiskLatency,
        Durability::{self, Buffered, Synced},
        Engine, ExecutionMode, Keyspace, Read,
    };

    const A: Keyspace = Keyspace::new("a");
    const B: Keyspace = Keyspace::new("b");

    fn engine() -> Engine {
        Engine::simulated(&[A, B], DiskLatency::new(|| Box::pin(async {})))
    }

    fn put(engine: &Engine, key: &'static str, durability: Durability) {
        let mut batch = Batch::new();
        batch.put(A, key, "");
        batch.put(B, key, "");
        engine.write(batch, durability).unwrap();
    }

    /// The keys of both keyspaces, which must be equal.
    fn keys(engine: &Engine) -> Vec<Vec<u8>> {
        let keys = |keyspace| engine.rows(keyspace).unwrap().into_iter().map(|(key, _)| key).collect::<Vec<_>>();
        let [a, b] = [A, B].map(keys);
        assert_eq!(a, b);
        a
    }

    #[test]
    fn a_crash_keeps_synced_writes_and_a_prefix_of_the_rest() {
        for (kept, expected) in [(0, &["1", "2"][..]), (1, &["1", "2", "3"]), (9, &["1", "2", "3", "4"])] {
            let engine = engine();
            put(&engine, "1", Buffered);
            put(&engine, "2", Synced);
            assert_eq!(engine.unsynced_batches(), 0);
            put(&engine, "3", Buffered);
            put(&engine, "4", Buffered);
            assert_eq!(engine.unsynced_batches(), 2);
            engine.crash(kept);
            assert_eq!(keys(&engine), expected.iter().map(|key| key.as_bytes().to_vec()).collect::<Vec<_>>());
            engine.crash(9);
            assert_eq!(keys(&engine).len(), expected.len(), "lost writes do not reappear");
        }
    }

    #[test]
    fn a_sync_keeps_all_that_was_written() {
        let engine = engine();
        put(&engine, "1", Buffered);
        engine.sync().unwrap();
        engine.crash(0);
        assert_eq!(keys(&engine).len(), 1);
    }

    #[test]
    fn only_a_simulated_engine_runs_on_a_single_thread() {
        assert_eq!(engine().execution_mode(), ExecutionMode::SingleThread);
        assert_eq!(Engine::in_memory(&[A]).execution_mode(), ExecutionMode::Threads);
    }
}
