//! Storage engines: ordered keyspaces of bytes, written in atomic batches.
//!
//! Owns: the files of a data directory, or the same data in memory. The only crate that uses `rocksdb`.
//! In:   atomic batches; checkpoints of other members.
//! Out:  values, cursors and snapshots; checkpoints.
//!
//! - A [`Durability::Synced`] batch survives power loss once `write` returns. A [`Durability::Buffered`] batch may be
//!   lost in any crash, also of the process alone, until the next synced write or [`Engine::sync`].
//! - Batches survive in write order: a later batch is never there without the earlier ones.
//! - Corrupt data is an error that names the file, at opening or at reading. Only a torn last write, which was
//!   never acknowledged, is truncated.
//! - A [`Checkpoint`] is the content at one point in time. A received checkpoint replaces the engine of its
//!   [`EngineDir`] atomically. Readers of the old engine can continue.
//! - There are three engines: RocksDB, a journal for logs, and an in-memory engine. A property test checks that they
//!   behave alike. A simulated in-memory engine also has disk latency and loses unsynced data in a crash.

mod batch;
mod cursor;
mod databases;
mod directory;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing {
    //! Entry points for the fuzz targets in `tests/fuzz/` and for tests.
    pub use crate::journal::fuzzing::journal;
}
mod checkpoint;
mod engine_dir;
mod execution_mode;
mod free_space;
mod incoming_checkpoint;
mod journal;
mod memory;
mod rocks;
mod snapshot;

use std::path::Path;

use bytes::Bytes;

pub use batch::Batch;
pub use checkpoint::{Checkpoint, CheckpointFile};
pub use cursor::Cursor;
pub use databases::Databases;
pub use engine_dir::EngineDir;
pub use error::EngineError;
pub use execution_mode::ExecutionMode;
pub use free_space::free_bytes;
pub use incoming_checkpoint::IncomingCheckpoint;
pub use memory::DiskLatency;
pub use snapshot::{OwnedSnapshot, Read, Row, Snapshot};

use crate::{cursor::CursorKind, journal::Journal, memory::Memory, rocks::Rocks};

/// A named, ordered keyspace of an engine; in RocksDB, a column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Keyspace(&'static str);

impl Keyspace {
    /// Creates a keyspace. Equal names are equal keyspaces.
    pub const fn new(name: &'static str) -> Self {
        Self(name)
    }

    /// The name, as on disk.
    pub const fn name(self) -> &'static str {
        self.0
    }
}

/// What a batch survives once `write` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The batch may be lost in any crash.
    Buffered,
    /// The batch survives a power loss. RocksDB has to flush for that.
    Synced,
}

/// Memory and disk settings of an engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Size of the block cache, in bytes. Default 64 MiB.
    pub cache_bytes: usize,
    /// Size of each keyspace's memtable, in bytes. All keyspaces are flushed when one is full. Default 16 MiB.
    pub write_buffer_bytes: usize,
    /// Whether files have a bloom filter for point lookups. Default true.
    pub bloom_filter: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { cache_bytes: 64 << 20, write_buffer_bytes: 16 << 20, bloom_filter: true }
    }
}

/// An ordered key-value store. Clones share it. Dropping the last clone closes it, which waits for background work.
#[derive(Clone, Debug)]
pub struct Engine(Kind);

#[derive(Clone, Debug)]
enum Kind {
    Rocks(Rocks),
    Journal(Journal),
    Memory(Memory),
}

impl Engine {
    /// Opens or creates a RocksDB engine in the directory `dir` with these keyspaces. Only one process can have it
    /// open.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`]; [`EngineError::Storage`] if the directory cannot be used or is in use.
    pub fn open(dir: &Path, keyspaces: &[Keyspace], options: &Options) -> Result<Self, EngineError> {
        Rocks::open(dir, keyspaces, options).map(|rocks| Self(Kind::Rocks(rocks)))
    }

    /// Opens or creates a journal in the directory `dir`: an engine for rows that are written once, rarely read, and
    /// soon deleted from the oldest on. Every write is synced. Only one process can have it open.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`]; [`EngineError::Layout`] if the directory holds a RocksDB database;
    /// [`EngineError::InUse`] if another process has it open; I/O errors.
    pub fn journal(dir: &Path, keyspaces: &[Keyspace]) -> Result<Self, EngineError> {
        Journal::open(dir, keyspaces).map(|journal| Self(Kind::Journal(journal)))
    }

    /// Creates an engine in memory, for simulation and tests.
    pub fn in_memory(keyspaces: &[Keyspace]) -> Self {
        Self(Kind::Memory(Memory::new(keyspaces)))
    }

    /// Creates an engine in memory that a simulation can crash ([`Engine::crash`]) and slow down (`latency`).
    pub fn simulated(keyspaces: &[Keyspace], latency: DiskLatency) -> Self {
        Self(Kind::Memory(Memory::simulated(keyspaces, latency)))
    }

    /// Simulates a power loss: keeps all synced batches and the first `kept` unsynced ones. Does nothing if the engine
    /// is not simulated.
    pub fn crash(&self, kept: usize) {
        if let Kind::Memory(memory) = &self.0 {
            memory.crash(kept);
        }
    }

    /// How many batches a power loss could lose. 0 if the engine is not simulated.
    pub fn unsynced_batches(&self) -> usize {
        match &self.0 {
            Kind::Rocks(_) | Kind::Journal(_) => 0,
            Kind::Memory(memory) => memory.unsynced_batches(),
        }
    }

    /// How blocking work on this engine must run.
    pub fn execution_mode(&self) -> ExecutionMode {
        match &self.0 {
            Kind::Memory(memory) if memory.latency().is_some() => ExecutionMode::SingleThread,
            Kind::Memory(_) | Kind::Journal(_) | Kind::Rocks(_) => ExecutionMode::Threads,
        }
    }

    /// Waits until the next write may begin. Returns immediately unless the engine is simulated: a real disk blocks in
    /// `write` instead.
    pub async fn ready(&self) {
        if let Kind::Memory(memory) = &self.0
            && let Some(latency) = memory.latency()
        {
            latency.wait().await;
        }
    }

    /// Reads the value of `key`.
    pub fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.get(keyspace, key),
            Kind::Journal(journal) => journal.get(keyspace, key),
            Kind::Memory(memory) => memory.get(keyspace, key),
        }
    }

    /// Creates a cursor over the current rows of a keyspace. It has no position until the first seek.
    ///
    /// # Errors
    /// [`EngineError::UnknownKeyspace`]. [`Cursor::status`] reports I/O errors.
    pub fn cursor(&self, keyspace: Keyspace) -> Result<Cursor<'_>, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.cursor(keyspace).map(CursorKind::Rocks).map(Cursor),
            Kind::Journal(journal) => journal.cursor(keyspace).map(CursorKind::Journal).map(Cursor),
            Kind::Memory(memory) => memory.cursor(keyspace).map(CursorKind::Memory).map(Cursor),
        }
    }

    /// Like [`Engine::cursor`], for a caller that needs no key from `end` on. The cursor may stop there. It then does
    /// not step over the deleted rows behind it, of which RocksDB may have many.
    ///
    /// # Errors
    /// The errors of [`Engine::cursor`].
    pub fn cursor_below(&self, keyspace: Keyspace, end: &[u8]) -> Result<Cursor<'_>, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.cursor_below(keyspace, end).map(CursorKind::Rocks).map(Cursor),
            Kind::Journal(_) | Kind::Memory(_) => self.cursor(keyspace),
        }
    }

    /// Like [`Engine::cursor`], for rows that are read only once. It adds no blocks to the block cache.
    ///
    /// # Errors
    /// The errors of [`Engine::cursor`].
    pub fn uncached_cursor(&self, keyspace: Keyspace) -> Result<Cursor<'_>, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.uncached_cursor(keyspace).map(CursorKind::Rocks).map(Cursor),
            Kind::Journal(_) | Kind::Memory(_) => self.cursor(keyspace),
        }
    }

    /// Creates a snapshot of all keyspaces.
    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot(match &self.0 {
            Kind::Rocks(rocks) => snapshot::Kind::Rocks(rocks.snapshot()),
            Kind::Journal(journal) => snapshot::Kind::Journal(journal.snapshot()),
            Kind::Memory(memory) => snapshot::Kind::Memory(memory.snapshot()),
        })
    }

    /// Like [`Engine::snapshot`], for another task. The snapshot keeps the engine open.
    pub fn owned_snapshot(&self) -> OwnedSnapshot {
        OwnedSnapshot::new(self.clone(), Self::snapshot)
    }

    /// Writes a batch atomically.
    pub fn write(&self, batch: Batch, durability: Durability) -> Result<(), EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.write(&batch, durability),
            Kind::Journal(journal) => journal.write(batch),
            Kind::Memory(memory) => memory.write(batch, durability),
        }
    }

    /// Syncs all earlier writes, so that they survive power loss. RocksDB flushes its memtables for that.
    pub fn sync(&self) -> Result<(), EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.sync(),
            Kind::Journal(_) => Ok(()),
            Kind::Memory(memory) => {
                memory.sync();
                Ok(())
            }
        }
    }

    /// Size on disk; for an in-memory engine, in memory.
    pub fn disk_bytes(&self) -> Result<u64, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.disk_bytes(),
            Kind::Journal(journal) => Ok(journal.disk_bytes()),
            Kind::Memory(memory) => Ok(memory.bytes()),
        }
    }

    /// Size of these keyspaces: files, including overwritten and deleted rows that are not compacted yet, and write
    /// buffers. Takes a lock of the engine, so do not call it for every request.
    pub fn live_bytes(&self, keyspaces: &[Keyspace]) -> Result<u64, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.live_bytes(keyspaces),
            Kind::Journal(journal) => Ok(journal.bytes_of(keyspaces)),
            Kind::Memory(memory) => Ok(memory.bytes_of(keyspaces)),
        }
    }

    /// Compacts these keyspaces, which frees the space of overwritten and deleted rows. Blocks until it is done; reads
    /// and writes continue.
    pub fn compact_range(&self, keyspaces: &[Keyspace]) -> Result<(), EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.compact_range(keyspaces),
            Kind::Journal(_) | Kind::Memory(_) => Ok(()),
        }
    }

    /// The approximate number of keys in a keyspace.
    pub fn key_count(&self, keyspace: Keyspace) -> Result<u64, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.key_count(keyspace),
            Kind::Journal(journal) => journal.key_count(keyspace),
            Kind::Memory(memory) => memory.key_count(keyspace),
        }
    }

    /// Flushes the memtables and stops compactions, so that closing the engine does not wait for them. Nothing may be
    /// written afterwards.
    pub fn stop_background_work(&self) {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.stop_background_work(),
            Kind::Journal(_) | Kind::Memory(_) => {}
        }
    }
}

#[cfg(test)]
mod tests;
