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
    /// A current value: `last`, which the caller has used so far, or that of `key`, or a new one. `make` gets an
    /// earlier value to reuse parts of. A new caller starts from the value of another. No lock is held meanwhile.
    pub(super) fn update(
        &self,
        last: Option<&Arc<V>>,
        key: impl FnOnce() -> K,
        is_current: impl Fn(&V) -> bool,
        make: impl FnOnce(&K, Option<&V>) -> V,
    ) -> Arc<V> {
        if let Some(last) = last.filter(|last| is_current(last)) {
            return last.clone();
        }
        let key = key();
        match self.get(&key) {
            Some(shared) if is_current(&shared) => shared,
            shared => {
                let value = make(&key, last.or(shared.as_ref()).map(Arc::as_ref));
                self.insert(key, value)
            }
        }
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
        let get = |key| map.update(None, || key, |()| true, |_, _| ());
        let used = get(0);
        (1..500).map(get).for_each(drop);
        assert!(Arc::ptr_eq(&used, &get(0)));
        assert!(map.0.lock().values.len() < 200);
    }
}
