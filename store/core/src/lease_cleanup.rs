//! Tracks revoked leases whose keys are not all deleted yet.
//!
//! Owns: the list of these leases, and the rule which versions they hide.
//!
//! - A lease with many keys is revoked at one revision. From then on readers do not see its keys. Later commands delete
//!   the rows in batches, which is invisible to readers.
//! - History from that revision on is incomplete until all keys are deleted. Unsynced watchers, hashes, physical
//!   compactions and exports wait for that.

use std::sync::Arc;

use bytes::Bytes;
use types::{LeaseId, Revision};

/// A revoked lease, and the progress of deleting its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaseCleanup {
    /// The revision at which the keys are deleted.
    pub(crate) revision: Revision,
    pub(crate) lease: LeaseId,
    /// The sub-revision of the next tombstone.
    pub(crate) sub_revision: u32,
    /// All keys below this one are deleted.
    pub(crate) from: Bytes,
}

/// The pending cleanups, sorted by revision. `None` if there are none. Clones share the list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseCleanups(Option<Arc<Vec<LeaseCleanup>>>);

impl LeaseCleanups {
    pub(crate) fn new(lease_cleanups: Vec<LeaseCleanup>) -> Self {
        Self((!lease_cleanups.is_empty()).then(|| Arc::new(lease_cleanups)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn first(&self) -> Option<&LeaseCleanup> {
        self.0.as_ref()?.first()
    }

    /// The first revision with missing tombstones.
    pub(crate) fn first_revision(&self) -> Option<Revision> {
        self.first().map(|cleanup| cleanup.revision)
    }

    /// The pending cleanup of a lease.
    pub(crate) fn of(&self, lease: LeaseId) -> Option<&LeaseCleanup> {
        self.0.as_ref()?.iter().find(|cleanup| cleanup.lease == lease)
    }

    /// Whether a version is invisible at a revision because its lease was revoked.
    pub(crate) fn hides(&self, lease: Option<LeaseId>, mod_revision: Revision, at: Revision) -> bool {
        let (Some(lease_cleanups), Some(lease)) = (&self.0, lease) else { return false };
        lease_cleanups
            .iter()
            .any(|cleanup| cleanup.lease == lease && mod_revision < cleanup.revision && cleanup.revision <= at)
    }

    pub(crate) fn add(&mut self, cleanup: LeaseCleanup) {
        Arc::make_mut(self.0.get_or_insert_default()).push(cleanup);
    }

    /// Updates the progress of a cleanup. `None` removes it.
    pub(crate) fn advance(&mut self, revision: Revision, to: Option<LeaseCleanup>) {
        let others = self
            .0
            .iter()
            .flat_map(|lease_cleanups| lease_cleanups.iter())
            .filter(|cleanup| cleanup.revision != revision);
        let mut lease_cleanups: Vec<LeaseCleanup> = others.cloned().chain(to).collect();
        lease_cleanups.sort_by_key(|cleanup| cleanup.revision);
        *self = Self::new(lease_cleanups);
    }
}
