//! Finds the results that a later revision has made stale, by what each of them has read.

use std::{collections::BTreeSet, hash::Hash, sync::Arc};

use super::{ChangeSet, Changes, Mesh, ReadSet, ReadSetIndex};

/// Finds the results that a later configuration may change, such as statuses. The caller names each by a key.
#[derive(Debug)]
pub struct StaleResults<K> {
    /// Those of the configuration that the results were computed from.
    changes: Option<Arc<Changes>>,
    index: ReadSetIndex<K>,
}

impl<K> Default for StaleResults<K> {
    fn default() -> Self {
        Self { changes: None, index: ReadSetIndex::default() }
    }
}

impl<K: Clone + Ord + Hash> StaleResults<K> {
    /// Advances to `later`, which descends from the last configuration. Returns the results to compute again.
    pub fn advance_to(&mut self, later: &Mesh) -> BTreeSet<K> {
        let earlier = self.changes.replace(later.changes.clone());
        match earlier.and_then(|earlier| later.changes.since(&earlier)) {
            Some(changed) => self.index.of(&changed),
            None => self.index.reads.keys().cloned().collect(),
        }
    }

    /// The results that have read any of these parts.
    pub(crate) fn readers_of(&self, parts: &ChangeSet) -> BTreeSet<K> {
        self.index.of(parts)
    }

    /// Records what a result has read of the current configuration. `None` if the result no longer exists.
    pub fn set(&mut self, key: K, reads: Option<ReadSet>) {
        self.index.remove(&key);
        if let Some(reads) = reads {
            self.index.insert(key, reads);
        }
    }
}
