//! Caches the objects that run Gateways, in the namespaces to which the servers have access.
//!
//! Each listed namespace has its own watch. So a namespace that is missing or forbidden does not block the others.

use std::{collections::BTreeMap, fmt::Debug, sync::Arc};

use futures_util::{FutureExt, future::join_all};
use k8s_openapi::NamespaceResourceScope;
use kube::{
    Api, Resource,
    runtime::{
        reflector::{ObjectRef, Store},
        watcher,
    },
};
use serde::de::DeserializeOwned;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use types::pod::MANAGED_LABEL;

use crate::{
    api_watch::{Watch, cache},
    context::Context,
    namespace_scope::NamespaceScope,
};

/// The objects of one kind, by the namespace of their watch. The key `None` stands for the whole cluster.
pub(super) struct ScopedCache<K: Resource<DynamicType = ()> + 'static>(BTreeMap<Option<String>, Store<K>>);

/// A cache of the objects with the [`MANAGED_LABEL`], and the future that keeps it in sync. That notifies `changed`,
/// and never returns.
pub(super) fn watch_managed<K>(context: &Context, changed: &Notify) -> (ScopedCache<K>, impl Future<Output = ()>)
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let mut stores = BTreeMap::new();
    let mut watches = Vec::new();
    for namespace in NamespaceScope::of(&context.settings).watches() {
        let api: Api<K> = match &namespace {
            Some(namespace) => Api::namespaced(context.api.clone(), namespace),
            None => Api::all(context.api.clone()),
        };
        let selector = watcher::Config::default().labels(MANAGED_LABEL);
        let (store, watch) = cache(Watch::of_member(context, api, selector), changed);
        stores.insert(namespace, store);
        watches.push(watch);
    }
    (ScopedCache(stores), join_all(watches).map(drop))
}

impl<K: Resource<DynamicType = ()> + Clone + 'static> ScopedCache<K> {
    /// Waits for the first list of each watch, at most until `deadline`.
    pub(super) async fn wait_until_listed(&self, deadline: Instant) {
        for store in self.0.values() {
            let _listed = timeout_at(deadline, store.wait_until_ready()).await;
        }
    }

    /// The store with the objects of a namespace. `None` until they are listed.
    pub(super) fn listed(&self, namespace: &str) -> Option<&Store<K>> {
        let store = self.0.get(&None).or_else(|| self.0.get(&Some(namespace.to_owned())))?;
        store.wait_until_ready().now_or_never().map(|_| store)
    }

    pub(super) fn get(&self, key: &ObjectRef<K>) -> Option<Arc<K>> {
        self.listed(key.namespace.as_deref()?)?.get(key)
    }
}
