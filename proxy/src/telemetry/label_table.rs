//! Interns sets of labels as numbers.

use std::{collections::HashMap, hash::Hash, sync::Arc};

/// Sets of labels with their numbers. Equal ones share a number.
pub(super) struct LabelTable<T> {
    numbers: HashMap<Arc<T>, u32>,
    all: Vec<Arc<T>>,
    max: usize,
}

impl<T: Eq + Hash> LabelTable<T> {
    /// A table with a first set, whose number is 0.
    pub(super) fn new(first: T, max: usize) -> Self {
        let first = Arc::new(first);
        Self { numbers: HashMap::from([(first.clone(), 0)]), all: vec![first], max }
    }

    /// `None` if the table is full.
    pub(super) fn intern(&mut self, labels: T) -> Option<u32> {
        let has_capacity = self.all.len() < self.max;
        self.numbers.get(&labels).copied().or_else(|| has_capacity.then(|| self.intern_unbounded(labels)))
    }

    /// For the few sets that must have a number.
    pub(super) fn intern_unbounded(&mut self, labels: T) -> u32 {
        if let Some(number) = self.numbers.get(&labels) {
            return *number;
        }
        let number = u32::try_from(self.all.len()).unwrap_or(u32::MAX);
        let labels = Arc::new(labels);
        self.all.push(labels.clone());
        self.numbers.insert(labels, number);
        number
    }

    pub(super) fn get(&self, number: u32) -> Arc<T> {
        self.all.get(number as usize).unwrap_or(&self.all[0]).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_labels_share_a_number_and_numbers_are_bounded() {
        let mut table = LabelTable::new("", 2);
        assert_eq!((table.intern("one"), table.intern("one")), (Some(1), Some(1)));
        assert_eq!((table.intern("two"), table.intern("")), (None, Some(0)));
        assert_eq!(table.intern_unbounded("two"), 2);
        assert_eq!((*table.get(1), *table.get(7)), ("one", ""));
    }
}
