//! The permissions and limits that grants give to a service account.

use std::collections::BTreeMap;

use types::store_grant::GrantLimits;

use super::{
    Access,
    access::{Grants, Scope},
};
use crate::{GrantUsage, key_set::KeySet};

/// A service account with at least one grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Application {
    /// The limits of the service account, summed over its grants. A grant adds writes and leases only for the service
    /// accounts that may write.
    pub limits: GrantLimits,
    keys: Grants,
}

impl Application {
    /// The applications of these grants, by `NAMESPACE/NAME`.
    pub(super) fn all(grants: &[GrantUsage]) -> BTreeMap<String, Self> {
        let mut by_account: BTreeMap<&str, Vec<&GrantUsage>> = BTreeMap::new();
        for usage in grants {
            for account in usage.grant.readers.union(&usage.grant.writers) {
                by_account.entry(account).or_default().push(usage);
            }
        }
        by_account.into_iter().map(|(account, grants)| (account.to_owned(), Self::new(account, &grants))).collect()
    }

    fn new(account: &str, grants: &[&GrantUsage]) -> Self {
        let readable = || grants.iter();
        let writable = || grants.iter().filter(|usage| usage.grant.writers.contains(account));
        let limits = GrantLimits {
            bytes: readable().map(|usage| usage.grant.limits.bytes).fold(0, u64::saturating_add),
            watches: readable().map(|usage| usage.grant.limits.watches).fold(0, u32::saturating_add),
            writes_per_second: writable()
                .map(|usage| usage.grant.limits.writes_per_second)
                .fold(0, u32::saturating_add),
            leases: writable().map(|usage| usage.grant.limits.leases).fold(0, u32::saturating_add),
        };
        let read = KeySet::union(readable().map(|usage| &usage.keys));
        let write = KeySet::union(writable().map(|usage| &usage.keys));
        Self { limits, keys: Grants { read, write } }
    }

    pub(crate) fn access(&self) -> Access<'_> {
        Access(Scope::Granted(&self.keys))
    }
}
