//! The directory of an engine that can be replaced by a checkpoint of another member.
//!
//! Owns: the current database in `db-N`, its checkpoints in `checkpoints`, and the checkpoint that is being
//!       received in `incoming`.
//!
//! - The database with the highest number is the current one. A received checkpoint gets the next number by a rename,
//!   after all of it is synced. So a crash leaves either the old database or the new one, and never a mixture.
//! - Opening the directory deletes old databases and old checkpoints. It keeps a partly received checkpoint.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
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
    Checkpoint, DiskLatency, Engine, EngineError, IncomingCheckpoint, Keyspace, Kind, Options,
    checkpoint::{CHECKSUMS, CheckpointSource, OwnedDir},
    directory::{create_dir, lock_dir, sync_dir},
    error::io_error,
    incoming_checkpoint::{CheckpointTarget, is_valid_name},
    memory::Memory,
    rocks::ROCKSDB_FILE,
};

const DATABASE: &str = "db-";
const CHECKPOINTS: &str = "checkpoints";
const INCOMING: &str = "incoming";

/// An engine that can be replaced by a checkpoint. Clones share it.
#[derive(Clone, Debug)]
pub struct EngineDir(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    engine: ArcSwap<Engine>,
    keyspaces: Arc<[Keyspace]>,
    options: Options,
    location: Location,
}

#[derive(Debug)]
enum Location {
    Directory {
        path: PathBuf,
        /// The number of the current database. Locked while a checkpoint is installed.
        number: Mutex<u64>,
        /// The directory's lock file.
        _lock: File,
    },
    Memory {
        incoming: Mutex<(String, ReceivedFiles)>,
    },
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
        if dir.join(ROCKSDB_FILE).exists() {
            return Err(EngineError::Layout(dir.to_owned()));
        }
        create_dir(dir)?;
        let lock = lock_dir(dir)?;
        let number = database_numbers(dir)?.into_iter().max().unwrap_or(1);
        let engine = Engine::open(&dir.join(database_name(number)), keyspaces, options)?;
        sync_dir(dir)?;
        for old in database_numbers(dir)?.into_iter().filter(|old| *old != number) {
            remove_dir(&dir.join(database_name(old)))?;
        }
        remove_dir(&dir.join(CHECKPOINTS))?;
        Ok(Self(Arc::new(Inner {
            engine: ArcSwap::from_pointee(engine),
            keyspaces: keyspaces.into(),
            options: options.clone(),
            location: Location::Directory { path: dir.to_owned(), number: Mutex::new(number), _lock: lock },
        })))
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
            keyspaces: keyspaces.into(),
            options: Options::default(),
            location: Location::Memory { incoming: Mutex::default() },
        }))
    }

    /// The current engine.
    pub fn engine(&self) -> Engine {
        Engine::clone(&self.0.engine.load())
    }

    /// Creates a checkpoint of everything written so far. On disk, this flushes the write buffers.
    ///
    /// # Errors
    /// I/O errors.
    pub fn create_checkpoint(&self) -> Result<Checkpoint, EngineError> {
        match (&self.engine().0, &self.0.location) {
            (Kind::Rocks(rocks), Location::Directory { path, .. }) => {
                let id = format!("{:032x}", rand::rng().random::<u128>());
                let checkpoints = path.join(CHECKPOINTS);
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
        if !is_valid_name(id) {
            return Err(EngineError::checkpoint("", "invalid id"));
        }
        let target = match &self.0.location {
            Location::Directory { path, .. } => {
                let incoming = path.join(INCOMING);
                create_dir(&incoming)?;
                for entry in fs::read_dir(&incoming).map_err(io_error(&incoming))? {
                    let other = entry.map_err(io_error(&incoming))?;
                    if other.file_name() != id {
                        remove_dir(&other.path())?;
                    }
                }
                create_dir(&incoming.join(id))?;
                CheckpointTarget::Directory(incoming.join(id))
            }
            Location::Memory { incoming } => {
                let mut incoming = incoming.lock();
                if incoming.0 != id {
                    *incoming = (id.to_owned(), ReceivedFiles::default());
                }
                CheckpointTarget::Memory(Arc::clone(&incoming.1))
            }
        };
        Ok(IncomingCheckpoint::new(target, Arc::clone(&self.0.keyspaces), self.0.options.clone()))
    }

    /// Replaces the current engine by a received checkpoint, atomically even if the process crashes. Returns the new
    /// engine. Later writes to the old engine are lost. The old engine stays readable until its last clone is dropped,
    /// and its files are then deleted.
    ///
    /// # Errors
    /// [`EngineError::Checkpoint`] if [`IncomingCheckpoint::finish`] has not verified the checkpoint; nothing has
    /// changed then. After an I/O error the member must stop: its next start opens either the old or the new database.
    pub fn install_checkpoint(&self, checkpoint: &IncomingCheckpoint) -> Result<Engine, EngineError> {
        if !checkpoint.is_verified() {
            return Err(EngineError::checkpoint("", "the checkpoint was not verified"));
        }
        let engine = match (&checkpoint.target, &self.0.location) {
            (CheckpointTarget::Directory(dir), Location::Directory { path, number, .. }) => {
                let mut number = number.lock();
                let next = path.join(database_name(*number + 1));
                remove_file(&dir.join(CHECKSUMS))?;
                fs::rename(dir, &next).map_err(io_error(dir))?;
                sync_dir(path)?;
                *number += 1;
                Engine::open(&next, &self.0.keyspaces, &self.0.options)?
            }
            (CheckpointTarget::Memory(files), Location::Memory { .. }) => {
                let files = std::mem::take(&mut *files.lock());
                let dump = files.into_iter().find(|(name, _)| name != CHECKSUMS).map(|(_, bytes)| Bytes::from(bytes));
                let memory = Memory::load(&dump.unwrap_or_default(), &self.0.keyspaces)?;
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

fn database_name(number: u64) -> String {
    format!("{DATABASE}{number}")
}

/// The numbers of the databases in a directory.
fn database_numbers(dir: &Path) -> Result<Vec<u64>, EngineError> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir).map_err(io_error(dir))? {
        let name = entry.map_err(io_error(dir))?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_prefix(DATABASE)?.parse::<u64>().ok()));
    }
    Ok(numbers)
}

fn remove_dir(dir: &Path) -> Result<(), EngineError> {
    ignore_missing(fs::remove_dir_all(dir)).map_err(io_error(dir))
}

fn remove_file(path: &Path) -> Result<(), EngineError> {
    ignore_missing(fs::remove_file(path)).map_err(io_error(path))
}

fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
