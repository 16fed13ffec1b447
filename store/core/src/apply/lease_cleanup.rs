//! Revokes leases with many keys, and deletes the keys in batches.
//!
//! Owns: the command that revokes such a lease, and the commands that delete its keys afterwards.
//!
//! - All tombstones are written at the revision that revoked the lease. The final rows are the same as if one command
//!   had written them.
//! - A lease id can only be granted again after all keys of the old lease are deleted.

use std::ops::ControlFlow;

use bytes::Bytes;
use engine::Batch;
use types::{KeyRange, LeaseId, Revision};

use super::{Store, write::CurrentVersion};
use crate::{
    LeaseCleanupResponse, StoreError,
    layout::{self, EncodedWrite, HistoryPosition, Row},
    lease_cleanup::LeaseCleanup,
    watch::WatchUpdate,
};

/// Keys that one command deletes. All members must use the same number, so it is no setting and must never change.
#[cfg(not(test))]
pub(crate) const KEYS_PER_CLEANUP: usize = 512;
/// Small enough for tests with few keys.
#[cfg(test)]
pub(crate) const KEYS_PER_CLEANUP: usize = 2;

impl Store {
    /// Revokes a lease at its own revision. [`Store::clean_up_leases`] deletes its keys later.
    pub(super) fn schedule_cleanup(&mut self, batch: &mut Batch, lease: LeaseId) {
        let revision = self.revision.next();
        let cleanup = LeaseCleanup { revision, lease, sub_revision: 0, from: Bytes::new() };
        batch.put(layout::LEASE_CLEANUPS, layout::lease_cleanup_key(&cleanup), layout::lease_cleanup_value(&cleanup));
        self.lease_cleanups.add(cleanup);
        self.is_published = false;
        self.revision = revision;
        self.events.push(WatchUpdate::LeaseRevoked { revision, lease });
    }

    /// Deletes the next keys of the lease that was revoked first, if there is one.
    pub(super) fn clean_up_leases(&mut self, batch: &mut Batch) -> Result<LeaseCleanupResponse, StoreError> {
        if let Some(cleanup) = self.lease_cleanups.first().cloned() {
            self.clean_up_some(batch, cleanup)?;
        }
        Ok(LeaseCleanupResponse { revision: self.revision, is_done: self.lease_cleanups.is_empty() })
    }

    /// Deletes all remaining keys of a revoked lease, if there are any.
    pub(super) fn clean_up_lease(&mut self, batch: &mut Batch, lease: LeaseId) -> Result<(), StoreError> {
        while let Some(cleanup) = self.lease_cleanups.of(lease).cloned() {
            self.clean_up_some(batch, cleanup)?;
        }
        Ok(())
    }

    fn clean_up_some(&mut self, batch: &mut Batch, mut cleanup: LeaseCleanup) -> Result<(), StoreError> {
        let LeaseCleanup { revision, lease, .. } = cleanup;
        // Reads one more key, to know whether any are left.
        let mut keys = self.first_keys_of(lease, &cleanup.from, KEYS_PER_CLEANUP + 1)?;
        let rest = keys.split_off(keys.len().min(KEYS_PER_CLEANUP));
        let before = revision.previous().unwrap_or(Revision::FIRST);
        for (key, previous_version) in self.versions_at(before, keys)? {
            let position = HistoryPosition { revision, sub_revision: cleanup.sub_revision };
            let version_key = EncodedWrite::version_key(&key, revision, 0);
            // The key may have been written again since the lease was revoked.
            let newest = self.newest(layout::prefix_of(&version_key));
            let newest = newest.filter(|newest| newest.mod_revision > revision);
            self.write(
                batch,
                (&key, version_key, position),
                (Row::Tombstone, newest),
                Some(previous_version.position()),
            );
            batch.delete(layout::ATTACHED, layout::attached_key(lease, &key));
            self.overlay.detach(lease, key);
            cleanup.sub_revision += 1;
        }
        let left = rest.into_iter().next().map(|from| LeaseCleanup { from, ..cleanup.clone() });
        match &left {
            Some(left) => {
                batch.put(layout::LEASE_CLEANUPS, layout::lease_cleanup_key(left), layout::lease_cleanup_value(left));
            }
            None => batch.delete(layout::LEASE_CLEANUPS, layout::lease_cleanup_key(&cleanup)),
        }
        self.lease_cleanups.advance(revision, left);
        self.is_published = false;
        Ok(())
    }

    fn versions_at(&self, at: Revision, keys: Vec<Bytes>) -> Result<Vec<(Bytes, CurrentVersion)>, StoreError> {
        let mut reader = self.reader(at)?;
        let mut versions = Vec::with_capacity(keys.len());
        for key in keys {
            let mut version = None;
            reader.scan(&KeyRange::One(key.clone()), at, |found| {
                version = Some(CurrentVersion::of(&found, false));
                Ok(ControlFlow::Break(()))
            })?;
            let version =
                version.ok_or_else(|| layout::corrupt(layout::ATTACHED, "a key of a lease does not exist"))?;
            versions.push((key, version));
        }
        Ok(versions)
    }
}
