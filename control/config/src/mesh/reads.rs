//! Dependency tracking for incremental compilation and validation: records what a computation reads of the
//! configuration, and whether that has changed since.
//!
//! Owns: the read set of the running computation, one for each thread.
//! In:   [`record_read`], which all lookups of [`Snapshot`](super::Snapshot), [`ServiceRegistry`](super::ServiceRegistry) and the other indexes call.
//! Out:  [`recording`], which returns a result together with its [`ReadSet`]; [`Changes`], which says whether it is still
//!       current.
//!
//! - That way, nothing has to declare what it depends on, and no dependency can be forgotten.
//! - Looking up a name that does not exist is a read too, so creating that name invalidates the result.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use resources::{Id, Kind, covers};

use super::OrderedMap;

/// How many changed names are tracked. Beyond that, everything is recomputed.
const NAMES_MAX: usize = 200_000;

/// A part of the configuration that a computation can read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Read {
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
    /// The service accounts that have gateways.
    GatewayAccounts,
    /// All hosts.
    Hosts,
    /// A host by its full name, with its destination rules and virtual services.
    Host(String),
    /// The workloads of a host. They change far more often than the rest, and no route depends on them.
    Workloads(String),
    /// Which domains have hosts.
    Domains,
    /// Which wildcards are hosts.
    Wildcards,
    /// Which pods with a sidecar have an address.
    Pod(String),
    /// Which address ranges have pods with a sidecar.
    PodRanges,
    /// The services that select workloads of a namespace by a label.
    Selector { namespace: String, label: String, value: String },
}

thread_local! {
    static RECORD: RefCell<Option<BTreeSet<Read>>> = const { RefCell::new(None) };
}

/// Everything that a computation has read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadSet(Arc<BTreeSet<Read>>);

/// Records that the running computation reads something.
pub(crate) fn record_read(read: impl FnOnce() -> Read) {
    RECORD.with_borrow_mut(|record| {
        if let Some(record) = record {
            record.insert(read());
        }
    });
}

/// Computes something, and records what that reads. An outer computation has read it, too.
pub(crate) fn recording<T>(compute: impl FnOnce() -> T) -> (T, ReadSet) {
    /// Restores the outer read set, also after a panic.
    struct Outer(Option<BTreeSet<Read>>);
    impl Drop for Outer {
        fn drop(&mut self) {
            RECORD.set(self.0.take());
        }
    }
    let outer = Outer(RECORD.replace(Some(BTreeSet::new())));
    let result = compute();
    let reads = ReadSet(Arc::new(RECORD.take().unwrap_or_default()));
    drop(outer);
    reads.record_read();
    (result, reads)
}

impl ReadSet {
    /// Adds these reads to those of the running computation, which uses their result.
    pub(crate) fn record_read(&self) {
        RECORD.with_borrow_mut(|record| {
            if let Some(record) = record {
                record.extend(self.0.iter().cloned());
            }
        });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Read> {
        self.0.iter()
    }

    /// The full names of the hosts that were looked up.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|read| if let Read::Host(name) = read { Some(&**name) } else { None })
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
        self.parts.insert(read, self.generation);
    }

    /// Records a change of a host, or of all hosts that a pattern covers.
    pub(crate) fn change_hosts(&mut self, pattern: &str) {
        if pattern.starts_with('*') {
            self.patterns.insert(pattern.to_owned(), self.generation);
        } else {
            self.change(Read::Host(pattern.to_owned()));
        }
    }

    pub(super) fn change_all(&mut self) {
        *self = Self { generation: self.generation, all: self.generation, ..Self::default() };
    }

    /// Whether nothing of `reads` has changed after `since`.
    pub(crate) fn are_current(&self, reads: &ReadSet, since: u64) -> bool {
        since >= self.all && reads.0.iter().all(|read| self.last(read) <= since)
    }

    fn last(&self, read: &Read) -> u64 {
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
        assert_eq!((changed.parts, changed.patterns), (vec![host("c")], vec![]));
    }
}
