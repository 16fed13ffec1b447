//! The names of one resource type that the proxy subscribes to, kept by reference counts.

use std::{collections::BTreeSet, mem, sync::Arc};

use xds::CountedMap;

/// The names that accepted resources refer to, and how they differ from those that the xDS stream has subscribed to.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    pub(crate) names: CountedMap<Arc<str>>,
    added: BTreeSet<Arc<str>>,
    dropped: BTreeSet<Arc<str>>,
}

impl Subscription {
    pub(super) fn acquire(&mut self, name: &Arc<str>) {
        if self.names.acquire(name.clone(), || ()) && !self.dropped.remove(name) {
            self.added.insert(name.clone());
        }
    }

    pub(super) fn release(&mut self, name: &Arc<str>) {
        if self.names.release(name) && !self.added.remove(name) {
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
        self.dropped.is_empty() && self.added.len() == self.names.keys().len()
    }

    /// The names to subscribe to, and those to unsubscribe from. The caller has to send them.
    pub(crate) fn take_changes(&mut self) -> [Vec<String>; 2] {
        [&mut self.added, &mut self.dropped].map(|names| mem::take(names).iter().map(ToString::to_string).collect())
    }
}
