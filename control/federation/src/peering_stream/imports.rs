//! The services of one peer: which of them fit its limits, and which wait to be written to the store. Pure.
//!
//! - Reading a peer's updates never waits for these writes, so a revocation never waits behind a throttled import.
//! - A service that changes again before it is written replaces its earlier version. So the peer's limits also bound
//!   what waits.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use control::{Change, federation::Import};

use crate::{
    Limits,
    boundary::{ParsedService, excerpt},
};

/// The number of rejected services that are remembered. A new stream sends the others again.
const REJECTED_MAX: usize = 1000;
/// Maximum number of changes that are committed together.
const BATCH_MAX: usize = 100;

/// The services that one peer exports to this cluster. All maps are by `NAMESPACE/NAME`.
pub(super) struct Imports {
    limits: Limits,
    /// What the store will have once nothing waits.
    admitted: BTreeMap<String, Import>,
    /// The sum over `admitted`.
    usage: Size,
    /// What the store may have at the moment.
    stored: BTreeSet<String>,
    waiting: BTreeMap<String, Write>,
    rejected: BTreeMap<String, Rejected>,
    /// Whether the current stream has sent more rejected services than are remembered.
    has_forgotten: bool,
}

/// What services count against a peer's limits. [`Import`] describes the fields.
#[derive(Clone, Copy, Default)]
struct Size {
    items: usize,
    clusters: usize,
}

struct Write {
    change: Change,
    /// The size of the write. It is 0 for a deletion.
    bytes: usize,
    /// Since when the store has been behind, in Unix seconds.
    since: u64,
}

struct Rejected {
    reason: String,
    /// The size of a service that has exceeded a limit. `None` if the service was rejected for another reason.
    size: Option<Size>,
}

impl Size {
    fn of(import: &Import) -> Self {
        Self { items: import.items, clusters: import.clusters }
    }

    fn replace(self, old: Option<&Import>, new: Self) -> Self {
        let old = old.map_or_default(Self::of);
        Self { items: self.items - old.items + new.items, clusters: self.clusters - old.clusters + new.clusters }
    }
}

impl Imports {
    pub(super) fn new(stored: Vec<Import>, limits: Limits) -> Self {
        Self {
            limits,
            usage: stored.iter().fold(Size::default(), |sum, import| sum.replace(None, Size::of(import))),
            stored: stored.iter().map(|import| import.service.clone()).collect(),
            admitted: stored.into_iter().map(|import| (import.service.clone(), import)).collect(),
            waiting: BTreeMap::new(),
            rejected: BTreeMap::new(),
            has_forgotten: false,
        }
    }

    /// Returns the digests of what a new stream need not send. The digest of a rejected service is empty, so the peer
    /// sends or removes it.
    pub(super) fn begin_stream(&mut self) -> HashMap<String, String> {
        self.has_forgotten = false;
        let admitted = self.admitted.iter().map(|(name, import)| (name.clone(), import.digest.clone()));
        admitted.chain(self.rejected.keys().map(|name| (name.clone(), String::new()))).collect()
    }

    /// Takes a new version of a service at `now`, in Unix seconds. If it is rejected, the earlier version stays.
    pub(super) fn put(&mut self, name: String, service: ParsedService, now: u64) {
        let (import, change) = match service {
            Ok(valid) => valid,
            Err(invalid) => return self.reject(name, &invalid.to_string(), None),
        };
        let size = Size::of(&import);
        if let Some(limit) = self.exceeded_limit(&name, size) {
            return self.reject(name, &format!("the peer's services would exceed the limit {limit}"), Some(size));
        }
        self.rejected.remove(&name);
        self.usage = self.usage.replace(self.admitted.insert(name.clone(), import).as_ref(), size);
        self.enqueue(name, change, now);
    }

    pub(super) fn remove(&mut self, name: &str, now: u64) {
        self.rejected.remove(name);
        let Some(import) = self.admitted.remove(name) else { return };
        self.usage = self.usage.replace(Some(&import), Size::default());
        if self.stored.contains(name) {
            self.enqueue(name.to_owned(), Change::delete(&import.id), now);
        } else {
            self.waiting.remove(name);
        }
    }

    /// Records that the store has refused the resource with this name, such as `ServiceImport shop/cart.west`.
    pub(super) fn reject_written(&mut self, resource: &str, reason: &str) {
        let Some(import) = self.admitted.values_mut().find(|import| import.id.to_string() == resource) else { return };
        // Without its digest, the next stream sends it again, also if this rejection is not remembered.
        import.digest.clear();
        let name = import.service.clone();
        self.reject(name, reason, None);
    }

    /// Each rejected service, with the reason.
    pub(super) fn rejections(&self) -> impl Iterator<Item = String> {
        self.rejected.iter().map(|(name, rejected)| format!("service {name}: {}", rejected.reason))
    }

    /// Whether a service that has exceeded a limit would fit now, or if a forgotten one could be remembered.
    pub(super) fn has_room_for_rejected(&self) -> bool {
        let mut sizes = self.rejected.iter().filter_map(|(name, rejected)| Some((name, rejected.size?)));
        sizes.any(|(name, size)| self.exceeded_limit(name, size).is_none())
            || (self.has_forgotten && self.rejected.len() < REJECTED_MAX)
    }

    /// The next writes: the deletions, and then those that have waited longest, while `may_write` allows their bytes.
    pub(super) fn next_batch(&mut self, mut may_write: impl FnMut(usize) -> bool) -> Vec<Change> {
        let mut order: Vec<_> = self.waiting.iter().collect();
        order.sort_by_key(|(_, write)| (write.bytes > 0, write.since));
        let allowed = order.into_iter().take(BATCH_MAX).take_while(|(_, one)| one.bytes == 0 || may_write(one.bytes));
        let names: Vec<_> = allowed.map(|(name, _)| name.clone()).collect();
        let take = |name: String| {
            let Write { change, bytes, .. } = self.waiting.remove(&name)?;
            if bytes == 0 {
                self.stored.remove(&name);
            } else {
                self.stored.insert(name);
            }
            Some(change)
        };
        names.into_iter().filter_map(take).collect()
    }

    /// Since when the oldest write has waited, in Unix seconds. `None` if none waits.
    pub(super) fn waiting_since(&self) -> Option<u64> {
        self.waiting.values().map(|write| write.since).min()
    }

    /// The name of the limit that this version of a service would exceed. A peer that is beyond a lowered limit can
    /// still shrink its services.
    fn exceeded_limit(&self, name: &str, size: Size) -> Option<&'static str> {
        let replaced = self.admitted.get(name);
        let Size { items, clusters } = self.usage.replace(replaced, size);
        if replaced.is_none() && self.admitted.len() >= self.limits.peer_services_max {
            Some("peer-services-max")
        } else if items > self.usage.items.max(self.limits.peer_service_items_max) {
            Some("peer-service-items-max")
        } else if clusters > self.usage.clusters.max(self.limits.peer_xds_clusters_max) {
            Some("peer-xds-clusters-max")
        } else {
            None
        }
    }

    fn enqueue(&mut self, name: String, change: Change, now: u64) {
        let since = self.waiting.get(&name).map_or(now, |earlier| earlier.since);
        self.waiting.insert(name, Write { bytes: change.bytes(), change, since });
    }

    fn reject(&mut self, name: String, reason: &str, size: Option<Size>) {
        if self.rejected.len() < REJECTED_MAX || self.rejected.contains_key(&name) {
            self.rejected.insert(name, Rejected { reason: excerpt(reason), size });
        } else {
            self.has_forgotten = true;
        }
    }
}

#[cfg(test)]
mod tests;
