//! Persistent maps: a clone takes constant time, and a change copies only the path to its key. So the next version of a
//! configuration shares all that has not changed with the version that requests still use.

use std::{borrow::Borrow, hash::Hash, sync::Arc};

/// A persistent hash map with a hasher that is fast enough for the request path.
pub type PersistentMap<K, V> =
    imbl::GenericHashMap<K, V, foldhash::fast::RandomState, imbl::shared_ptr::DefaultSharedPtr>;

/// A persistent map that counts the references to each key. An entry stays until its last reference is released.
#[derive(Clone, Debug)]
pub struct CountedMap<K, V = ()>(PersistentMap<K, (usize, V)>);

impl<K, V> Default for CountedMap<K, V> {
    fn default() -> Self {
        Self(PersistentMap::default())
    }
}

impl<K: Hash + Eq + Clone, V: Clone> CountedMap<K, V> {
    /// Adds a reference, and returns whether it is the first one. Only then is `value` called.
    pub fn acquire(&mut self, key: K, value: impl FnOnce() -> V) -> bool {
        let (count, _) = self.0.entry(key).or_insert_with(|| (0, value()));
        *count += 1;
        *count == 1
    }

    /// Removes a reference, and returns whether it was the last one.
    pub fn release<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        let Some((count, _)) = self.0.get_mut(key) else { return false };
        *count -= 1;
        *count == 0 && self.0.remove(key).is_some()
    }

    /// The value that the first reference to a key has created.
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map(|(_, value)| value)
    }

    /// The keys that have a reference, in any order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &K> {
        self.0.keys()
    }
}

impl CountedMap<Arc<str>> {
    /// Whether anything refers to this name.
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}
