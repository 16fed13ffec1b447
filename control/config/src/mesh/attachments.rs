//! Finds the resources that attach to another one: the routes of a Gateway, the policies of a Service.

use std::sync::Arc;

use resources::{
    Id, Kind, MESH, StoredResource,
    kinds::{gateway::gateway_id, virtual_service::VirtualService},
};

use super::{
    ChangedResource, Changes, OrderedMap, Read, Snapshot, gateway_api, hosts::declared_hosts, instance_names, rollouts,
};

/// Resources by their parent and their own name. The parent need not exist.
#[derive(Clone, Debug, Default)]
pub(super) struct Attachments(Arc<OrderedMap<Key, Arc<StoredResource>>>);

/// No entry has `None`, which marks where those of a parent start.
type Key = (Id, Option<Id>);

impl Attachments {
    /// Applies the change of one resource.
    pub(super) fn replace(&mut self, before: Option<&Arc<StoredResource>>, after: Option<&Arc<StoredResource>>) {
        if let Some(before) = before {
            keys(before).for_each(|key| Arc::make_mut(&mut self.0).remove(&key));
        }
        if let Some(after) = after {
            keys(after).for_each(|key| Arc::make_mut(&mut self.0).insert(key, after.clone()));
        }
    }

    /// The resources that name `parent`: the oldest first, then by namespace and name, as the Gateway API orders them.
    pub(super) fn of(&self, parent: &Id) -> Vec<&StoredResource> {
        oldest_first(self.0.from(&(parent.clone(), None)).take_while(|((other, _), _)| other == parent))
    }

    /// Those of one kind.
    pub(super) fn of_kind(&self, parent: &Id, kind: Kind) -> Vec<&StoredResource> {
        let from_first =
            self.0.from(&(parent.clone(), Some(Id { kind, namespace: String::new(), name: String::new() })));
        oldest_first(from_first.take_while(|((other, _), stored)| other == parent && stored.id().kind == kind))
    }
}

fn oldest_first<'a>(entries: impl Iterator<Item = (&'a Key, &'a Arc<StoredResource>)>) -> Vec<&'a StoredResource> {
    let mut found: Vec<_> = entries.map(|(_, stored)| &**stored).collect();
    found.sort_by_cached_key(|stored| (stored.creation(), &stored.id().namespace, &stored.id().name));
    found
}

fn parents(stored: &StoredResource) -> Vec<Id> {
    if let Some(parent) = rollouts::parent(stored.id()).or_else(|| instance_names::parent(stored.id())) {
        return vec![parent];
    }
    let Some(service) = stored.spec::<VirtualService>() else { return gateway_api::parents(stored) };
    service.gateways.iter().filter(|name| *name != MESH).map(|name| gateway_id(name, &stored.id().namespace)).collect()
}

fn keys(stored: &StoredResource) -> impl Iterator<Item = Key> {
    parents(stored).into_iter().map(|parent| (parent, Some(stored.id().clone())))
}

/// Records which parents, and which of their hosts, have other attachments now.
pub(super) fn record_changes(snapshot: &Snapshot, changed: &[ChangedResource], history: &mut Changes) {
    let states = changed.iter().flat_map(|change| change.before.iter().chain(&change.after));
    for (kind, parent) in states.flat_map(|stored| parents(stored).into_iter().map(|parent| (stored.id().kind, parent)))
    {
        if kind == Kind::ListenerSet {
            history.change(Read::ListenerSets(parent.clone()));
        }
        for host in snapshot.get(&parent).into_iter().flat_map(declared_hosts) {
            history.change_hosts(&host.name);
        }
        history.change(Read::Attached(parent));
    }
}
