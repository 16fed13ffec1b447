//! Reads snapshots.

use std::{fs::File, path::Path};

use bbolt::{Content, Database};

use crate::snapshot::{
    SnapshotError,
    checksum::verify,
    format::{META, Meta},
    io_error,
};

/// An open snapshot.
pub(crate) struct SnapshotFile {
    database: Database<File>,
}

impl SnapshotFile {
    /// Opens a file. `verified`: verify the checksum first; `on_progress` then gets the number of bytes read so far.
    pub(crate) fn open(path: &Path, verified: bool, on_progress: impl FnMut(u64)) -> Result<Self, SnapshotError> {
        let file = File::open(path).map_err(io_error(path))?;
        if verified {
            verify(&file, on_progress)?;
        }
        Ok(Self { database: Database::open(file)? })
    }

    /// Length of the file's pages.
    pub(crate) fn bytes(&self) -> u64 {
        self.database.bytes()
    }

    /// The names of the snapshot's buckets.
    pub(crate) fn buckets(&self) -> Result<Vec<Vec<u8>>, SnapshotError> {
        let mut names = Vec::new();
        let mut entries = self.database.root().entries()?;
        while let Some(entry) = entries.next()? {
            names.push(entry.key.to_vec());
        }
        Ok(names)
    }

    /// Calls `visit` for the entries of a bucket in order. Does nothing if the bucket does not exist. A nested bucket
    /// has no value.
    pub(crate) fn visit(
        &self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let Some(bucket) = self.database.bucket(bucket)? else { return Ok(()) };
        let mut entries = bucket.entries()?;
        while let Some(entry) = entries.next()? {
            let value = match entry.content {
                Content::Value(value) => Some(value),
                Content::Bucket(_) => None,
            };
            visit(entry.key, value)?;
        }
        Ok(())
    }

    /// Calls `visit` for the entries of a bucket without nested buckets.
    pub(crate) fn visit_values(
        &self,
        bucket: &str,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        self.visit(bucket.as_bytes(), |key, value| {
            visit(key, value.ok_or_else(|| invalid_entry(bucket, "it contains another bucket"))?)
        })
    }

    pub(crate) fn meta(&self) -> Result<Meta, SnapshotError> {
        let mut meta = Meta::default();
        self.visit_values(META, |key, value| meta.read(key, value).map_err(|what| invalid_entry(META, what)))?;
        Ok(meta)
    }
}

/// An entry that etcd does not write.
pub(crate) fn invalid_entry(bucket: &str, what: &'static str) -> SnapshotError {
    SnapshotError::Entry { bucket: bucket.to_owned(), what }
}
