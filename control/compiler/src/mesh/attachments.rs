//! Finds the resources that attach to another one: the routes of a Gateway, the policies of a Service.

use std::{cmp::Ordering, sync::Arc};

use resources::{Id, Kind, StoredResource};

use super::{OrderedMap, parents::parents};

/// Resources by their parent. The parent need not exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Attachments {
    all: Arc<ByParent>,
    /// A Gateway may have thousands of routes. This finds its listener sets without visiting those.
    listener_sets: Arc<ByParent>,
}

type ByParent = OrderedMap<Id, Attached>;

/// The resources that attach to one parent.
pub(crate) type Attached = OrderedMap<ByAge, Arc<StoredResource>>;

/// Orders resources by their precedence: the oldest first.
#[derive(Clone, Debug)]
pub(crate) struct ByAge(pub(crate) Arc<StoredResource>);

impl Ord for ByAge {
    fn cmp(&self, other: &Self) -> Ordering {
        let [own, other] = [&self.0, &other.0].map(|stored| {
            let Id { kind, namespace, name } = stored.id();
            // Of two resources with the same age, Istio compares the names first, and the Gateway API the namespaces.
            let names = if *kind == Kind::VirtualService { [name, namespace] } else { [namespace, name] };
            (stored.creation(), names, kind)
        });
        own.cmp(&other)
    }
}

impl PartialOrd for ByAge {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByAge {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByAge {}

impl Attachments {
    /// Applies the change of one resource.
    pub(super) fn replace(&mut self, before: Option<&Arc<StoredResource>>, after: Option<&Arc<StoredResource>>) {
        for (stored, is_added) in before.map(|old| (old, false)).into_iter().chain(after.map(|new| (new, true))) {
            for parent in parents(stored) {
                if stored.id().kind == Kind::ListenerSet {
                    update(&mut self.listener_sets, parent.clone(), stored, is_added);
                }
                update(&mut self.all, parent, stored, is_added);
            }
        }
    }

    /// The resources that name `parent`, in the order of [`ByAge`].
    pub(super) fn of(&self, parent: &Id) -> Vec<&StoredResource> {
        list(&self.all, parent)
    }

    /// The resources that name `parent`, as a map.
    pub(super) fn index_of(&self, parent: &Id) -> Attached {
        self.all.get(parent).cloned().unwrap_or_default()
    }

    /// The listener sets that name `gateway` as their parent.
    pub(super) fn listener_sets(&self, gateway: &Id) -> Vec<&StoredResource> {
        list(&self.listener_sets, gateway)
    }
}

fn update(index: &mut Arc<ByParent>, parent: Id, stored: &Arc<StoredResource>, is_added: bool) {
    let index = Arc::make_mut(index);
    let mut attached = index.get(&parent).cloned().unwrap_or_default();
    let key = ByAge(stored.clone());
    if is_added {
        attached.insert(key, stored.clone());
    } else {
        attached.remove(&key);
    }
    if attached.len() == 0 { index.remove(&parent) } else { index.insert(parent, attached) }
}

fn list<'a>(index: &'a ByParent, parent: &Id) -> Vec<&'a StoredResource> {
    index.get(parent).into_iter().flat_map(OrderedMap::values).map(Arc::as_ref).collect()
}
