//! The names of one resource type that the proxy subscribes to, kept by reference counts.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
    sync::Arc,
};

/// The names that accepted resources refer to, and how they differ from those that the xDS stream has subscribed to.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    /// The number of references to each name. No snapshot shares this map, and a persistent one is several times as
    /// large.
    pub(crate) names: HashMap<Arc<str>, usize>,
    added: BTreeSet<Arc<str>>,
    dropped: BTreeSet<Arc<str>>,
}

impl Subscription {
    pub(super) fn acquire(&mut self, name: &Arc<str>) {
        let count = self.names.entry(name.clone()).or_default();
        *count += 1;
        if *count == 1 && !self.dropped.remove(name) {
            self.added.insert(name.clone());
        }
    }

    pub(super) fn release(&mut self, name: &Arc<str>) {
        let Some(count) = self.names.get_mut(name) else { return };
        *count -= 1;
        if *count == 0 && self.names.remove(name).is_some() && !self.added.remove(name) {
            self.dropped.insert(name.clone());
        }
    }

    /// Begins a new stream, which has subscribed to nothing.
    pub(crate) fn restart(&mut self) {
        self.added = self.names.keys().cloned().collect();
        self.dropped.clear();
    }

    /// Whether the stream has subscribed to no name so far.
    pub(crate) fn is_unsent(&self) -> bool {
        self.dropped.is_empty() && self.added.len() == self.names.len()
    }

    /// The names to subscribe to, and those to unsubscribe from. The caller has to send them.
    pub(crate) fn take_changes(&mut self) -> [Vec<String>; 2] {
        [&mut self.added, &mut self.dropped].map(|names| mem::take(names).iter().map(ToString::to_string).collect())
    }
}
