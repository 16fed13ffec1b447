//! A persistent ordered map: clones share structure, and copy on write.
//!
//! It is the B+ tree of `imbl`. This module adds reference counts, and a difference for values without a cheap `==`.

use std::{borrow::Borrow, fmt};

use imbl::{OrdMap, ordmap::DiffItem};

/// A map from `K` to `V`, ordered by key.
#[derive(Clone)]
pub struct OrderedMap<K, V>(OrdMap<K, Distinct<V>>);

/// A value that equals no other. So `imbl` reports each entry outside the nodes that two maps share.
#[derive(Clone)]
struct Distinct<V>(V);

impl<V> PartialEq for Distinct<V> {
    fn eq(&self, _: &Self) -> bool {
        false
    }
}

/// The value of a key in the older and the newer of two maps.
pub(crate) struct Difference<K, V> {
    pub(crate) key: K,
    pub(crate) before: Option<V>,
    pub(crate) after: Option<V>,
}

impl<K, V> Default for OrderedMap<K, V> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for OrderedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord, V> OrderedMap<K, V> {
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, &value.0))
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.0.keys()
    }

    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.0.values().map(|value| &value.0)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map(|value| &value.0)
    }

    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.0.contains_key(key)
    }

    /// All entries from `key` on.
    pub(crate) fn from(&self, key: &K) -> impl Iterator<Item = (&K, &V)> + use<'_, K, V> {
        self.0.range::<_, K>(key..).map(|(key, value)| (key, &value.0))
    }
}

impl<K: Ord + Clone, V: Clone> OrderedMap<K, V> {
    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.0.insert(key, Distinct(value));
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        // The key is looked up first, because `imbl` would copy the shared tree nodes even for a missing key.
        if self.0.contains_key(key) {
            self.0.remove(key);
        }
    }

    /// What differs from `before`, ordered by key. `is_same` compares two values. For two maps with a common ancestor,
    /// the cost is proportional to their difference.
    pub(crate) fn differences(&self, before: &Self, is_same: impl Fn(&V, &V) -> bool) -> Vec<Difference<K, V>> {
        let differences = before.0.diff(&self.0).filter_map(|item| {
            let (key, before, after) = match item {
                DiffItem::Add(key, new) => (key, None, Some(&new.0)),
                DiffItem::Remove(key, old) => (key, Some(&old.0), None),
                DiffItem::Update { old: (_, old), new: (_, new) } if is_same(&old.0, &new.0) => return None,
                DiffItem::Update { old: (_, old), new: (key, new) } => (key, Some(&old.0), Some(&new.0)),
            };
            Some(Difference { key: key.clone(), before: before.cloned(), after: after.cloned() })
        });
        differences.collect()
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
