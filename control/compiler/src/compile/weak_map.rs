//! A cache of weak references, by which proxies share compiled results.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

/// A map whose entries are dropped with the last user of their value. Proxies choose the keys, by their labels and
/// hosts.
#[derive(Debug)]
pub(super) struct WeakMap<K, V>(Mutex<Entries<K, V>>);

#[derive(Debug)]
struct Entries<K, V> {
    values: BTreeMap<K, Weak<V>>,
    /// With more keys than this, those without a value are removed.
    keys_max: usize,
}

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self(Mutex::new(Entries { values: BTreeMap::new(), keys_max: 0 }))
    }
}

impl<K: Ord, V> WeakMap<K, V> {
    /// The value of `key` if it `is_valid`, else a new one. No lock is held while it is made.
    pub(super) fn get_or_insert_with(
        &self,
        key: K,
        is_valid: impl FnOnce(&V) -> bool,
        make: impl FnOnce() -> V,
    ) -> Arc<V> {
        self.get(&key).filter(|value| is_valid(value)).unwrap_or_else(|| self.insert(key, make()))
    }

    pub(super) fn get(&self, key: &K) -> Option<Arc<V>> {
        self.0.lock().values.get(key)?.upgrade()
    }

    pub(super) fn insert(&self, key: K, value: V) -> Arc<V> {
        let value = Arc::new(value);
        let mut entries = self.0.lock();
        entries.values.insert(key, Arc::downgrade(&value));
        if entries.values.len() > entries.keys_max {
            entries.values.retain(|_, value| value.strong_count() > 0);
            entries.keys_max = 2 * entries.values.len() + 100;
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_values_are_shared_and_unused_ones_evicted() {
        let map = WeakMap::default();
        let get = |key| map.get_or_insert_with(key, |()| true, || ());
        let used = get(0);
        (1..500).map(get).for_each(drop);
        assert!(Arc::ptr_eq(&used, &get(0)));
        assert!(map.0.lock().values.len() < 200);
    }
}
