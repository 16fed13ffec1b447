//! Counts the routes of each listener, for `attachedRoutes` in the status of its Gateway or `ListenerSet`.

use std::{collections::BTreeSet, sync::Arc};

use resources::{
    Id, Spec, StoredResource,
    kinds::gateway_api::{KubernetesGateway, ListenerSet, Route},
};

use super::Resolver;
use crate::mesh::{ByAge, ChangeSet, Mesh, Read, indexed::ListenerName, record_read};

impl Mesh {
    /// The number of routes that attach to a listener of `owner`.
    pub(crate) fn attached_routes(&self, owner: &Id, listener: &str) -> usize {
        record_read(|| Read::AttachedRoutes(owner.clone()));
        self.route_counts.get(&(owner.clone(), listener.to_owned())).copied().unwrap_or_default()
    }

    /// Updates the counts of an earlier revision.
    pub(crate) fn count_attached_routes(&mut self) {
        let mut listeners = self.route_listeners.clone();
        let snapshot = &self.snapshot;
        let changed_routes = |changed: Option<&ChangeSet>| {
            let routes = snapshot.changed(changed).filter(|stored| Route::of(stored).is_some());
            routes.cloned().map(ByAge).collect()
        };
        let of_route = |key: &ByAge| {
            // The key includes the route's age. So the old key of a route that was deleted and created again no longer
            // exists.
            let stored = snapshot.get(key.0.id()).filter(|stored| ByAge(Arc::clone(stored)) == *key)?;
            Some(listeners_of(Resolver::of(self), Route::of(stored)?))
        };
        let differences = listeners.update(&self.changes, changed_routes, of_route);
        for difference in differences.iter().filter(|one| one.before != one.after) {
            for (version, delta) in [(&difference.after, 1), (&difference.before, -1)] {
                for listener in version.as_deref().unwrap_or_default() {
                    self.route_counts.count(listener.clone(), delta);
                    Arc::make_mut(&mut self.changes).change(Read::AttachedRoutes(listener.0.clone()));
                }
            }
        }
        self.route_listeners = listeners;
    }
}

fn listeners_of(resolver: Resolver<'_>, route: Route<'_>) -> Arc<[ListenerName]> {
    let parents: BTreeSet<_> =
        route.parent_refs.iter().filter_map(|one| one.target(&route.id.namespace).id()).collect();
    let of_parent = |parent: &StoredResource| {
        let (Spec::KubernetesGateway(KubernetesGateway { listeners, .. })
        | Spec::ListenerSet(ListenerSet { listeners, .. })) = &parent.resource.spec
        else {
            return Vec::new();
        };
        let attached = listeners.iter().filter(|listener| resolver.is_attached(route, parent.id(), listener));
        attached.map(|listener| (parent.id().clone(), listener.name.clone())).collect()
    };
    parents.iter().filter_map(|id| resolver.snapshot.get(id)).flat_map(|parent| of_parent(parent)).collect()
}
