//! Errors of the storage engine.

use std::{
    io,
    path::{Path, PathBuf},
};

use rocksdb::ErrorKind;

use crate::Keyspace;

/// Part of RocksDB's error message for a full disk.
const NO_SPACE: &str = "No space left on device";
/// Part of its message for a missing file.
const NO_FILE: &str = "No such file or directory";

/// Why an engine operation failed. After a failed write or sync the member must stop, because the disk's content is
/// unknown.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// Data on the disk is corrupt, or a file is missing. Nothing was repaired or skipped. The message names the file.
    #[error("data is corrupt: {0}")]
    Corrupt(String),
    /// The disk is full.
    #[error("the disk is full: {0}")]
    Full(String),
    /// Another storage error.
    #[error("storage error: {0}")]
    Storage(String),
    /// An I/O error of a file or directory.
    #[error("{}: {source}", .path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another process has the directory open.
    #[error("directory {} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The directory itself holds a database, where [`EngineDir`](crate::EngineDir) expects subdirectories.
    #[error("directory {} holds a RocksDB database at its top level, which is not the layout that this release reads", .0.display())]
    Layout(PathBuf),
    /// The keyspace was not named when the engine was opened. This is a bug.
    #[error("keyspace {:?} was not opened", .0.name())]
    UnknownKeyspace(Keyspace),
    /// The database has a keyspace that this release does not know.
    #[error("unknown keyspace {0:?}: the data comes from a newer version")]
    NewerKeyspace(String),
    /// A received checkpoint is incomplete or corrupt.
    #[error("invalid checkpoint, file {file:?}: {what}")]
    Checkpoint {
        /// The file; empty for the whole checkpoint.
        file: String,
        /// What is wrong.
        what: String,
    },
}

impl EngineError {
    /// Whether data on the disk is corrupt. The member must then be rebuilt from the others.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt(_))
    }

    pub(crate) fn checkpoint(file: &str, what: impl Into<String>) -> Self {
        Self::Checkpoint { file: file.to_owned(), what: what.into() }
    }
}

/// Converts a RocksDB error.
pub(crate) fn rocksdb_error(error: rocksdb::Error) -> EngineError {
    let kind = error.kind();
    let text = error.into_string();
    match kind {
        _ if text.contains(NO_SPACE) => EngineError::Full(text),
        _ if text.contains(NO_FILE) => EngineError::Corrupt(text),
        ErrorKind::Corruption => EngineError::Corrupt(text),
        _ => EngineError::Storage(text),
    }
}

/// Creates a function for `map_err` that adds the path to an I/O error.
pub(crate) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> EngineError {
    let path = path.to_owned();
    |source| EngineError::Io { path, source }
}
