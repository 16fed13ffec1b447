//! Interns label sets as IDs.

use std::{borrow::Borrow, hash::Hash, sync::Arc};

use foldhash::HashMap;

/// Label sets with their IDs. Equal ones share an ID.
pub(crate) struct LabelTable<T: ?Sized> {
    ids: HashMap<Arc<T>, u32>,
    all: Vec<Arc<T>>,
    max: usize,
}

impl<T: Eq + Hash + ?Sized> LabelTable<T> {
    /// A table with a first set, whose ID is 0.
    pub(crate) fn new(first: impl Into<Arc<T>>, max: usize) -> Self {
        let first = first.into();
        Self { ids: HashMap::from_iter([(first.clone(), 0)]), all: vec![first], max }
    }

    /// `None` if the table is full.
    pub(crate) fn intern(&mut self, labels: impl Borrow<T> + Into<Arc<T>>) -> Option<u32> {
        let has_capacity = self.all.len() < self.max;
        self.ids.get::<T>(labels.borrow()).copied().or_else(|| has_capacity.then(|| self.intern_unbounded(labels)))
    }

    /// For the few sets that must have an ID.
    pub(crate) fn intern_unbounded(&mut self, labels: impl Into<Arc<T>>) -> u32 {
        let labels = labels.into();
        if let Some(id) = self.ids.get(&labels) {
            return *id;
        }
        let id = u32::try_from(self.all.len()).unwrap_or(u32::MAX);
        self.all.push(labels.clone());
        self.ids.insert(labels, id);
        id
    }

    pub(crate) fn get(&self, id: u32) -> Arc<T> {
        self.all.get(id as usize).unwrap_or(&self.all[0]).clone()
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
}
