//! The accepted resources of a type that warms: clusters, route tables or listeners.
//!
//! A build visits only the *pending* names. A name is pending from a change of its resource, or of what that resource
//! is built from, until the active snapshot shows that change.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};

use xds::PersistentMap;

/// The resources of one type that are in use, by name.
pub(super) type Active<T> = PersistentMap<Arc<str>, Arc<T>>;

/// The newest version of each resource of one type.
pub(super) struct Accepted<T> {
    /// Each resource, and until when it may be warming.
    pub(super) newest: BTreeMap<Arc<str>, (Arc<T>, Instant)>,
    pub(super) pending: BTreeSet<Arc<str>>,
}

impl<T> Accepted<T> {
    pub(super) fn new() -> Self {
        Self { newest: BTreeMap::new(), pending: BTreeSet::new() }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Arc<T>> {
        self.newest.get(name).map(|(resource, _)| resource)
    }

    /// Replaces a resource, or removes it if `new` is `None`. Returns its previous version.
    pub(super) fn set(&mut self, name: Arc<str>, new: Option<(Arc<T>, Instant)>) -> Option<Arc<T>> {
        self.pending.insert(name.clone());
        let old = if let Some(new) = new { self.newest.insert(name, new) } else { self.newest.remove(&name) };
        old.map(|(resource, _)| resource)
    }

    /// The successor of `active`. A new resource replaces the active one once it `is_ready`, or may wait no longer.
    pub(super) fn activate(
        &self,
        active: &Active<T>,
        is_ready: impl Fn(&T) -> bool,
        may_wait: &mut impl FnMut(Instant) -> bool,
    ) -> Active<T> {
        let mut next = active.clone();
        for name in &self.pending {
            match self.newest.get(name) {
                None => drop(next.remove(name)),
                Some((resource, deadline)) if is_ready(resource) || !may_wait(*deadline) => {
                    next.insert(name.clone(), resource.clone());
                }
                Some(_) => {}
            }
        }
        next
    }

    /// The accepted resources whose newest version is not in `active`.
    pub(super) fn warming<'a>(&'a self, active: &'a Active<T>) -> impl Iterator<Item = &'a Arc<str>> {
        self.pending
            .iter()
            .filter(|name| self.newest.contains_key(*name) && !is_same(self.get(name), active.get(*name)))
    }

    /// Ends the pending state of the names for which `active` has the newest version, or lacks a removed one.
    pub(super) fn settle(&mut self, active: &Active<T>) {
        self.pending.retain(|name| !is_same(self.newest.get(name).map(|(newest, _)| newest), active.get(name)));
    }

    /// The `active` resources that are about to be replaced or removed, or all of them if `takes_all`.
    pub(super) fn outdated<'a>(&self, active: &'a Active<T>, takes_all: bool) -> Vec<&'a Arc<T>> {
        if takes_all {
            active.values().collect()
        } else {
            self.pending.iter().filter_map(|name| active.get(name)).collect()
        }
    }
}

/// Whether both are the same version of a resource, or both are missing.
pub(super) fn is_same<T>(one: Option<&Arc<T>>, other: Option<&Arc<T>>) -> bool {
    one.map(Arc::as_ptr) == other.map(Arc::as_ptr)
}
