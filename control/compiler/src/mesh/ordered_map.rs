//! A persistent ordered map: clones share structure, and copy on write.
//!
//! - Entries are in chunks, ordered by key. A change copies one chunk, so its cost hardly grows with the map.
//! - Two maps with a common ancestor are compared by their chunks: the cost is proportional to their difference.

use std::{cmp::Ordering, fmt, sync::Arc};

/// Maximum number of entries of a chunk. A full one is split.
const CHUNK_MAX: usize = 64;

type Chunk<K, V> = Arc<Vec<(K, V)>>;

/// A map from `K` to `V`, ordered by key. No chunk is empty.
#[derive(Clone)]
pub struct OrderedMap<K, V> {
    chunks: Arc<Vec<Chunk<K, V>>>,
}

/// The value of a key in the older and the newer of two maps.
pub(crate) struct Difference<K, V> {
    pub(crate) key: K,
    pub(crate) before: Option<V>,
    pub(crate) after: Option<V>,
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Arc::default() }
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for OrderedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K, V> OrderedMap<K, V> {
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }
}

impl<K: Ord + Clone, V: Clone> OrderedMap<K, V> {
    /// The chunk that has the key if any does.
    fn chunk<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: std::borrow::Borrow<Q>,
    {
        self.chunks.partition_point(|chunk| chunk[0].0.borrow() <= key).saturating_sub(1)
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: std::borrow::Borrow<Q>,
    {
        let chunk = self.chunks.get(self.chunk(key))?;
        let at = chunk.binary_search_by(|(known, _)| known.borrow().cmp(key)).ok()?;
        Some(&chunk[at].1)
    }

    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: std::borrow::Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// All entries from `key` on.
    pub(crate) fn from(&self, key: &K) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V> {
        let index = self.chunk(key);
        let skipped = self.chunks.get(index).map_or(0, |chunk| chunk.partition_point(|(known, _)| known < key));
        let entries = self.chunks.iter().skip(index).flat_map(|chunk| chunk.iter());
        entries.skip(skipped).map(|(key, value)| (key, value))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let index = self.chunk(&key);
        let chunks = Arc::make_mut(&mut self.chunks);
        let Some(chunk) = chunks.get_mut(index) else { return chunks.push(Arc::new(vec![(key, value)])) };
        let chunk = Arc::make_mut(chunk);
        match chunk.binary_search_by(|(known, _)| known.cmp(&key)) {
            Ok(at) => chunk[at].1 = value,
            Err(at) => {
                chunk.insert(at, (key, value));
                if chunk.len() > CHUNK_MAX {
                    let rest = chunk.split_off(CHUNK_MAX / 2);
                    chunk.shrink_to_fit();
                    chunks.insert(index + 1, Arc::new(rest));
                }
            }
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q)
    where
        K: std::borrow::Borrow<Q>,
    {
        let index = self.chunk(key);
        let Some(chunk) = self.chunks.get(index) else { return };
        let Ok(at) = chunk.binary_search_by(|(known, _)| known.borrow().cmp(key)) else { return };
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks[index].len() == 1 {
            chunks.remove(index);
        } else {
            Arc::make_mut(&mut chunks[index]).remove(at);
        }
    }

    /// What differs from `before`, ordered by key. `is_same` compares two values.
    pub(crate) fn differences(&self, before: &Self, is_same: impl Fn(&V, &V) -> bool) -> Vec<Difference<K, V>> {
        let mut old_chunks = before.chunks.iter();
        let mut new_chunks = self.chunks.iter();
        let (mut old, mut new): (&[_], &[_]) = (&[], &[]);
        let mut found = Vec::new();
        loop {
            for (entries, chunks) in [(&mut old, &mut old_chunks), (&mut new, &mut new_chunks)] {
                if entries.is_empty() {
                    *entries = chunks.next().map_or(&[], |chunk| chunk);
                }
            }
            let (key, order) = match (old.first(), new.first()) {
                (None, None) => break,
                _ if std::ptr::eq(old, new) => {
                    (old, new) = (&[], &[]);
                    continue;
                }
                (Some((key, _)), None) => (key, Ordering::Less),
                (None, Some((key, _))) => (key, Ordering::Greater),
                (Some((left, _)), Some((right, _))) => match left.cmp(right) {
                    Ordering::Less => (left, Ordering::Less),
                    order => (right, order),
                },
            };
            let before = order.is_le().then(|| old.split_off_first()).flatten().map(|(_, value)| value);
            let after = order.is_ge().then(|| new.split_off_first()).flatten().map(|(_, value)| value);
            if !before.zip(after).is_some_and(|(before, after)| is_same(before, after)) {
                found.push(Difference { key: key.clone(), before: before.cloned(), after: after.cloned() });
            }
        }
        found
    }
}

impl<K: Ord + Clone> OrderedMap<K, usize> {
    /// Adds `delta` to the reference count of `key`. Returns whether the key was added or removed.
    pub(crate) fn count(&mut self, key: K, delta: isize) -> bool {
        let before = self.get(&key).copied().unwrap_or_default();
        let now = before.saturating_add_signed(delta);
        if now == 0 {
            self.remove(&key);
        } else {
            self.insert(key, now);
        }
        before == 0 || now == 0
    }

    /// Adds one reference to each key.
    pub(crate) fn add_all(&mut self, keys: impl IntoIterator<Item = K>) {
        for key in keys {
            self.count(key, 1);
        }
    }

    /// The keys that only one of the two maps has.
    pub(crate) fn symmetric_difference(&self, other: &Self) -> impl Iterator<Item = K> + use<K> {
        self.differences(other, |_, _| true).into_iter().map(|difference| difference.key)
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for OrderedMap<K, V> {
    fn extend<T: IntoIterator<Item = (K, V)>>(&mut self, entries: T) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_agrees_with_a_map_of_the_standard_library(
            first in prop::collection::vec((0_u16..600, any::<Option<u8>>()), 0..900),
            then in prop::collection::vec((0_u16..600, any::<Option<u8>>()), 0..20),
        ) {
            let mut map = OrderedMap::default();
            let mut model = BTreeMap::new();
            let apply = |map: &mut OrderedMap<u16, u8>, model: &mut BTreeMap<u16, u8>, changes: &[(u16, Option<u8>)]| {
                for (key, value) in changes {
                    if let Some(value) = value {
                        map.insert(*key, *value);
                        model.insert(*key, *value);
                    } else {
                        map.remove(key);
                        model.remove(key);
                    }
                }
            };
            apply(&mut map, &mut model, &first);
            let before = map.clone();
            let known = model.clone();
            apply(&mut map, &mut model, &then);
            prop_assert!(map.iter().eq(model.iter()) && before.iter().eq(known.iter()));
            prop_assert!(map.from(&300).eq(model.range(300..)));
            for key in 0..600 {
                prop_assert_eq!(map.get(&key), model.get(&key));
            }
            let differences = map.differences(&before, |old, new| old == new);
            let found: Vec<_> = differences.into_iter().map(|found| (found.key, found.before, found.after)).collect();
            let expected = (0..600).map(|key| (key, known.get(&key).copied(), model.get(&key).copied()));
            prop_assert_eq!(found, expected.filter(|(_, before, after)| before != after).collect::<Vec<_>>());
        }
    }
}
