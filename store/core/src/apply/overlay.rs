//! The effects of the current batch that are not published yet.
//!
//! Owns: the batch's versions, leases and attachments, which later commands of the same batch must see.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet, HashMap},
};

use bytes::Bytes;
use types::{LeaseId, Revision};

use crate::{
    Lease,
    key_index::{KeyIndex, LatestVersion},
    layout::{self, HistoryPosition},
    row_cache::RowCache,
};

/// Capacity that is kept between batches.
const CAPACITY_KEPT: usize = 1024;

/// A version that the batch wrote.
#[derive(Debug)]
pub(super) struct Version {
    /// The prefix of the key's rows: see [`key_prefix`](layout::key_prefix).
    pub(super) prefix: Bytes,
    pub(super) revision: Revision,
    /// The row in the keyspace `keys`.
    pub(super) row: (Bytes, Bytes),
    /// The key's latest version after this write; `None` if the key was deleted.
    pub(super) newest: Option<LatestVersion>,
    pub(super) superseded: Option<HistoryPosition>,
}

/// Changes on top of the engine and the published leases.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// The versions that the batch wrote, in write order.
    written: Vec<Version>,
    /// The index in `written` of each key's last version, by the prefix of its rows.
    last: HashMap<Bytes, usize>,
    /// The rows in key order. Built when they are first scanned.
    rows: OnceCell<BTreeMap<Bytes, Bytes>>,
    leases: BTreeMap<LeaseId, Option<Lease>>,
    attached: BTreeMap<LeaseId, BTreeMap<Bytes, bool>>,
}

impl Overlay {
    /// The written versions as rows of the keyspace `keys`.
    pub(super) fn rows(&self) -> &BTreeMap<Bytes, Bytes> {
        let rows = || self.written.iter().map(|version| version.row.clone()).collect();
        self.rows.get_or_init(rows)
    }

    pub(super) fn write(&mut self, version: Version) {
        if let Some(rows) = self.rows.get_mut() {
            rows.extend([version.row.clone()]);
        }
        self.last.insert(version.prefix.clone(), self.written.len());
        self.written.push(version);
    }

    /// The row of a version, if the batch wrote it.
    pub(super) fn row(&self, prefix: &[u8], revision: Revision) -> Option<&Bytes> {
        let last = self.last_of(prefix)?;
        if last.revision == revision {
            return Some(&last.row.1);
        }
        let mut key = Vec::with_capacity(prefix.len() + layout::REVISION_BYTES);
        layout::version_key_at(&mut key, prefix, revision);
        self.rows().get(&key[..])
    }

    /// The latest version of a key. `before` finds the one before the batch.
    pub(super) fn newest(
        &self,
        prefix: &[u8],
        before: impl FnOnce() -> Option<LatestVersion>,
    ) -> Option<LatestVersion> {
        self.last_of(prefix).map_or_else(before, |last| last.newest)
    }

    fn last_of(&self, prefix: &[u8]) -> Option<&Version> {
        self.last.get(prefix).map(|last| &self.written[*last])
    }

    /// Applies the changes to the published key index.
    pub(super) fn update_key_index(&self, index: &mut KeyIndex) {
        for Version { prefix, newest, .. } in &self.written {
            match newest {
                Some(newest) => index.insert(prefix, *newest),
                None => index.remove(prefix),
            }
        }
    }

    /// Caches new versions of cached keys. Returns the positions of the superseded versions, to remove them from the
    /// cache after publishing.
    pub(super) fn update_row_cache(&self, cache: &RowCache) -> Vec<HistoryPosition> {
        let mut stale = Vec::new();
        for Version { revision, row, newest, superseded, .. } in &self.written {
            let Some(superseded) = superseded.filter(|position| cache.has(*position)) else { continue };
            stale.push(superseded);
            if let Some(newest) = newest.filter(|newest| newest.mod_revision == *revision) {
                cache.insert(newest.position(), Bytes::copy_from_slice(&row.1));
            }
        }
        stale
    }

    /// Looks up a lease as the batch has left it. `before` finds the lease as it was before the batch.
    pub(super) fn lease(&self, id: LeaseId, before: impl FnOnce() -> Option<Lease>) -> Option<Lease> {
        self.leases.get(&id).cloned().unwrap_or_else(before)
    }

    /// Sets a granted or changed lease.
    pub(super) fn set_lease(&mut self, lease: Lease) {
        self.leases.insert(lease.id, Some(lease));
    }

    pub(super) fn revoke(&mut self, id: LeaseId) {
        self.leases.insert(id, None);
    }

    pub(super) fn attach(&mut self, id: LeaseId, key: Bytes) {
        self.attached.entry(id).or_default().insert(key, true);
    }

    pub(super) fn detach(&mut self, id: LeaseId, key: Bytes) {
        self.attached.entry(id).or_default().insert(key, false);
    }

    /// The number of keys that the batch detached from a lease.
    pub(super) fn detached(&self, id: LeaseId) -> usize {
        self.attachments(id).filter(|(_, attached)| !**attached).count()
    }

    /// The keys of a lease. `before` are its keys before the batch.
    pub(super) fn keys_of(&self, id: LeaseId, before: Vec<Bytes>) -> BTreeSet<Bytes> {
        let mut keys: BTreeSet<Bytes> = before.into_iter().collect();
        for (key, attached) in self.attached.get(&id).into_iter().flatten() {
            if *attached {
                keys.insert(key.clone());
            } else {
                keys.remove(key);
            }
        }
        keys
    }

    /// The keys that the batch attached to a lease (`true`) or detached from it (`false`).
    pub(super) fn attachments(&self, id: LeaseId) -> impl Iterator<Item = (&Bytes, &bool)> {
        self.attached.get(&id).into_iter().flatten()
    }

    /// Whether the batch detached a key from a lease.
    pub(super) fn has_detached(&self, id: LeaseId, key: &[u8]) -> bool {
        self.attached.get(&id).and_then(|keys| keys.get(key)) == Some(&false)
    }

    /// Applies the changes to the published leases.
    pub(super) fn publish_leases(&self, leases: &mut BTreeMap<LeaseId, Lease>) {
        for (&id, lease) in &self.leases {
            match lease {
                Some(lease) => leases.insert(id, lease.clone()),
                None => leases.remove(&id),
            };
        }
    }

    pub(super) fn clear(&mut self) {
        self.written.clear();
        self.written.shrink_to(CAPACITY_KEPT);
        self.last.clear();
        self.last.shrink_to(CAPACITY_KEPT);
        self.rows.take();
        self.leases.clear();
        self.attached.clear();
    }
}
