//! Snapshots: a member's state in one file, in etcd's format.
//!
//! In:   a consistent state of a member, or a file from us or from etcd.
//! Out:  a file that `etcdutl snapshot restore` accepts.
//!
//! - Keys with their history, leases, users, roles and members are in etcd's buckets.
//! - The CA log is in buckets of its own, which etcd ignores: see [`format::own_bucket`]. The file contains no
//!   private keys.
//! - The file is consistent: it has no writes that happened after it was started.
//! - Memory use does not depend on the size of the store.

pub(crate) mod checksum;
pub(crate) mod format;
pub(crate) mod load;
pub(crate) mod read;
pub(crate) mod stream;
pub(crate) mod users;
pub(crate) mod write;

use std::{io, path::PathBuf};

use types::Release;

use crate::error::ServerError;

/// Why a snapshot could not be saved or restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A file or directory could not be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not a snapshot, or is corrupt.
    #[error(transparent)]
    File(#[from] bbolt::Error),
    /// The file has no checksum.
    #[error("the snapshot has no checksum: it is incomplete, or was copied from a data directory")]
    NoDigest,
    /// The checksum does not match.
    #[error("the snapshot is corrupt: its checksum does not match")]
    ChecksumMismatch,
    /// The file has an entry that etcd would not write.
    #[error("bucket {bucket}: {what}")]
    Entry {
        /// The bucket of the entry.
        bucket: String,
        /// What is wrong with the entry.
        what: &'static str,
    },
    /// A newer version of this binary has written the file.
    #[error("the snapshot was saved by a newer version, which added bucket {0}")]
    Newer(String),
    /// The file comes from a cluster at a later release, or at one before the first.
    #[error(
        "the snapshot was saved at release {0}, which release {current} cannot read: restore it with release {0}",
        current = Release::CURRENT
    )]
    UnsupportedRelease(Release),
    /// An etcd has written keys that only the mesh API may write.
    #[error(
        "the snapshot belongs to a mesh, and an etcd has written keys under /mesh/ since, which were not validated: {0}. \
         Delete them in that etcd by 'etcdctl del', save the snapshot again, and write the configuration by 'meshstore mesh \
         apply'"
    )]
    UnvalidatedKeys(String),
    /// The data directory is not empty.
    #[error("data directory {} is not empty", .0.display())]
    NotEmpty(PathBuf),
    /// A mount point cannot be replaced by renaming a directory.
    #[error("data directory {} is a mount point", .0.display())]
    MountPoint(PathBuf),
    /// Another process is restoring to the same data directory.
    #[error("another process is restoring to {}", .0.display())]
    Busy(PathBuf),
    /// The history in the file is not consistent.
    #[error(transparent)]
    Load(#[from] store::LoadError),
    /// The member's own state cannot be read.
    #[error(transparent)]
    Store(#[from] store::StoreError),
    /// The database failed.
    #[error(transparent)]
    Engine(#[from] engine::EngineError),
    /// The restored member did not start.
    #[error(transparent)]
    Member(#[from] Box<ServerError>),
    /// The process is shutting down.
    #[error("interrupted")]
    Interrupted,
}

/// For `map_err`: adds the path to an error.
pub(crate) fn io_error(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.into();
    |source| SnapshotError::Io { path, source }
}
