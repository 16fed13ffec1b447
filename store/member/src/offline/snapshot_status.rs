//! The status of a snapshot: the same numbers as `etcdutl snapshot status`.

use std::{
    collections::{HashSet, hash_map::RandomState},
    hash::BuildHasher,
    path::Path,
};

use crate::snapshot::{
    SnapshotError,
    checksum::has_checksum,
    format::{Entry, KEY, read_entry, read_revision_key},
    io_error,
    read::{SnapshotFile, invalid_entry},
};

/// The status of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    /// The last revision that wrote a key.
    pub revision: i64,
    /// The number of keys at that revision.
    pub total_keys: usize,
    /// Length of the file's pages.
    pub total_bytes: u64,
    /// The oldest release of etcd that can read the file; empty before 3.6.
    pub version: String,
}

/// Reads a whole snapshot, from us or from etcd. Verifies the checksum if it has one.
///
/// # Errors
/// What is wrong with the file.
pub fn snapshot_status(path: &Path) -> Result<SnapshotStatus, SnapshotError> {
    let bytes = path.metadata().map_err(io_error(path))?.len();
    let source = SnapshotFile::open(path, has_checksum(bytes), |_| {})?;
    let mut status = SnapshotStatus {
        total_bytes: source.bytes(),
        version: source.meta()?.storage_version,
        ..SnapshotStatus::default()
    };
    let mut live_keys = LiveKeys::default();
    for bucket in source.buckets()? {
        status.hash = crc32c::crc32c_append(status.hash, &bucket);
        source.visit(&bucket, |key, value| {
            let value = value.unwrap_or_default();
            status.hash = crc32c::crc32c_append(crc32c::crc32c_append(status.hash, key), value);
            if bucket == KEY.as_bytes() {
                status.revision = live_keys.record(key, value).map_err(|what| invalid_entry(KEY, what))?;
            }
            Ok(())
        })?;
    }
    status.total_keys = live_keys.keys.len();
    Ok(status)
}

/// The keys that exist.
#[derive(Default)]
struct LiveKeys {
    hashers: [RandomState; 2],
    /// Two hashes of each key, to save memory. A collision of both is practically impossible.
    keys: HashSet<[u64; 2]>,
}

impl LiveKeys {
    /// Records one entry of the bucket `key`, and returns the revision of its write.
    fn record(&mut self, key: &[u8], value: &[u8]) -> Result<i64, &'static str> {
        let (revision, _, deleted) = read_revision_key(key).ok_or("a key is not a revision")?;
        if let Entry::Write(key_write) = read_entry(key, value)? {
            let key_hash = self.hashers.each_ref().map(|hasher| hasher.hash_one(key_write.change.key()));
            if deleted {
                self.keys.remove(&key_hash)
            } else {
                self.keys.insert(key_hash)
            };
        }
        Ok(revision)
    }
}
