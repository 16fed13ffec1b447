//! Dependency tracking for incremental compilation and validation: records what a computation reads of the
//! configuration, and whether that has changed since.
//!
//! Owns: the read set of the running computation, one for each thread.
//! In:   [`record_read`], which all lookups of [`Snapshot`](super::Snapshot),
//!       [`ServiceRegistry`](super::ServiceRegistry) and the other indexes call.
//! Out:  [`recording`], which returns a result together with its [`ReadSet`]; [`Changes`], which says whether it is
//!       still current.
//!
//! - That way, nothing has to declare what it depends on, and no dependency can be forgotten.
//! - Looking up a name that does not exist is a read too, so creating that name invalidates the result.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, HashMap},
    hash::{BuildHasher, Hash, RandomState},
    sync::{Arc, LazyLock, OnceLock},
};

use resources::{Id, Kind, covers};

use super::OrderedMap;

/// How many changed names are tracked. Beyond that, everything is recomputed.
const NAMES_MAX: usize = 200_000;

/// A part of the configuration that a computation can read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Read {
    /// Every [`Self::Host`]. It replaces them in a read set, which would otherwise be as large as the mesh.
    AnyHost,
    /// Every [`Self::Workloads`].
    AnyWorkloads,
    /// All resources of a kind.
    Kind(Kind),
    /// All resources of a kind in one namespace.
    KindIn(Kind, String),
    /// One resource.
    Resource(Id),
    /// The destination rules that name a secret with a client certificate.
    ClientCertificates,
    /// The routes, listener sets and policies that name a resource as their parent.
    Attached(Id),
    /// The listener sets of a Gateway, without its other attachments. So a route changes nothing that depends only on
    /// its Gateway's listeners.
    ListenerSets(Id),
    /// Which resources of a namespace exceed its quota.
    Quota(String),
    /// The service accounts that have gateways.
    GatewayServiceAccounts,
    /// All hosts.
    Hosts,
    /// Whether there are more hosts than this.
    MoreHostsThan(usize),
    /// Which hosts the resources of a namespace name, or those of all namespaces.
    HostNames(Option<String>),
    /// A host by its FQDN, with its destination rules and virtual services.
    Host(String),
    /// The workloads of a host. They change far more often than the rest, and only the route of a canary Ingress
    /// depends on them.
    Workloads(String),
    /// Which domains have hosts.
    Domains,
    /// Which wildcards are hosts.
    Wildcards,
    /// Which workloads with a sidecar, and which `InstanceName`s, have an address.
    WorkloadsAt(String),
    /// Which pods, nodes and Services of Kubernetes have an address.
    AddressOwners(std::net::IpAddr),
    /// Which /24 ranges have such addresses.
    AddressBlocks,
    /// The ranges that cover the nodes, the pods and the cluster IPs.
    AddressRanges,
    /// The addresses of nodes and load balancers, the external IPs, and which Services have node ports.
    Frontends,
    /// Which address ranges have pods with a sidecar.
    PodRanges,
    /// Which address ranges have other workloads with a sidecar.
    HostRanges,
    /// Which ranges have unverified addresses of this namespace's workloads.
    UnverifiedRanges(String),
    /// Which hosts have this virtual IP, or an instance with it.
    VirtualIp(String),
    /// The services that select workloads of a namespace by a label.
    Selector { namespace: String, label: String, value: String },
}

/// The hash of reads is keyed, since proxies choose some of the names.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

thread_local! {
    static RECORD: RefCell<Option<BTreeSet<Read>>> = const { RefCell::new(None) };
}

/// Everything that a computation has read.
#[derive(Clone, Debug, Default)]
pub struct ReadSet(Arc<SortedReads>);

#[derive(Debug, Default)]
struct SortedReads {
    reads: Box<[Read]>,
    fingerprint: OnceLock<u64>,
}

impl From<BTreeSet<Read>> for ReadSet {
    fn from(reads: BTreeSet<Read>) -> Self {
        Self(Arc::new(SortedReads { reads: reads.into_iter().collect(), fingerprint: OnceLock::new() }))
    }
}

/// Whether `read` would add nothing to `record`.
fn is_implied(read: &Read, record: &BTreeSet<Read>) -> bool {
    matches!(read, Read::Host(_)) && record.first() == Some(&Read::AnyHost) || record.contains(read)
}

/// Records that the running computation reads something.
pub(crate) fn record_read(read: impl FnOnce() -> Read) {
    // This function is compiled for each of its callers, so it leaves the thread-local to two plain ones.
    if is_recording() {
        insert_read(read());
    }
}

fn is_recording() -> bool {
    RECORD.with_borrow(Option::is_some)
}

fn insert_read(read: Read) {
    RECORD.with_borrow_mut(|record| {
        if let Some(record) = record.as_mut().filter(|record| !is_implied(&read, record)) {
            record.insert(read);
        }
    });
}

/// Computes something, and records what that reads. The reads also count for an enclosing computation.
pub fn recording<T>(compute: impl FnOnce() -> T) -> (T, ReadSet) {
    /// Restores the outer read set, also after a panic.
    struct Outer(Option<BTreeSet<Read>>);
    impl Drop for Outer {
        fn drop(&mut self) {
            RECORD.set(self.0.take());
        }
    }
    let outer = Outer(RECORD.replace(Some(BTreeSet::new())));
    let result = compute();
    let reads = ReadSet::from(RECORD.take().unwrap_or_default());
    drop(outer);
    reads.record_read();
    (result, reads)
}

impl ReadSet {
    /// Adds these reads to those of the running computation, which uses their result.
    pub(crate) fn record_read(&self) {
        RECORD.with_borrow_mut(|record| {
            let Some(record) = record else { return };
            for read in self.iter() {
                if !is_implied(read, record) {
                    record.insert(read.clone());
                }
            }
        });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Read> {
        self.0.reads.iter()
    }

    pub(crate) fn contains(&self, read: &Read) -> bool {
        self.0.reads.binary_search(read).is_ok()
    }

    /// Identifies equal sets within this process.
    pub(crate) fn fingerprint(&self) -> u64 {
        *self.0.fingerprint.get_or_init(|| HASHER.hash_one(&self.0.reads))
    }
}

/// The generation in which each part of the configuration last changed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    generation: u64,
    /// The generation of the last full invalidation.
    all: u64,
    parts: OrderedMap<Read, u64>,
    /// The generation in which the hosts that a wildcard covers last changed.
    patterns: BTreeMap<String, u64>,
}

impl Changes {
    /// The current generation.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// The next generation, in which nothing has changed yet.
    pub(super) fn next(&self) -> Self {
        let mut next = Self { generation: self.generation + 1, ..self.clone() };
        // Deleted names stay in the history, so it grows with churn. Resetting it costs one full compilation.
        if next.parts.len() + next.patterns.len() > NAMES_MAX {
            next.change_all();
        }
        next
    }

    pub(crate) fn change(&mut self, read: Read) {
        match read {
            Read::Host(_) => self.change(Read::AnyHost),
            Read::Workloads(_) => self.change(Read::AnyWorkloads),
            _ => {}
        }
        self.parts.insert(read, self.generation);
    }

    /// Records a change of a host, or of all hosts that a pattern covers.
    pub(crate) fn change_hosts(&mut self, pattern: &str) {
        if pattern.starts_with('*') {
            self.change(Read::AnyHost);
            self.patterns.insert(pattern.to_owned(), self.generation);
        } else {
            self.change(Read::Host(pattern.to_owned()));
        }
    }

    pub(super) fn change_all(&mut self) {
        *self = Self { generation: self.generation, all: self.generation, ..Self::default() };
    }

    /// Whether [`Self::last`] knows every change between the generation `since` and this one.
    pub(crate) fn are_tracked_since(&self, since: u64) -> bool {
        (self.all..=self.generation).contains(&since)
    }

    /// Whether nothing of `reads` has changed after `since`.
    pub(crate) fn are_current(&self, reads: &ReadSet, since: u64) -> bool {
        since >= self.all && reads.iter().all(|read| self.last(read) <= since)
    }

    /// The generation in which a part last changed by itself.
    pub(crate) fn last(&self, read: &Read) -> u64 {
        let own = self.parts.get(read).copied().unwrap_or_default();
        let Read::Host(host) = read else { return own };
        // A wildcard rule changes hosts that it does not name, including hosts that did not exist at the time.
        let covering = self.patterns.iter().filter(|(pattern, _)| covers(pattern, host));
        covering.map(|(_, at)| *at).fold(own, u64::max)
    }

    /// What has changed since the generation of `earlier`. `None` if that is everything.
    pub(crate) fn since(&self, earlier: &Self) -> Option<ChangeSet> {
        if self.all > earlier.generation {
            return None;
        }
        let parts = self.parts.differences(&earlier.parts, PartialEq::eq).into_iter().map(|changed| changed.key);
        let patterns =
            self.patterns.iter().filter(|(_, at)| **at > earlier.generation).map(|(pattern, _)| pattern.clone());
        Some(ChangeSet { parts: parts.collect(), patterns: patterns.collect() })
    }
}

/// What has changed between two generations.
#[derive(Debug)]
pub(crate) struct ChangeSet {
    pub(crate) parts: Vec<Read>,
    /// Wildcards whose covered hosts have changed.
    pub(crate) patterns: Vec<String>,
}

/// The reverse index of read sets: finds the computations that a change affects, without visiting the others.
#[derive(Debug)]
pub(crate) struct ReadSetIndex<K> {
    pub(super) reads: HashMap<K, ReadSet>,
    /// The hash of each read, with its reader. Most reads have one reader, so a set for each would be mostly empty.
    /// A collision only repeats a computation. No entry has `None`, which is the lower bound of a lookup.
    readers: BTreeSet<(u64, Option<K>)>,
}

impl<K> Default for ReadSetIndex<K> {
    fn default() -> Self {
        Self { reads: HashMap::new(), readers: BTreeSet::new() }
    }
}

impl<K: Clone + Ord + Hash> ReadSetIndex<K> {
    /// Adds a computation that is not in the index.
    pub(crate) fn insert(&mut self, key: K, reads: ReadSet) {
        for read in reads.iter() {
            self.readers.insert((HASHER.hash_one(read), Some(key.clone())));
        }
        self.reads.insert(key, reads);
    }

    pub(crate) fn remove(&mut self, key: &K) {
        let Some(reads) = self.reads.remove(key) else { return };
        for read in reads.iter() {
            self.readers.remove(&(HASHER.hash_one(read), Some(key.clone())));
        }
    }

    /// The computations that have read any of `changed`.
    pub(crate) fn of(&self, changed: &ChangeSet) -> BTreeSet<K> {
        let named = changed.parts.iter().map(|read| HASHER.hash_one(read)).flat_map(|hash| {
            self.readers.range((hash, None)..).map_while(move |(other, key)| key.as_ref().filter(|_| *other == hash))
        });
        // A wildcard has no entry of its own, so this scans all reads. Such changes are rare.
        let covered = changed.patterns.iter().flat_map(|pattern| {
            let is_covered = move |read: &Read| matches!(read, Read::Host(host) if covers(pattern, host));
            self.reads.iter().filter(move |(_, reads)| reads.iter().any(is_covered)).map(|(key, _)| key)
        });
        named.chain(covered).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str) -> Read {
        Read::Host(name.to_owned())
    }

    #[test]
    fn a_result_is_valid_until_a_dependency_changes() {
        let ((), reads) = recording(|| {
            record_read(|| host("a"));
            let ((), inner) = recording(|| record_read(|| host("b.com")));
            assert_eq!(inner.iter().count(), 1);
        });
        assert_eq!(reads.iter().count(), 2, "the outer computation has read it, too");
        record_read(|| host("c"));
        let first = Changes::default().next();
        let change = |pattern: &str| {
            let mut next = first.next();
            next.change_hosts(pattern);
            next
        };
        for (pattern, expected) in [("a", false), ("c", true), ("*.com", false), ("*.org", true), ("b.com", false)] {
            let next = change(pattern);
            assert_eq!(next.are_current(&reads, first.generation()), expected, "{pattern}");
            assert!(next.are_current(&reads, next.generation()) && next.next().are_current(&reads, next.generation()));
        }
        let mut all = first.next();
        all.change_all();
        assert!(!all.are_current(&reads, first.generation()) && all.since(&first).is_none());
        let changed = change("c").since(&first).expect("not everything");
        assert_eq!((changed.parts, changed.patterns), (vec![Read::AnyHost, host("c")], vec![]));
    }
}
