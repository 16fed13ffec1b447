//! Bounds what tenants store: editors, and the users of Kubernetes, whose objects the syncer writes.
//!
//! Owns: the stored bytes of each namespace, and the rate at which the syncer has written them.
//!
//! - A change that does not grow a resource is within every total. So a namespace beyond its total can still be
//!   repaired.
//! - Workloads and security policies are *essential*. They have twice the total of other kinds, a rate of their own,
//!   and pass while the store is full. So a tenant's configuration stops neither its own new pods nor the policy that
//!   would stop an attack.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use resources::{Key, Kind};
use types::RateLimiter;

use crate::{Limits, stream_limiter::KEYS_MAX};

/// The syncer may write twice the total of a namespace in this time.
const RATE_INTERVAL: Duration = Duration::from_mins(2);

/// A write of one resource.
#[derive(Debug)]
pub(crate) struct SizedWrite {
    pub(crate) key: Key,
    /// The bytes of its value. `None` deletes the resource.
    pub(crate) bytes: Option<usize>,
}

/// Why a tenant's write is refused.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Refusal {
    #[display("the namespace would take more than {_0} bytes in the store, the server's limit namespace-bytes-max")]
    NamespaceTotal(usize),
    #[display("the configuration of all namespaces would exceed the server's limit configuration-bytes-max")]
    MeshTotal,
    #[display("the store is out of space, and has raised the alarm NOSPACE")]
    StoreFull,
    #[display(
        "the objects of the namespace change faster than the server's limit namespace-bytes-max allows each minute"
    )]
    Rate,
}

/// The totals of all namespaces, and their limits. Clones share them.
#[derive(Clone, derive_more::Debug)]
#[debug("TenantQuota")]
pub(crate) struct TenantQuota {
    namespace_bytes_max: usize,
    configuration_bytes_max: usize,
    sizes: Arc<Mutex<StoredSizes>>,
    /// The syncer's write rates, by namespace and by whether the kind is essential.
    rates: Arc<Mutex<RateLimiter<(String, bool)>>>,
}

/// The bytes of keys and values in the store.
#[derive(Default)]
struct StoredSizes {
    resources: HashMap<Box<[u8]>, usize>,
    namespaces: HashMap<String, usize>,
    total: usize,
    replaced: usize,
}

impl TenantQuota {
    pub(crate) fn new(limits: &Limits) -> Self {
        let rates = RateLimiter::new((limits.namespace_bytes_max as u64).saturating_mul(2), RATE_INTERVAL, KEYS_MAX);
        Self {
            namespace_bytes_max: limits.namespace_bytes_max,
            configuration_bytes_max: limits.configuration_bytes_max,
            sizes: Arc::default(),
            rates: Arc::new(Mutex::new(rates)),
        }
    }

    /// Forgets all resources, before they are read again.
    pub(crate) fn clear(&self) {
        *self.sizes.lock() = StoredSizes::default();
    }

    /// Records the value that the store has under a key; `None` if it was deleted.
    pub(crate) fn record(&self, path: &[u8], value: Option<&[u8]>) {
        let Some(key) = Key::parse(path) else { return };
        let StoredSizes { resources, namespaces, total, replaced } = &mut *self.sizes.lock();
        let bytes = value.map(|value| path.len() + value.len());
        let before = match bytes {
            Some(bytes) => resources.insert(path.into(), bytes),
            None => resources.remove(path),
        };
        *replaced = replaced.wrapping_add(before.unwrap_or_default());
        // A peer chooses the namespaces of its exports. They count only against the limits of that peer.
        if key.id().is_some_and(|id| [Kind::ServiceImport, Kind::PeerState].contains(&id.kind)) {
            return;
        }
        let namespace = namespace_of(&key);
        for sum in [total, namespaces.entry(namespace.to_owned()).or_default()] {
            *sum = *sum + bytes.unwrap_or_default() - before.unwrap_or_default();
        }
        if namespaces.get(namespace) == Some(&0) {
            namespaces.remove(namespace);
        }
    }

    /// The bytes of all versions that were replaced or deleted since the resources were read.
    pub(crate) fn replaced_bytes(&self) -> usize {
        self.sizes.lock().replaced
    }

    /// Decides about the writes of one commit, in their order. A refused write does not count for the later ones.
    pub(crate) fn check(&self, writes: &[SizedWrite], is_store_full: bool) -> Vec<Result<(), Refusal>> {
        let sizes = self.sizes.lock();
        let mut total = sizes.total;
        let mut namespaces = HashMap::new();
        let check = |write: &SizedWrite| {
            let path = write.key.path();
            let before = sizes.resources.get(path.as_bytes()).copied().unwrap_or_default();
            let after = write.bytes.map_or(0, |bytes| path.len() + bytes);
            let name = namespace_of(&write.key);
            let stored = sizes.namespaces.get(name).copied().unwrap_or_default();
            let namespace = namespaces.entry(name.to_owned()).or_insert(stored);
            let is_essential = is_essential(&write.key);
            let namespace_max = self.namespace_bytes_max.saturating_mul(if is_essential { 2 } else { 1 });
            match after.saturating_sub(before) {
                0 => {}
                growth if *namespace + growth > namespace_max => return Err(Refusal::NamespaceTotal(namespace_max)),
                _ if is_essential => {}
                growth if total + growth > self.configuration_bytes_max => return Err(Refusal::MeshTotal),
                _ if is_store_full => return Err(Refusal::StoreFull),
                _ => {}
            }
            for sum in [&mut total, namespace] {
                *sum = (*sum + after).saturating_sub(before);
            }
            Ok(())
        };
        writes.iter().map(check).collect()
    }

    /// Counts a write of the syncer against the rate of its namespace. Deletions are free. Editors have a rate of their
    /// own.
    pub(crate) fn charge(&self, write: &SizedWrite, now: Instant) -> Result<(), Refusal> {
        let Some(bytes) = write.bytes else { return Ok(()) };
        let bucket = (namespace_of(&write.key).to_owned(), is_essential(&write.key));
        self.rates.lock().take(&bucket, bytes as u64, now).map_err(|_| Refusal::Rate)
    }
}

/// The namespace whose quota a resource counts in. A Namespace counts in its own, because its tenants may be able to
/// label it.
fn namespace_of(key: &Key) -> &str {
    if key.kind == Kind::Namespace.name() { &key.name } else { &key.namespace }
}

fn is_essential(key: &Key) -> bool {
    use Kind::{
        AuthorizationPolicy, EndpointSlice, Namespace, PeerAuthentication, RequestAuthentication, TrafficExtension,
        WorkloadEntry,
    };
    let essential = [
        WorkloadEntry,
        EndpointSlice,
        Namespace,
        AuthorizationPolicy,
        PeerAuthentication,
        RequestAuthentication,
        TrafficExtension,
    ];
    key.id().is_some_and(|id| essential.contains(&id.kind))
}

#[cfg(test)]
mod tests {
    use resources::Id;

    use super::*;

    const MAX: usize = 10_000;

    fn write(kind: Kind, namespace: &str, name: &str, bytes: Option<usize>) -> SizedWrite {
        SizedWrite { key: Key::from(&Id::new(kind, namespace, name)), bytes }
    }

    fn quota_with(stored: &[SizedWrite]) -> TenantQuota {
        let limits = Limits { namespace_bytes_max: MAX, configuration_bytes_max: 2 * MAX, ..Limits::default() };
        let quota = TenantQuota::new(&limits);
        for write in stored {
            quota.record(write.key.path().as_bytes(), write.bytes.map(|bytes| vec![0; bytes]).as_deref());
        }
        quota
    }

    #[test]
    fn a_full_namespace_stops_only_its_own_growth() {
        let quota = quota_with(&[write(Kind::ConfigMap, "a", "large", Some(9_000))]);
        let steps = [
            (write(Kind::ConfigMap, "a", "more", Some(2_000)), Err(Refusal::NamespaceTotal(MAX))),
            (write(Kind::WorkloadEntry, "a", "pod", Some(2_000)), Ok(())),
            (write(Kind::AuthorizationPolicy, "a", "huge", Some(MAX)), Err(Refusal::NamespaceTotal(2 * MAX))),
            (write(Kind::ConfigMap, "b", "first", Some(8_000)), Ok(())),
            (write(Kind::ConfigMap, "c", "first", Some(2_000)), Err(Refusal::MeshTotal)),
            (write(Kind::ConfigMap, "a", "large", None), Ok(())),
            (write(Kind::ConfigMap, "a", "more", Some(2_000)), Ok(())),
        ];
        let (writes, expected): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        assert_eq!(quota.check(&writes, false), expected);
    }

    #[test]
    fn the_imports_of_a_peer_count_against_no_namespace() {
        let quota = quota_with(&[write(Kind::ServiceImport, "bank", "padded.west", Some(3 * MAX))]);
        assert_eq!(quota.check(&[write(Kind::Service, "bank", "new", Some(100))], false), [Ok(())]);
    }

    #[test]
    fn a_full_store_accepts_workloads_and_what_does_not_grow() {
        let quota = quota_with(&[write(Kind::Service, "a", "old", Some(100))]);
        let writes = [(Kind::Service, "old"), (Kind::WorkloadEntry, "new"), (Kind::Service, "new")];
        let writes = writes.map(|(kind, name)| write(kind, "a", name, Some(100)));
        assert_eq!(quota.check(&writes, true), [Ok(()), Ok(()), Err(Refusal::StoreFull)]);
    }

    #[test]
    fn a_flood_of_changes_uses_up_neither_the_rate_of_pods_nor_that_of_another_namespace() {
        let quota = quota_with(&[]);
        let now = Instant::now();
        let charge = |kind, namespace, now| quota.charge(&write(kind, namespace, "x", Some(MAX)), now).is_ok();
        assert_eq!([(); 3].map(|()| charge(Kind::Service, "a", now)), [true, true, false]);
        assert!(charge(Kind::WorkloadEntry, "a", now) && charge(Kind::Service, "b", now));
        assert!(charge(Kind::Service, "a", now + RATE_INTERVAL));
    }
}
