//! Finds the proxies that a change affects, at a cost that does not depend on the number of the others.
//!
//! The index has two levels: from a part of the configuration to read sets, and from those to proxies. Equal proxies
//! have equal read sets, so each takes a few entries, however many hosts it has.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use super::{CompiledMesh, ProxyConfig};
use crate::mesh::{Changes, Collection, ReadSet};

/// An index of what each proxy's configuration depends on. The caller identifies each proxy by a number.
#[derive(Debug, Default)]
pub struct AffectedProxies {
    /// The changes of the newest configuration.
    changes: Arc<Changes>,
    /// The read sets, by their fingerprints.
    readers: Collection<u64>,
    /// The proxies that have each fingerprint.
    proxies: HashMap<u64, BTreeSet<u64>>,
    /// The fingerprints of each proxy, in order.
    fingerprints: HashMap<u64, Vec<u64>>,
}

impl AffectedProxies {
    /// Records that a proxy depends on what `config` was compiled from, and on `more`. Returns `false` if any of that
    /// has changed in the meantime, which [`Self::advance_to`] will not report again.
    #[must_use]
    pub fn insert(&mut self, proxy: u64, config: &ProxyConfig, more: &ReadSet) -> bool {
        let sets = || config.reads().chain([more]);
        let mut now: Vec<_> = sets().map(ReadSet::fingerprint).collect();
        now.sort_unstable();
        let before = self.fingerprints.remove(&proxy).unwrap_or_default();
        for set in sets().filter(|set| before.binary_search(&set.fingerprint()).is_err()) {
            let proxies = self.proxies.entry(set.fingerprint()).or_default();
            if proxies.is_empty() {
                self.readers.insert(set.fingerprint(), (), set);
            }
            proxies.insert(proxy);
        }
        self.release(proxy, before.into_iter().filter(|old| now.binary_search(old).is_err()));
        self.fingerprints.insert(proxy, now);
        config.generation >= self.changes.generation()
            || sets().all(|set| self.changes.are_current(set, config.generation))
    }

    /// Removes a proxy.
    pub fn remove(&mut self, proxy: u64) {
        let fingerprints = self.fingerprints.remove(&proxy).unwrap_or_default();
        self.release(proxy, fingerprints.into_iter());
    }

    fn release(&mut self, proxy: u64, fingerprints: impl Iterator<Item = u64>) {
        for fingerprint in fingerprints {
            let Some(proxies) = self.proxies.get_mut(&fingerprint) else { continue };
            proxies.remove(&proxy);
            if proxies.is_empty() {
                self.proxies.remove(&fingerprint);
                self.readers.remove(&fingerprint);
            }
        }
    }

    /// The proxies whose configuration may differ in `later`, which descends from the last configuration.
    pub fn advance_to(&mut self, later: &CompiledMesh) -> BTreeSet<u64> {
        self.changes = later.changes.clone();
        self.readers
            .advance_to(&later.changes)
            .iter()
            .filter_map(|set| self.proxies.get(set))
            .flatten()
            .copied()
            .collect()
    }
}
