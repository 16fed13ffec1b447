//! Syncs the Secrets and `ConfigMap` resources that the configuration references. Of all others, only the versions are
//! watched.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use compiler::{Mesh, referenced_objects};
use futures_util::future::{OptionFuture, join, join_all, select_all};
use kube::{Api, api::DynamicObject};
use resources::{Id, Kind};
use serde_json::json;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until, timeout},
};
use tracing::warn;

use super::{
    kinds::Source,
    object::{Object, ObjectKey},
    state::Update,
    watch::{Versions, send, versions},
};
use crate::{
    api_watch::{REQUEST_TIMEOUT, RETRY},
    context::Context,
    namespace_scope::NamespaceScope,
};

/// Syncs the referenced objects of one kind. It never returns.
pub(super) async fn run(context: &Context, kind: Kind, updates: &mpsc::Sender<Update>) {
    let resource = Source::Kind(kind).api_resource("v1");
    let scope = if kind == Kind::Secret { NamespaceScope::of(&context.settings) } else { NamespaceScope::default() };
    let mut watches = Vec::new();
    let mut all = Vec::new();
    for namespace in scope.watches() {
        let (sender, receiver) = watch::channel::<Versions>(None);
        watches.push(versions(context, &resource, namespace, sender));
        all.push(receiver);
    }
    join(join_all(watches), follow(context, kind, all, updates)).await;
}

/// Keeps the referenced objects of a kind in sync. `all` has the object versions from each watch.
async fn follow(
    context: &Context,
    kind: Kind,
    mut all: Vec<watch::Receiver<Versions>>,
    updates: &mpsc::Sender<Update>,
) {
    let mut configuration = context.configuration.clone();
    configuration.mark_changed();
    let mut mesh: Option<Mesh> = None;
    let mut named = BTreeSet::<Id>::new();
    let mut synced = BTreeMap::new();
    let mut is_listed = false;
    let mut backoff = RETRY;
    let mut retry_at: Option<Instant> = None;
    loop {
        tokio::select! {
            Ok(()) = configuration.changed() => {
                let Some(now) = configuration.borrow_and_update().as_deref().map(|now| Mesh::clone(now)) else { continue };
                let changed = referenced_objects(&now, mesh.as_ref());
                mesh = Some(now);
                let Some(changed) = changed else { continue };
                named = changed.into_iter().filter(|id| id.kind == kind).collect();
            }
            Ok(()) = any_changed(&mut all) => {}
            Some(()) = OptionFuture::from(retry_at.map(sleep_until)) => retry_at = None,
            else => return,
        }
        let wanted = existing(&named, &mut all);
        let Some(wanted) = wanted.filter(|_| mesh.is_some()) else { continue };
        if reconcile(context, wanted, &mut synced, updates).await {
            backoff.reset();
            if !std::mem::replace(&mut is_listed, true) {
                send(updates, Update::Listed(Source::Kind(kind))).await;
            }
        } else {
            retry_at = Some(Instant::now() + backoff.next_delay());
        }
    }
}

/// Waits until one of the watches has a change. There must be at least one watch.
async fn any_changed(all: &mut [watch::Receiver<Versions>]) -> Result<(), watch::error::RecvError> {
    let mut changes = Vec::new();
    for receiver in all {
        changes.push(Box::pin(receiver.changed()));
    }
    select_all(changes).await.0
}

/// The versions of those of `named` that exist. `None` until each watch has its first list.
fn existing(named: &BTreeSet<Id>, all: &mut [watch::Receiver<Versions>]) -> Option<BTreeMap<ObjectKey, String>> {
    let mut found = BTreeMap::new();
    for receiver in all {
        let current = receiver.borrow_and_update();
        let listed = current.as_ref()?;
        found.extend(named.iter().filter_map(|Id { kind, namespace, name }| {
            let version = listed.get(&(namespace.clone(), name.clone()))?;
            let key = ObjectKey { source: Source::Kind(*kind), namespace: namespace.clone(), name: name.clone() };
            Some((key, version.clone()))
        }));
    }
    Some(found)
}

/// Gets the objects whose version differs from the `synced` one. Returns whether it has got all.
async fn reconcile(
    context: &Context,
    wanted: BTreeMap<ObjectKey, String>,
    synced: &mut BTreeMap<ObjectKey, String>,
    updates: &mpsc::Sender<Update>,
) -> bool {
    let removed: Vec<_> = synced.keys().filter(|name| !wanted.contains_key(*name)).cloned().collect();
    for name in removed {
        synced.remove(&name);
        send(updates, Update::Object(name, None)).await;
    }
    let mut is_complete = true;
    for (name, version) in wanted {
        if synced.get(&name) == Some(&version) {
            continue;
        }
        match get(context, &name).await {
            Ok(object) => {
                synced.insert(name.clone(), version);
                send(updates, Update::Object(name, object)).await;
            }
            Err(error) => {
                warn!(kind = name.source.name(), namespace = %name.namespace, name = %name.name, %error, "cannot get an object from Kubernetes, will try again");
                is_complete = false;
            }
        }
    }
    is_complete
}

async fn get(context: &Context, name: &ObjectKey) -> Result<Option<Arc<Object>>, String> {
    let resource = name.source.api_resource("v1");
    let api = Api::<DynamicObject>::namespaced_with(context.api.clone(), &name.namespace, &resource);
    let response = timeout(REQUEST_TIMEOUT, api.get_opt(&name.name)).await.map_err(|elapsed| elapsed.to_string())?;
    let object = response.map_err(|error| error.to_string())?;
    Ok(object.and_then(|object| Object::new(name.source, "v1", &json!(object), &context.settings)).map(Arc::new))
}
