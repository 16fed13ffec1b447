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
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    hash::{BuildHasher, RandomState},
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
    /// The number of routes of each listener of a Gateway or listener set.
    AttachedRoutes(Id),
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
    /// The workloads of a host, and the Ingresses that have it as a backend. They change far more often than the rest,
    /// and only the route of a canary Ingress depends on them.
    Workloads(String),
    /// The rounded percentage of a workload's replicas in each zone of a region. Most scaling events leave it as it is.
    Replicas(String),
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

impl Read {
    /// The name of a [`Self::Host`].
    pub(super) fn host(&self) -> Option<&str> {
        if let Self::Host(name) = self { Some(name) } else { None }
    }

    /// Identifies equal reads within this process.
    pub(super) fn fingerprint(&self) -> u64 {
        HASHER.hash_one(self)
    }
}

/// A set of dependencies that is too large to be copied into a [`ReadSet`], which refers to it instead. Each change is
/// looked up in the set's own index.
pub(crate) trait IndexedReads: Debug + Send + Sync {
    /// Whether any of the reads has changed.
    fn is_affected_by(&self, changed: &ChangeSet) -> bool;
}

thread_local! {
    static RECORD: RefCell<Option<Record>> = const { RefCell::new(None) };
}

/// What the running computation has read so far.
#[derive(Default)]
struct Record {
    reads: BTreeSet<Read>,
    indexed: Vec<Arc<dyn IndexedReads>>,
}

/// Everything that a computation has read.
#[derive(Clone, Debug, Default)]
pub struct ReadSet(Arc<SortedReads>);

#[derive(Debug, Default)]
struct SortedReads {
    reads: Box<[Read]>,
    indexed: Box<[Arc<dyn IndexedReads>]>,
    fingerprint: OnceLock<u64>,
}

impl From<Record> for ReadSet {
    fn from(Record { reads, indexed }: Record) -> Self {
        let reads = reads.into_iter().collect();
        Self(Arc::new(SortedReads { reads, indexed: indexed.into(), fingerprint: OnceLock::new() }))
    }
}

impl From<BTreeSet<Read>> for ReadSet {
    fn from(reads: BTreeSet<Read>) -> Self {
        Record { reads, indexed: Vec::new() }.into()
    }
}

impl Record {
    /// Whether `read` would add nothing.
    fn implies(&self, read: &Read) -> bool {
        matches!(read, Read::Host(_)) && self.reads.first() == Some(&Read::AnyHost) || self.reads.contains(read)
    }
}

/// Records that the running computation reads something.
pub(crate) fn record_read(read: impl FnOnce() -> Read) {
    // This generic function is compiled for each of its callers. To keep it small, two non-generic functions access the
    // thread-local.
    if is_recording() {
        insert_read(read());
    }
}

/// Records that the running computation depends on all of these reads.
pub(crate) fn record_indexed(reads: Arc<dyn IndexedReads>) {
    RECORD.with_borrow_mut(|record| record.as_mut().map(|record| record.indexed.push(reads)));
}

fn is_recording() -> bool {
    RECORD.with_borrow(Option::is_some)
}

fn insert_read(read: Read) {
    RECORD.with_borrow_mut(|record| {
        if let Some(record) = record.as_mut().filter(|record| !record.implies(&read)) {
            record.reads.insert(read);
        }
    });
}

/// Computes something, and records what that reads. The reads also count for an enclosing computation.
pub fn recording<T>(compute: impl FnOnce() -> T) -> (T, ReadSet) {
    let (result, reads) = recording_apart(compute);
    reads.record_read();
    (result, reads)
}

/// As [`recording`], but the caller has to make an enclosing computation depend on the reads in another way.
pub(crate) fn recording_apart<T>(compute: impl FnOnce() -> T) -> (T, ReadSet) {
    /// Restores the outer read set, also after a panic.
    struct Outer(Option<Record>);
    impl Drop for Outer {
        fn drop(&mut self) {
            RECORD.set(self.0.take());
        }
    }
    let _outer = Outer(RECORD.replace(Some(Record::default())));
    let result = compute();
    (result, RECORD.take().unwrap_or_default().into())
}

impl ReadSet {
    /// Adds these reads to those of the running computation, which uses their result.
    pub fn record_read(&self) {
        RECORD.with_borrow_mut(|record| {
            let Some(record) = record else { return };
            for read in self.listed() {
                if !record.implies(read) {
                    record.reads.insert(read.clone());
                }
            }
            record.indexed.extend_from_slice(&self.0.indexed);
        });
    }

    /// The reads that are not [indexed](IndexedReads).
    pub(crate) fn listed(&self) -> impl Iterator<Item = &Read> {
        self.0.reads.iter()
    }

    /// The same set without its [indexed](IndexedReads) reads.
    pub(crate) fn without_indexed(&self) -> Self {
        self.listed().cloned().collect::<BTreeSet<_>>().into()
    }

    pub(crate) fn has_indexed(&self) -> bool {
        !self.0.indexed.is_empty()
    }

    /// Whether a read is among the [listed](Self::listed) ones.
    pub(crate) fn contains(&self, read: &Read) -> bool {
        self.0.reads.binary_search(read).is_ok()
    }

    /// Whether any of the reads has changed.
    pub(crate) fn is_affected_by(&self, changed: &ChangeSet) -> bool {
        changed.parts.iter().any(|read| self.contains(read))
            || changed.covers_any(self.listed().filter_map(Read::host))
            || self.0.indexed.iter().any(|reads| reads.is_affected_by(changed))
    }

    /// Identifies equal sets within this process. Indexed reads count by their address.
    pub(crate) fn fingerprint(&self) -> u64 {
        *self.0.fingerprint.get_or_init(|| {
            let addresses: Vec<_> = self.0.indexed.iter().map(|reads| Arc::as_ptr(reads).addr()).collect();
            HASHER.hash_one((&self.0.reads, addresses))
        })
    }
}

/// The generation in which each part of the configuration last changed.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    generation: u64,
    /// The generation of the last full invalidation.
    all: u64,
    parts: OrderedMap<Arc<Read>, u64>,
    /// The changed parts of the configuration, ordered by generation. `None` is only the lower bound of a range query.
    log: OrderedMap<(u64, Option<Arc<Read>>), ()>,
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
        let last = self.parts.get(&read).copied().unwrap_or(self.all);
        if last == self.generation {
            return;
        }
        match read {
            Read::Host(_) => self.change(Read::AnyHost),
            Read::Workloads(_) => self.change(Read::AnyWorkloads),
            _ => {}
        }
        let read = Arc::new(read);
        self.log.remove(&(last, Some(read.clone())));
        self.log.insert((self.generation, Some(read.clone())), ());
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

    /// Whether nothing of `reads` has changed after the generation `since`.
    pub(crate) fn are_current(&self, reads: &ReadSet, since: u64) -> bool {
        if reads.has_indexed() {
            return self.since(since).is_some_and(|changed| !reads.is_affected_by(&changed));
        }
        since >= self.all && reads.listed().all(|read| self.last(read) <= since)
    }

    /// The generation in which a part last changed by itself.
    pub(crate) fn last(&self, read: &Read) -> u64 {
        let own = self.parts.get(read).copied().unwrap_or_default();
        let Read::Host(host) = read else { return own };
        // A wildcard rule changes hosts that it does not name, including hosts that did not exist at the time.
        let covering = self.patterns.iter().filter(|(pattern, _)| covers(pattern, host));
        covering.map(|(_, at)| *at).fold(own, u64::max)
    }

    /// What has changed after an earlier generation. `None` if that may be everything.
    pub(crate) fn since(&self, earlier: u64) -> Option<ChangeSet> {
        if !(self.all..=self.generation).contains(&earlier) {
            return None;
        }
        let parts = self.log.from(&(earlier + 1, None)).filter_map(|((_, read), ())| read.as_deref().cloned());
        let patterns = self.patterns.iter().filter(|(_, at)| **at > earlier).map(|(pattern, _)| pattern.clone());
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

impl ChangeSet {
    /// Whether one of its wildcards covers any of these hosts. Without a wildcard, no host is visited.
    pub(crate) fn covers_any<'a>(&self, mut hosts: impl Iterator<Item = &'a str>) -> bool {
        !self.patterns.is_empty() && hosts.any(|host| self.patterns.iter().any(|pattern| covers(pattern, host)))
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
            assert_eq!(inner.listed().count(), 1);
        });
        assert_eq!(reads.listed().count(), 2, "the outer computation has read it, too");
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
        assert!(!all.are_current(&reads, first.generation()) && all.since(first.generation()).is_none());
        let changed = change("c").since(first.generation()).expect("not everything");
        assert_eq!((changed.parts, changed.patterns), (vec![Read::AnyHost, host("c")], vec![]));
    }
}
