//! An open engine that a checkpoint of another member can replace, on disk ([`Databases`]) or in memory.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;

use crate::{
    Checkpoint, Databases, DiskLatency, Engine, EngineError, IncomingCheckpoint, Keyspace, Kind, Options,
    checkpoint::{CHECKSUMS, CheckpointSource, OwnedDir},
    directory::create_dir,
    incoming_checkpoint::{CheckpointTarget, is_valid_name},
    memory::Memory,
};

/// An engine that can be replaced by a checkpoint. Clones share it.
#[derive(Clone, Debug)]
pub struct EngineDir(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    engine: ArcSwap<Engine>,
    location: Location,
}

#[derive(Debug)]
enum Location {
    Directory(Databases),
    Memory { keyspaces: Arc<[Keyspace]>, incoming: Mutex<(String, ReceivedFiles)> },
}

type ReceivedFiles = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// Numbers the checkpoints of in-memory engines. Random ids would make simulations nondeterministic.
static MEMORY_CHECKPOINTS: AtomicU64 = AtomicU64::new(0);

impl EngineDir {
    /// Opens or creates the directory `dir` with these keyspaces. Only one process can have it open.
    ///
    /// # Errors
    /// The errors of [`Engine::open`]; [`EngineError::Layout`] if `dir` itself holds a database.
    pub fn open(dir: &Path, keyspaces: &[Keyspace], options: &Options) -> Result<Self, EngineError> {
        Self::of(Databases::lock(dir, keyspaces, options)?)
    }

    /// Opens the current one of `databases` for writing, and deletes the others.
    ///
    /// # Errors
    /// The errors of [`Engine::open`].
    pub fn of(databases: Databases) -> Result<Self, EngineError> {
        let engine = ArcSwap::from_pointee(databases.open_current()?);
        databases.remove_obsolete()?;
        Ok(Self(Arc::new(Inner { engine, location: Location::Directory(databases) })))
    }

    /// Creates an engine in memory, for simulation and tests.
    pub fn in_memory(keyspaces: &[Keyspace]) -> Self {
        Self::new(Engine::in_memory(keyspaces), keyspaces)
    }

    /// Creates an engine in memory whose disk a simulation controls.
    pub fn simulated(keyspaces: &[Keyspace], latency: DiskLatency) -> Self {
        Self::new(Engine::simulated(keyspaces, latency), keyspaces)
    }

    fn new(engine: Engine, keyspaces: &[Keyspace]) -> Self {
        Self(Arc::new(Inner {
            engine: ArcSwap::from_pointee(engine),
            location: Location::Memory { keyspaces: keyspaces.into(), incoming: Mutex::default() },
        }))
    }

    /// The current engine.
    pub fn engine(&self) -> Engine {
        Engine::clone(&self.0.engine.load())
    }

    /// The directory; `None` for an engine in memory.
    pub fn databases(&self) -> Option<&Databases> {
        match &self.0.location {
            Location::Directory(databases) => Some(databases),
            Location::Memory { .. } => None,
        }
    }

    /// Creates a checkpoint of everything written so far. On disk, this flushes the write buffers.
    ///
    /// # Errors
    /// I/O errors.
    pub fn create_checkpoint(&self) -> Result<Checkpoint, EngineError> {
        match (&self.engine().0, &self.0.location) {
            (Kind::Rocks(rocks), Location::Directory(databases)) => {
                let id = format!("{:032x}", rand::rng().random::<u128>());
                let checkpoints = databases.checkpoints();
                create_dir(&checkpoints)?;
                let dir = OwnedDir(checkpoints.join(&id));
                rocks.checkpoint(&dir.0)?;
                Checkpoint::new(id, CheckpointSource::Directory(dir))
            }
            (Kind::Memory(memory), _) => {
                let id = format!("memory-{}", MEMORY_CHECKPOINTS.fetch_add(1, Ordering::Relaxed));
                Checkpoint::new(id, CheckpointSource::Memory(memory.dump()))
            }
            _ => unreachable!("the engine and its directory are of the same kind"),
        }
    }

    /// Prepares to receive the checkpoint with this id. Keeps what was received of it before, and deletes what was
    /// received of any other checkpoint.
    ///
    /// # Errors
    /// [`EngineError::Checkpoint`] if `id` is not a valid id; I/O errors.
    pub fn receive_checkpoint(&self, id: &str) -> Result<IncomingCheckpoint, EngineError> {
        match &self.0.location {
            Location::Directory(databases) => databases.receive_checkpoint(id),
            Location::Memory { .. } if !is_valid_name(id) => Err(EngineError::checkpoint("", "invalid id")),
            Location::Memory { keyspaces, incoming } => {
                let mut incoming = incoming.lock();
                if incoming.0 != id {
                    *incoming = (id.to_owned(), ReceivedFiles::default());
                }
                let target = CheckpointTarget::Memory(Arc::clone(&incoming.1));
                Ok(IncomingCheckpoint::new(target, Arc::clone(keyspaces), Options::default()))
            }
        }
    }

    /// Replaces the current engine by a received checkpoint, atomically even if the process crashes. Returns the new
    /// engine. Later writes to the old engine are lost. The old engine stays readable until its last clone is dropped,
    /// and its files are then deleted.
    ///
    /// # Errors
    /// [`EngineError::Checkpoint`] if [`IncomingCheckpoint::finish`] has not verified the checkpoint; nothing has
    /// changed then. After an I/O error the member must stop: its next start opens either the old or the new database.
    pub fn install_checkpoint(&self, checkpoint: &IncomingCheckpoint) -> Result<Engine, EngineError> {
        let engine = match (checkpoint.verified_target()?, &self.0.location) {
            (_, Location::Directory(databases)) => {
                databases.install_checkpoint(checkpoint)?;
                databases.open_current()?
            }
            (CheckpointTarget::Memory(files), Location::Memory { keyspaces, .. }) => {
                let files = std::mem::take(&mut *files.lock());
                let dump = files.into_iter().find(|(name, _)| name != CHECKSUMS).map(|(_, bytes)| Bytes::from(bytes));
                let memory = Memory::load(&dump.unwrap_or_default(), keyspaces)?;
                let latency = match &self.engine().0 {
                    Kind::Memory(before) => before.latency().cloned(),
                    Kind::Rocks(_) | Kind::Journal(_) => None,
                };
                Engine(Kind::Memory(match latency {
                    Some(latency) => memory.on_disk(latency),
                    None => memory,
                }))
            }
            _ => return Err(EngineError::checkpoint("", "the checkpoint was received by another engine")),
        };
        let before = self.0.engine.swap(Arc::new(engine.clone()));
        if let Kind::Rocks(rocks) = &before.0 {
            rocks.mark_replaced();
        }
        Ok(engine)
    }
}
