//! The in-memory engine.

mod dump;
mod simulated_disk;

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included, Unbounded},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::RwLock;

pub use self::simulated_disk::DiskLatency;
use self::simulated_disk::SimulatedDisk;
use crate::{Batch, Durability, EngineError, Keyspace, batch::Write};

pub(crate) type Keys = BTreeMap<Bytes, Bytes>;

/// An engine in memory. Its maps are copy-on-write, so a cursor or a snapshot keeps the content that it was created
/// with.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    keyspaces: Arc<RwLock<BTreeMap<Keyspace, Arc<Keys>>>>,
    /// The simulated disk; `None` outside of a simulation.
    disk: Option<Arc<SimulatedDisk>>,
}

impl Memory {
    pub(crate) fn new(keyspaces: &[Keyspace]) -> Self {
        Self::of(keyspaces.iter().map(|&keyspace| (keyspace, Arc::default())).collect())
    }

    pub(crate) fn simulated(keyspaces: &[Keyspace], latency: DiskLatency) -> Self {
        Self::new(keyspaces).on_disk(latency)
    }

    /// Puts the engine on a simulated disk. Its current content is synced.
    pub(crate) fn on_disk(self, latency: DiskLatency) -> Self {
        let disk = SimulatedDisk::new(self.all(), latency);
        Self { disk: Some(Arc::new(disk)), ..self }
    }

    pub(crate) fn latency(&self) -> Option<&DiskLatency> {
        self.disk.as_ref().map(|disk| disk.latency())
    }

    pub(crate) fn crash(&self, kept: usize) {
        if let Some(disk) = &self.disk {
            *self.keyspaces.write() = disk.crash(kept);
        }
    }

    pub(crate) fn unsynced_batches(&self) -> usize {
        self.disk.as_ref().map_or(0, |disk| disk.unsynced_batches())
    }

    pub(crate) fn sync(&self) {
        if let Some(disk) = &self.disk {
            disk.sync();
        }
    }

    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let keyspaces = self.keyspaces.read();
        Ok(keyspaces.get(&keyspace).ok_or(EngineError::UnknownKeyspace(keyspace))?.get(key).cloned())
    }

    pub(crate) fn cursor(&self, keyspace: Keyspace) -> Result<MemoryCursor, EngineError> {
        let keys = self.keyspaces.read().get(&keyspace).cloned().ok_or(EngineError::UnknownKeyspace(keyspace))?;
        Ok(MemoryCursor { keys, current: None })
    }

    /// The current maps.
    pub(crate) fn all(&self) -> BTreeMap<Keyspace, Arc<Keys>> {
        self.keyspaces.read().clone()
    }

    /// Creates an engine with this content.
    pub(crate) fn of(keyspaces: BTreeMap<Keyspace, Arc<Keys>>) -> Self {
        Self { keyspaces: Arc::new(RwLock::new(keyspaces)), disk: None }
    }

    pub(crate) fn snapshot(&self) -> MemorySnapshot {
        MemorySnapshot(self.all())
    }

    pub(crate) fn write(&self, batch: Batch, durability: Durability) -> Result<(), EngineError> {
        let mut keyspaces = self.keyspaces.write();
        let unknown = batch.writes.iter().map(Write::keyspace).find(|keyspace| !keyspaces.contains_key(keyspace));
        if let Some(keyspace) = unknown {
            return Err(EngineError::UnknownKeyspace(keyspace));
        }
        if let Some(disk) = &self.disk {
            disk.write(batch.clone(), durability);
        }
        for write in batch.writes {
            if let Some(keys) = keyspaces.get_mut(&write.keyspace()) {
                write.apply(Arc::make_mut(keys));
            }
        }
        Ok(())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.keyspaces.read().values().map(bytes).sum()
    }

    pub(crate) fn bytes_of(&self, of: &[Keyspace]) -> u64 {
        let keyspaces = self.keyspaces.read();
        of.iter().filter_map(|keyspace| keyspaces.get(keyspace)).map(bytes).sum()
    }

    pub(crate) fn key_count(&self, keyspace: Keyspace) -> Result<u64, EngineError> {
        let keyspaces = self.keyspaces.read();
        Ok(keyspaces.get(&keyspace).ok_or(EngineError::UnknownKeyspace(keyspace))?.len() as u64)
    }
}

fn bytes(keys: &Arc<Keys>) -> u64 {
    keys.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

impl Write {
    pub(crate) fn keyspace(&self) -> Keyspace {
        match self {
            Self::Put(keyspace, ..) | Self::Delete(keyspace, _) | Self::DeleteRange(keyspace, ..) => *keyspace,
        }
    }

    pub(crate) fn apply(self, keys: &mut Keys) {
        match self {
            Self::Put(_, key, value) => {
                keys.insert(key, value);
            }
            Self::Delete(_, key) => {
                keys.remove(&key);
            }
            Self::DeleteRange(_, from, to) => keys.retain(|key, _| *key < from || *key >= to),
        }
    }
}

/// The maps at one point in time.
#[derive(Debug)]
pub(crate) struct MemorySnapshot(BTreeMap<Keyspace, Arc<Keys>>);

impl MemorySnapshot {
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.keys(keyspace)?.get(key).cloned())
    }

    pub(crate) fn cursor(&self, keyspace: Keyspace) -> Result<MemoryCursor, EngineError> {
        Ok(MemoryCursor { keys: Arc::clone(self.keys(keyspace)?), current: None })
    }

    fn keys(&self, keyspace: Keyspace) -> Result<&Arc<Keys>, EngineError> {
        self.0.get(&keyspace).ok_or(EngineError::UnknownKeyspace(keyspace))
    }
}

pub(crate) struct MemoryCursor {
    keys: Arc<Keys>,
    current: Option<(Bytes, Bytes)>,
}

impl MemoryCursor {
    pub(crate) fn seek(&mut self, key: &[u8]) {
        self.current = owned(self.keys.range::<[u8], _>((Included(key), Unbounded)).next());
    }

    pub(crate) fn seek_for_prev(&mut self, key: &[u8]) {
        self.current = owned(self.keys.range::<[u8], _>((Unbounded, Included(key))).next_back());
    }

    pub(crate) fn next(&mut self) {
        if let Some((key, _)) = &self.current {
            self.current = owned(self.keys.range::<[u8], _>((Excluded(&key[..]), Unbounded)).next());
        }
    }

    pub(crate) fn previous(&mut self) {
        if let Some((key, _)) = &self.current {
            self.current = owned(self.keys.range::<[u8], _>((Unbounded, Excluded(&key[..]))).next_back());
        }
    }

    pub(crate) fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.current.as_ref().map(|(key, value)| (&key[..], &value[..]))
    }
}

fn owned(entry: Option<(&Bytes, &Bytes)>) -> Option<(Bytes, Bytes)> {
    entry.map(|(key, value)| (key.clone(), value.clone()))
}
