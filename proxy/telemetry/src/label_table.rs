//! Interns label sets as IDs.
//!
//! - Each new label set gets a new ID, also when it takes the slot of an expired one. So an ID that has outlived its
//!   label set reads as the first set, and never as that of another peer.

use std::{borrow::Borrow, hash::Hash, mem, sync::Arc};

use foldhash::{HashMap, HashSet};

/// Label sets with their IDs. Equal ones share an ID.
pub(crate) struct LabelTable<T: ?Sized> {
    ids: HashMap<Arc<T>, u32>,
    all: HashMap<u32, Arc<T>>,
    /// The IDs that the next [`Self::expire`] keeps in any case.
    kept: HashSet<u32>,
    last_id: u32,
    max: usize,
}

impl<T: Eq + Hash + ?Sized> LabelTable<T> {
    /// The references of the table itself to a label set: one in each of its maps.
    const OWN_REFERENCES: usize = 2;

    /// A table with a first set, whose ID is 0. That set never expires.
    pub(crate) fn new(first: impl Into<Arc<T>>, max: usize) -> Self {
        let first = first.into();
        let ids = HashMap::from_iter([(first.clone(), 0)]);
        Self { ids, all: HashMap::from_iter([(0, first)]), kept: HashSet::default(), last_id: 0, max }
    }

    /// The ID of a label set, which is added if it is new. `None` if the table is full.
    pub(crate) fn intern(&mut self, labels: impl Borrow<T> + Into<Arc<T>>) -> Option<u32> {
        let has_capacity = self.all.len() < self.max;
        self.ids.get::<T>(labels.borrow()).copied().or_else(|| has_capacity.then(|| self.intern_unbounded(labels)))
    }

    /// Interns a label set even if the table is full, for the few sets that must have an ID.
    pub(crate) fn intern_unbounded(&mut self, labels: impl Into<Arc<T>>) -> u32 {
        let labels = labels.into();
        if let Some(id) = self.ids.get(&labels) {
            return *id;
        }
        // With the default limits, a full table of new sets in each interval uses up the IDs after 49 years.
        let Some(id) = self.last_id.checked_add(1) else { return 0 };
        self.last_id = id;
        self.all.insert(id, labels.clone());
        self.ids.insert(labels, id);
        id
    }

    /// The label set with an ID. It does not expire while the caller holds the result.
    pub(crate) fn get(&self, id: u32) -> Arc<T> {
        self.all.get(&id).unwrap_or_else(|| &self.all[&0]).clone()
    }

    /// Exempts a label set from the next [`Self::expire`].
    pub(crate) fn keep(&mut self, id: u32) {
        self.kept.insert(id);
    }

    /// Removes the label sets that are neither kept, nor held outside the table, nor permanent.
    pub(crate) fn expire(&mut self, is_permanent: impl Fn(&T) -> bool) {
        let kept = mem::take(&mut self.kept);
        self.all.retain(|id, labels| {
            *id == 0 || kept.contains(id) || Arc::strong_count(labels) > Self::OWN_REFERENCES || is_permanent(labels)
        });
        self.ids.retain(|_, id| self.all.contains_key(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_labels_share_an_id_and_ids_are_bounded() {
        let mut table = LabelTable::new("", 2);
        assert_eq!((table.intern("one"), table.intern("one")), (Some(1), Some(1)));
        assert_eq!((table.intern("two"), table.intern("")), (None, Some(0)));
        assert_eq!(table.intern_unbounded("two"), 2);
        assert_eq!((*table.get(1), *table.get(7)), ("one", ""));
    }

    #[test]
    fn an_expired_set_frees_its_slot_but_not_its_id() {
        let mut table = LabelTable::<&str>::new("", 5);
        let ids = ["held", "kept", "permanent", "idle"].map(|labels| table.intern(labels).unwrap());
        let held = table.get(ids[0]);
        table.keep(ids[1]);
        assert_eq!(table.intern("new"), None);
        table.expire(|labels| *labels == "permanent");
        assert_eq!(table.intern("new"), Some(5));
        assert_eq!(ids.map(|id| *table.get(id)), ["held", "kept", "permanent", ""]);
        drop(held);
        table.expire(|_| false);
        assert_eq!(ids.map(|id| *table.get(id)), [""; 4]);
    }
}
