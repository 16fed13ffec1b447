//! Loads a snapshot into an empty database.
//!
//! - An etcd can restore and save a snapshot of a mesh again. Its clients can write keys under `/mesh/`, which are the
//!   mesh's configuration here. Such a file is rejected.

use std::collections::BTreeSet;

use bytes::Bytes;
use ca::CaLog;
use engine::{Batch, Durability, Engine};
use store::{Change, KeyWrite, LoadStats, Loader};

use crate::snapshot::{
    SnapshotError,
    format::{ALARM, Entry, KEY, LEASE, Meta, is_own_bucket, own_bucket, owned, read_alarm, read_entry, read_lease},
    read::{SnapshotFile, invalid_entry},
    users,
};

/// Progress of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreProgress {
    /// The checksum is being verified: bytes read so far.
    Verified(u64),
    /// Keys are being written: approximate bytes of the file so far.
    Loaded(u64),
}

/// Loads a snapshot into an empty database.
pub(crate) fn load_snapshot(
    source: &SnapshotFile,
    state: &Engine,
    bump_revision: Option<u64>,
    progress: impl FnMut(RestoreProgress),
) -> Result<LoadStats, SnapshotError> {
    check_buckets(source)?;
    let meta = source.meta()?;
    let has_mesh = load_own_buckets(source, state)?;
    let mut load = Loader::new(state)?;
    load.auth(&users::read(source)?);
    load_leases(source, &mut load)?;
    source.visit_values(ALARM, |key, _| {
        Ok(load.alarm(read_alarm(key).ok_or_else(|| invalid_entry(ALARM, "an entry is not an alarm"))?)?)
    })?;
    let mut unchecked = UnvalidatedKeys { saved_at: meta.saved_at.filter(|_| has_mesh), keys: BTreeSet::new() };
    let last = load_keys(source, &mut load, &mut unchecked, progress)?;
    if !unchecked.keys.is_empty() {
        return Err(SnapshotError::UnvalidatedKeys(unchecked.named()));
    }
    let Meta { finished, .. } = meta;
    let compacted = match bump_revision {
        None => meta.compacted(),
        Some(bump) => Some(last.max(meta.compacted().unwrap_or(1)).saturating_add_unsigned(bump)),
    };
    Ok(load.finish(compacted, finished)?)
}

/// Keys under `/mesh/` that an etcd has written since meshstore saved the snapshot.
struct UnvalidatedKeys {
    /// The revision at which meshstore saved a mesh; `None` for other files.
    saved_at: Option<i64>,
    keys: BTreeSet<Bytes>,
}

impl UnvalidatedKeys {
    fn record(&mut self, key_write: &KeyWrite) {
        let key = key_write.change.key();
        if self.saved_at.is_none_or(|saved_at| key_write.revision().get() <= saved_at) || !key.starts_with(b"/mesh/") {
            return;
        }
        match key_write.change {
            Change::Put(_) => self.keys.insert(key.clone()),
            // A deleted key is accepted, because the registrations of workloads expire in an etcd, too.
            Change::Delete { .. } => self.keys.remove(key),
        };
    }

    /// The first ten of these keys, for an error message.
    fn named(&self) -> String {
        const NAMED_MAX: usize = 10;
        let names = self.keys.iter().take(NAMED_MAX).map(|key| String::from_utf8_lossy(key).into_owned());
        let more = (self.keys.len() > NAMED_MAX).then(|| "…".to_owned());
        names.chain(more).collect::<Vec<_>>().join(", ")
    }
}

/// Rejects a file with buckets that only a newer version knows.
fn check_buckets(source: &SnapshotFile) -> Result<(), SnapshotError> {
    let known: Vec<String> = CaLog::KEYSPACES.iter().map(|&keyspace| own_bucket(keyspace)).collect();
    let newer = |name: &Vec<u8>| is_own_bucket(name) && !known.iter().any(|known| known.as_bytes() == name);
    match source.buckets()?.into_iter().find(newer) {
        Some(name) => Err(SnapshotError::Newer(String::from_utf8_lossy(&name).into_owned())),
        None => Ok(()),
    }
}

fn load_leases(source: &SnapshotFile, load: &mut Loader<'_>) -> Result<(), SnapshotError> {
    source.visit_values(LEASE, |key, value| {
        Ok(load.lease(&read_lease(key, value).ok_or_else(|| invalid_entry(LEASE, "an entry is not a lease"))?)?)
    })
}

/// Loads the keys with their history. Returns the last revision that wrote a key.
fn load_keys(
    source: &SnapshotFile,
    load: &mut Loader<'_>,
    unchecked: &mut UnvalidatedKeys,
    mut progress: impl FnMut(RestoreProgress),
) -> Result<i64, SnapshotError> {
    /// Bytes between two reports of progress.
    const REPORT_BYTES: u64 = 1 << 20;
    let mut last = 1;
    let mut read = 0;
    let mut reported = 0;
    source.visit_values(KEY, |key, value| {
        if let Entry::Write(key_write) = read_entry(key, value).map_err(|what| invalid_entry(KEY, what))? {
            last = key_write.revision().get();
            unchecked.record(&key_write);
            load.key_write(&key_write)?;
        }
        read += (key.len() + value.len()) as u64;
        if read - reported >= REPORT_BYTES {
            reported = read;
            progress(RestoreProgress::Loaded(read));
        }
        Ok(())
    })?;
    Ok(last)
}

/// Copies the keyspaces that etcd does not have. Returns whether there is anything in them, and thus a mesh.
fn load_own_buckets(source: &SnapshotFile, state: &Engine) -> Result<bool, SnapshotError> {
    const BATCH_BYTES_MAX: usize = 4 << 20;
    let mut has_mesh = false;
    for &keyspace in CaLog::KEYSPACES {
        let mut batch = Batch::new();
        source.visit_values(&own_bucket(keyspace), |key, value| {
            has_mesh = true;
            batch.put(keyspace, owned(key), owned(value));
            if batch.bytes() > BATCH_BYTES_MAX {
                state.write(std::mem::take(&mut batch), Durability::Buffered)?;
            }
            Ok(())
        })?;
        state.write(batch, Durability::Buffered)?;
    }
    Ok(has_mesh)
}
