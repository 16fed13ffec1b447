//! Keeps the usage of grants up to date while commands are applied, and enforces their limits of bytes and leases.

use std::{collections::BTreeMap, sync::Arc};

use types::{KeyRange, LeaseId, store_grant::KEY_PREFIX};

use super::Store;
use crate::{Failure, GrantExceeded, GrantUsage, Put, PutValue, StoreError, grants::counted_bytes, state::StoreState};

/// The writer's count of what applications use, including the current batch.
#[derive(Debug)]
pub(super) struct GrantLedger {
    pub(super) grants: Vec<GrantUsage>,
    /// The number of leases of each service account.
    pub(super) leases: BTreeMap<Arc<str>, u32>,
    /// Whether the grants must be read again, because the current command has changed a grant, or has revoked a lease
    /// without visiting its keys.
    is_stale: bool,
    /// Whether readers have the current `grants`.
    pub(super) is_published: bool,
}

impl GrantLedger {
    pub(super) fn of(state: &StoreState) -> Self {
        let mut leases = BTreeMap::new();
        for owner in state.leases.read().values().filter_map(|lease| lease.owner.clone()) {
            *leases.entry(owner).or_default() += 1;
        }
        Self { grants: state.grants.read().clone(), leases, is_stale: false, is_published: true }
    }

    /// Whether [`GrantLedger::record`] needs the old value of this key.
    pub(super) fn counts(&self, key: &[u8]) -> bool {
        self.grants.iter().any(|usage| usage.keys.contains(key))
    }

    /// Whether [`GrantLedger::record`] needs the old value of any of these keys.
    pub(super) fn counts_any(&self, keys: &KeyRange) -> bool {
        self.grants.iter().any(|usage| usage.keys.overlaps(keys))
    }

    /// Counts the change of a key's value. `None` means that the key does not exist.
    pub(super) fn record(&mut self, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        self.is_stale |= key.starts_with(KEY_PREFIX.as_bytes());
        let size = |value: Option<&[u8]>| value.map_or(0, |value| counted_bytes(key, value));
        for usage in self.grants.iter_mut().filter(|usage| usage.keys.contains(key)) {
            usage.bytes = usage.bytes + size(new) - size(old);
            self.is_published = false;
        }
    }
}

impl Store {
    /// Reads the grants again if the last command has made that necessary.
    pub(super) fn refresh_grants(&mut self) -> Result<(), StoreError> {
        if std::mem::take(&mut self.ledger.is_stale) {
            let grants = GrantUsage::read_all(&mut self.reader(self.revision)?, &self.ledger.grants)?;
            Arc::make_mut(&mut self.auth).set_grants(&grants, self.revision);
            self.ledger.grants = grants;
            self.ledger.is_published = false;
        }
        Ok(())
    }

    /// Revoking a lease with many keys hides them without visiting them. So the prefixes with such keys have to be
    /// counted again.
    pub(super) fn recount_prefixes_of(&mut self, lease: LeaseId) -> Result<(), StoreError> {
        for usage in std::mem::take(&mut self.ledger.grants) {
            if !self.first_keys_of(lease, usage.keys.start(), 1)?.iter().any(|key| usage.keys.contains(key)) {
                self.ledger.grants.push(usage);
            }
        }
        self.ledger.is_stale = true;
        Ok(())
    }

    /// Rejects the puts of one command if they grow a prefix beyond its limit. Puts that do not grow it always pass, so
    /// an application whose prefix is full can still update its keys.
    pub(super) fn check_granted_bytes(&self, account: &str, puts: &[&Put]) -> Result<(), Failure> {
        for usage in self.ledger.grants.iter().filter(|usage| usage.grant.writers.contains(account)) {
            let mut bytes = usage.bytes;
            for put in puts.iter().filter(|put| usage.keys.contains(&put.key)) {
                let PutValue::Set(new) = &put.value else { continue };
                let old = self.current(&put.key, true)?.and_then(|current| current.value);
                bytes += counted_bytes(&put.key, new);
                bytes = bytes.saturating_sub(old.map_or(0, |old| counted_bytes(&put.key, &old)));
            }
            let max = usage.grant.limits.bytes;
            if bytes > max && bytes > usage.bytes {
                return Err(GrantExceeded::Bytes { grant: Arc::clone(&usage.name), max }.into());
            }
        }
        Ok(())
    }

    /// Counts a new lease of a service account, unless that exceeds its limit.
    pub(super) fn count_lease(&mut self, account: &Arc<str>) -> Result<(), Failure> {
        let max = self.auth.application(account)?.limits.leases;
        let count = self.ledger.leases.entry(Arc::clone(account)).or_default();
        if *count >= max {
            return Err(GrantExceeded::Leases(max).into());
        }
        *count += 1;
        Ok(())
    }
}
