//! Results that several computations on one snapshot share.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use super::{ReadSet, recording};

/// Values by key, each with what it has read.
pub(crate) struct Memo<K, V>(RefCell<BTreeMap<K, (Arc<V>, ReadSet)>>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<K: Ord, V> Memo<K, V> {
    /// Computes the value of a key once. Each caller depends on what that computation has read. `compute` must not use
    /// this memo.
    pub(crate) fn get(&self, key: K, compute: impl FnOnce() -> V) -> Arc<V> {
        let mut values = self.0.borrow_mut();
        let (value, reads) = values.entry(key).or_insert_with(|| recording(|| Arc::new(compute())));
        reads.record_read();
        value.clone()
    }
}
