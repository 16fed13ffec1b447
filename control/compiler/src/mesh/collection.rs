//! A keyed collection: results by key, each with what it has read. Source: Istio's `pkg/kube/krt`.
//!
//! Owns: the results, and the index from each read to the keys that depend on it.
//! In:   the [`Changes`] of a later configuration, and a function that computes one result.
//! Out:  the results that were added, computed again or removed.
//!
//! - An update visits only the keys that a change has marked. So its cost does not depend on the number of the others.
//! - A clone shares its memory with the original. So a stream that is behind can go on from an older version.

use std::{collections::BTreeSet, fmt::Debug, sync::Arc};

use super::{ChangeSet, Changes, Difference, IndexedReads, OrderedMap, Read, ReadSet, record_indexed, recording_apart};

/// Results by key. With the default `V`, the caller keeps the results itself, and only asks which of them are stale.
#[derive(Clone, Debug)]
pub struct Collection<K: Ord, V = ()> {
    /// The generation of the configuration that the results were computed from.
    generation: u64,
    entries: OrderedMap<K, Arc<Entry<V>>>,
    /// The hash of each dependency, with the key of a result that has read it. A hash collision only repeats a
    /// computation. The key is `None` only in the lower bound of a range query.
    readers: OrderedMap<(u64, Option<K>), ()>,
    /// The read sets that have indexes of their own. Each change is looked up in each of them.
    indexed: OrderedMap<K, ReadSet>,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    /// The fingerprints of its reads.
    reads: Box<[u64]>,
    /// The hosts among its reads. A change of a wildcard affects hosts that it does not name.
    hosts: Box<[Box<str>]>,
}

/// What a computation depends on after it has updated a collection.
#[derive(Debug)]
struct Updated<K: Ord, V> {
    collection: Collection<K, V>,
    /// What was read to find new keys.
    of_keys: ReadSet,
}

impl<K: Ord, V> Default for Collection<K, V> {
    fn default() -> Self {
        Self {
            generation: 0,
            entries: OrderedMap::default(),
            readers: OrderedMap::default(),
            indexed: OrderedMap::default(),
        }
    }
}

impl<K: Clone + Ord, V> Collection<K, V> {
    /// Advances to the configuration of `changes`, which descends from the last one. Returns the keys whose results the
    /// caller has to [insert](Self::insert) again, or to remove.
    pub fn advance_to(&mut self, changes: &Changes) -> BTreeSet<K> {
        let stale = self.stale(changes);
        self.generation = changes.generation();
        stale
    }

    /// Stores a result with what it has read of the current configuration.
    pub fn insert(&mut self, key: K, value: V, reads: &ReadSet) {
        self.remove(&key);
        self.indexed.extend(reads.has_indexed().then(|| (key.clone(), reads.clone())));
        let hosts = reads.listed().filter_map(Read::host).map(Box::from).collect();
        let entry = Entry { value, reads: reads.listed().map(Read::fingerprint).collect(), hosts };
        self.readers.extend(entry.reads.iter().map(|read| ((*read, Some(key.clone())), ())));
        self.entries.insert(key, Arc::new(entry));
    }

    /// Forgets a result that no longer exists.
    pub fn remove(&mut self, key: &K) {
        let Some(entry) = self.entries.get(key) else { return };
        for read in &entry.reads {
            self.readers.remove(&(*read, Some(key.clone())));
        }
        self.entries.remove(key);
        self.indexed.remove(key);
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: std::borrow::Borrow<Q>,
    {
        self.entries.get(key).map(|entry| &entry.value)
    }

    /// All results, in the order of their keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter().map(|(key, entry)| (key, &entry.value))
    }

    /// The keys whose results may differ in the generation of `changes`.
    pub(crate) fn stale(&self, changes: &Changes) -> BTreeSet<K> {
        let since = changes.since(self.generation);
        since.map_or_else(|| self.entries.keys().cloned().collect(), |since| self.readers_of(&since))
    }

    /// The keys whose results have read any of these parts.
    pub(crate) fn readers_of(&self, changed: &ChangeSet) -> BTreeSet<K> {
        self.each_reader_of(changed).cloned().collect()
    }

    fn each_reader_of<'a>(&'a self, changed: &'a ChangeSet) -> impl Iterator<Item = &'a K> {
        let direct = changed.parts.iter().map(Read::fingerprint).flat_map(|read| {
            self.readers
                .from(&(read, None))
                .map_while(move |((other, key), ())| key.as_ref().filter(|_| *other == read))
        });
        // A wildcard has no entry in the index, so this visits all results. Such changes are rare.
        let all = self.entries.iter().take_while(|_| !changed.patterns.is_empty());
        let below = all.filter(|(_, entry)| changed.covers_any(entry.hosts.iter().map(AsRef::as_ref)));
        let indexed = self.indexed.iter().filter(|(_, reads)| reads.is_affected_by(changed));
        direct.chain(below.map(|(key, _)| key)).chain(indexed.map(|(key, _)| key))
    }
}

impl<K: Clone + Ord + Debug + Send + Sync + 'static, V: Clone + Debug + Send + Sync + 'static> Collection<K, V> {
    /// Advances to the generation of `changes`, and computes the stale results again. The running computation then
    /// depends on all results.
    ///
    /// `marked` returns further keys to compute, such as new ones. It gets what has changed, or `None` if that may be
    /// everything. `compute` returns `None` for a key that no longer exists. Nothing computes such a key again until
    /// `marked` returns it.
    pub(crate) fn update(
        &mut self,
        changes: &Changes,
        marked: impl FnOnce(Option<&ChangeSet>) -> BTreeSet<K>,
        mut compute: impl FnMut(&K) -> Option<V>,
    ) -> Vec<Difference<K, V>> {
        let (mut keys, of_keys) = recording_apart(|| marked(changes.since(self.generation).as_ref()));
        keys.append(&mut self.advance_to(changes));
        let replace = |key: K| {
            let before = self.get(&key).cloned();
            let (after, reads) = recording_apart(|| compute(&key));
            match &after {
                Some(value) => self.insert(key.clone(), value.clone(), &reads),
                None => self.remove(&key),
            }
            Difference { key, before, after }
        };
        let differences = keys.into_iter().map(replace).collect();
        record_indexed(Arc::new(Updated { collection: self.clone(), of_keys }));
        differences
    }
}

impl<K: Clone + Ord + Debug + Send + Sync, V: Debug + Send + Sync> IndexedReads for Updated<K, V> {
    fn is_affected_by(&self, changed: &ChangeSet) -> bool {
        self.of_keys.is_affected_by(changed) || self.collection.each_reader_of(changed).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::{record_read, recording};

    /// Each key reads the host with its name. The key `gone` does not exist.
    fn update(collection: &mut Collection<&'static str>, changes: &Changes) -> (Vec<&'static str>, ReadSet) {
        let keys = |changed: Option<&ChangeSet>| {
            record_read(|| Read::Hosts);
            if changed.is_none() { ["a.com", "b.org", "gone"].into() } else { BTreeSet::new() }
        };
        let compute = |key: &&str| {
            record_read(|| Read::Host((*key).to_owned()));
            (*key != "gone").then_some(())
        };
        recording(|| collection.update(changes, keys, compute).into_iter().map(|one| one.key).collect())
    }

    #[test]
    fn a_change_reaches_only_the_keys_that_have_read_it() {
        let mut first = Changes::default().next();
        first.change_all();
        let mut collection = Collection::default();
        let (computed, reads) = update(&mut collection, &first);
        assert_eq!((computed.len(), reads.listed().count()), (3, 0));
        for (host, expected) in [("a.com", &["a.com"][..]), ("*.org", &["b.org"]), ("c.com", &[]), ("gone", &[])] {
            let mut next = first.next();
            next.change_hosts(host);
            assert_eq!(next.are_current(&reads, first.generation()), expected.is_empty(), "{host}");
            assert_eq!(update(&mut collection.clone(), &next.next()).0, expected, "{host}");
        }
        let mut with_new_key = first.next();
        with_new_key.change(Read::Hosts);
        assert!(!with_new_key.are_current(&reads, first.generation()));
    }
}
