//! Applies lease commands.
//!
//! Owns: which leases exist, and the deletion of a lease's keys with the lease.
//!
//! - A revocation deletes the lease's keys in key order at one revision. A lease without keys does not increment the
//!   revision. If there are many keys, later commands delete the rows: see [`super::lease_cleanup`].
//! - No command reads or deletes many more than [`KEYS_PER_CLEANUP`] keys of leases.
//! - Deadlines are not stored here: the leader's [`Lessor`](crate::Lessor) has them. Checkpoints store remaining TTLs
//!   for the next leader.

use std::sync::Arc;

use bytes::Bytes;
use engine::Batch;
use types::{KeyRange, LeaseId};

use super::{Store, lease_cleanup::KEYS_PER_CLEANUP, write::RevisionWriter};
use crate::{
    Failure, Lease, LeaseCheckpoint, LeaseCheckpointResponse, LeaseGrant, LeaseGrantResponse, LeaseRevoke,
    LeaseRevokeResponse, Rejection, StoreError, layout, limits::LEASE_TTL_MAX,
};

impl Store {
    /// A lease, including changes of the current batch.
    pub(super) fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.overlay.lease(id, || self.shared.lease(id))
    }

    /// Whether a lease exists, including changes of the current batch.
    pub(super) fn has_lease(&self, id: LeaseId) -> bool {
        self.lease(id).is_some()
    }

    pub(super) fn lease_grant(
        &mut self,
        batch: &mut Batch,
        grant: LeaseGrant,
        owner: Option<&Arc<str>>,
    ) -> Result<LeaseGrantResponse, Failure> {
        let LeaseGrant { id, ttl } = grant;
        if ttl > LEASE_TTL_MAX {
            return Err(Rejection::LeaseTtlTooLarge.into());
        }
        if self.has_lease(id) {
            return Err(Rejection::LeaseExists(id).into());
        }
        if let Some(owner) = owner {
            self.count_lease(owner)?;
        }
        self.clean_up_lease(batch, id)?;
        self.set_lease(batch, Lease { id, ttl, remaining: None, owner: owner.cloned() });
        Ok(LeaseGrantResponse { revision: self.revision, id, ttl })
    }

    pub(super) fn lease_checkpoint(
        &mut self,
        batch: &mut Batch,
        checkpoint: LeaseCheckpoint,
    ) -> LeaseCheckpointResponse {
        let mut persisted = checkpoint.remaining;
        persisted.retain(|&(id, remaining)| {
            let Some(lease) = self.lease(id) else { return false };
            let remaining = remaining.filter(|remaining| *remaining < lease.ttl);
            self.set_lease(batch, Lease { remaining, ..lease });
            true
        });
        LeaseCheckpointResponse { revision: self.revision, remaining: persisted }
    }

    fn set_lease(&mut self, batch: &mut Batch, lease: Lease) {
        batch.put(layout::LEASES, layout::lease_key(lease.id), layout::lease_value(&lease));
        self.overlay.set_lease(lease);
    }

    pub(super) fn lease_revoke(
        &mut self,
        batch: &mut Batch,
        revoke: &LeaseRevoke,
    ) -> Result<LeaseRevokeResponse, Failure> {
        let mut revoked = Vec::new();
        let mut left = Vec::new();
        let mut budget = KEYS_PER_CLEANUP;
        for &id in &revoke.ids {
            let Some(lease) = self.lease(id) else { continue };
            let keys = self.first_keys_of(id, &[], budget + 1)?;
            if keys.len() <= budget {
                budget -= keys.len();
                self.delete_all(batch, keys)?;
            } else if revoked.is_empty() {
                budget = 0;
                self.recount_prefixes_of(id)?;
                self.schedule_cleanup(batch, id);
            } else {
                left.push(id);
                continue;
            }
            batch.delete(layout::LEASES, layout::lease_key(id));
            self.overlay.revoke(id);
            if let Some(count) = lease.owner.and_then(|owner| self.ledger.leases.get_mut(&owner)) {
                *count -= 1;
            }
            revoked.push(id);
        }
        match revoke.ids.first() {
            Some(&id) if revoked.is_empty() => Err(Rejection::LeaseNotFound(id).into()),
            _ => Ok(LeaseRevokeResponse { revision: self.revision, revoked, left }),
        }
    }

    fn delete_all(&mut self, batch: &mut Batch, keys: Vec<Bytes>) -> Result<(), StoreError> {
        let mut writer = RevisionWriter::new(self, batch);
        writer.delete(keys.into_iter().map(KeyRange::One), false)?;
        writer.finish();
        Ok(())
    }

    /// Up to `max` keys of a lease, starting at `from`, in order, including changes of the current batch.
    pub(super) fn first_keys_of(&self, id: LeaseId, from: &[u8], max: usize) -> Result<Vec<Bytes>, StoreError> {
        // Reads more keys, because the batch may have detached some of them.
        let on_engine = layout::attached_from(&self.shared.engine, id, from, max + self.overlay.detached(id))?;
        let keys = self.overlay.keys_of(id, on_engine);
        Ok(keys.into_iter().filter(|key| &key[..] >= from).take(max).collect())
    }
}
