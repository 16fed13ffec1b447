//! Writes the status of custom resources, and Events.
//!
//! - A status is computed only if its object has changed, or something that the status has read of the configuration.
//!   So the cost of a change does not depend on the number of other objects.
//! - A status is written only if our entries in it differ.
//! - Each write names the `resourceVersion` that it was merged with, so no other controller's entry is lost.

mod acknowledgements;
mod desired;
mod merge;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use chrono::{SecondsFormat, Utc};
use compiler::{Collection, CompiledMesh};
use futures_util::{StreamExt, future::OptionFuture, stream};
use kube::{
    Api, Client,
    api::{DynamicObject, Patch, PatchParams},
};
use parking_lot::Mutex;
use resources::kinds::gateway_api::GROUP;
use serde_json::{Value, json};
use tasks::Backoff;
use tokio::{
    sync::{Notify, watch::Receiver},
    task::spawn_blocking,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::warn;

use self::{
    acknowledgements::{Acknowledgements, DEADLINE, Progress},
    desired::{Plan, plan_all},
};
use super::{
    events::Event,
    kinds::Source,
    object::ObjectKey,
    state::{Entry, GATEWAY, INGRESS, INGRESS_CLASS, State, StatusView},
};
use crate::{
    api_watch::REQUEST_TIMEOUT,
    context::{Context, DeployFailures},
    names::FIELD_MANAGER,
    namespace_scope::NamespaceScope,
    rebuild,
};

/// A reconciliation waits this long for more changes, and for the acknowledgements of proxies.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The backoff while a proxy has not acknowledged a change, or a write has failed.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How often the state of the peerings is read, while there is a `ClusterPeer`. That state is no part of the
/// configuration.
const PEERS_INTERVAL: Duration = Duration::from_secs(1);
const CONCURRENT_WRITES: usize = 8;
/// How long the problem of an Ingress has to last for an Event. Its Secrets are synced only after it, and its Services
/// may follow, too.
const INGRESS_EVENT_DELAY: Duration = Duration::from_secs(5);

const CLUSTER_PEER: Source = Source::Kind(resources::Kind::ClusterPeer);

/// A status that differs from that in the API server.
#[derive(Debug)]
struct StatusUpdate {
    name: ObjectKey,
    version: &'static str,
    resource_version: String,
    ours: Value,
    merged: Value,
}

/// The last write of an object. It is not repeated, also if the watch lags or the CRD has pruned one of its fields.
struct LastWrite {
    ours: Value,
    /// The object's `resourceVersion` before and after the write.
    resource_versions: [String; 2],
}

/// What is known of the earlier reconciliations of one object.
#[derive(Default)]
struct Reconciled {
    written: Option<LastWrite>,
    /// The names of the created Events whose cause remains.
    events: BTreeSet<String>,
    /// Since when further Events are due.
    events_due: Option<Instant>,
    /// The generation that waits for proxies, and since when.
    waiting: Option<(i64, Instant)>,
}

/// Reconciles whenever the configuration has changed, or `changed` is notified.
pub(super) async fn run(
    context: &Context,
    state: &Mutex<State>,
    changed: &Notify,
    mut failures: Receiver<DeployFailures>,
) -> Infallible {
    rebuild::finished(&context.store).await;
    let mut configuration = context.configuration.clone();
    let mut writer = StatusWriter {
        context,
        state,
        stale: Collection::default(),
        objects: BTreeMap::new(),
        unsettled: BTreeSet::new(),
    };
    let mut backoff = RETRY;
    let mut peers_due = tokio::time::interval(PEERS_INTERVAL);
    peers_due.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut peers = Vec::new();
    let mut retry_at: Option<Instant> = None;
    loop {
        let mut due = BTreeSet::new();
        let has_peers = writer.peers().next().is_some();
        tokio::select! {
            () = changed.notified() => {}
            Ok(()) = failures.changed() => due.extend(writer.objects.keys().filter(|name| [GATEWAY, INGRESS_CLASS].contains(&name.source)).cloned()),
            Ok(()) = configuration.changed() => {}
            _ = peers_due.tick(), if has_peers => due.extend(writer.peers().cloned()),
            Some(()) = OptionFuture::from(retry_at.map(sleep_until)) => {}
        }
        sleep(DEBOUNCE).await;
        let Some(compiled) = configuration.borrow_and_update().clone() else { continue };
        due.append(&mut writer.stale.advance_to(&compiled.changes));
        if retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            due.append(&mut writer.unsettled);
        }
        let Some(view) = state.lock().take_status_view(due) else { continue };
        if view.entries.iter().any(|(name, _)| name.source == CLUSTER_PEER)
            && let Ok(list) = context.peers.read().await
        {
            peers = list.peers;
        }
        let scope = NamespaceScope::of(&context.settings);
        let view = StatusView { deploy_failures: failures.borrow().clone(), scope, peers: peers.clone(), ..view };
        writer.reconcile(compiled, view).await;
        if writer.unsettled.is_empty() {
            backoff.reset();
        } else {
            retry_at.get_or_insert_with(|| Instant::now() + backoff.next_delay());
        }
    }
}

struct StatusWriter<'a> {
    context: &'a Context,
    state: &'a Mutex<State>,
    stale: Collection<ObjectKey>,
    objects: BTreeMap<ObjectKey, Reconciled>,
    /// The objects that wait for proxies, or for which a write has failed.
    unsettled: BTreeSet<ObjectKey>,
}

impl StatusWriter<'_> {
    fn peers(&self) -> impl Iterator<Item = &ObjectKey> {
        let first = ObjectKey { source: CLUSTER_PEER, namespace: String::new(), name: String::new() };
        self.objects.range(first..).map(|(name, _)| name).take_while(|name| name.source == CLUSTER_PEER)
    }

    async fn reconcile(&mut self, compiled: Arc<CompiledMesh>, mut view: StatusView) {
        for name in std::mem::take(&mut view.without_status) {
            self.objects.remove(&name);
            self.stale.remove(&name);
        }
        let view = Arc::new(view);
        let Some(plans) = self.plan(compiled, view.clone()).await else {
            return self.unsettled.extend(view.entries.iter().map(|(name, _)| name.clone()));
        };
        let mut writes = Vec::new();
        let mut events = Vec::new();
        for ((name, entry), plan) in view.entries.iter().zip(plans) {
            self.stale.insert(name.clone(), (), &plan.reads);
            let known = self.objects.entry(name.clone()).or_default();
            let since = known.waiting_since(entry).unwrap_or_else(Instant::now);
            known.waiting = plan.awaits_proxies.then_some((entry.generation(), since));
            if plan.awaits_proxies {
                self.unsettled.insert(name.clone());
            }
            known.events.retain(|created| plan.events.iter().any(|event| event.name == *created));
            let new_events: Vec<_> =
                plan.events.into_iter().filter(|event| !known.events.contains(&event.name)).collect();
            known.events_due = (!new_events.is_empty()).then(|| known.events_due.unwrap_or_else(Instant::now));
            if [INGRESS, INGRESS_CLASS].contains(&name.source)
                && known.events_due.is_some_and(|since| since.elapsed() < INGRESS_EVENT_DELAY)
            {
                self.unsettled.insert(name.clone());
            } else {
                events.extend(new_events.into_iter().map(|event| (name, event)));
            }
            known.written.take_if(|last| !plan.write.as_ref().is_some_and(|write| last.is_repeated_by(write)));
            writes.extend(plan.write.filter(|_| known.written.is_none()));
        }
        self.write_statuses(writes).await;
        self.create_events(events).await;
    }

    /// The proxies are queried only if a status depends on them. `None` if the computation has failed.
    async fn plan(&self, compiled: Arc<CompiledMesh>, view: Arc<StatusView>) -> Option<Vec<Plan>> {
        if view.entries.is_empty() {
            return Some(Vec::new());
        }
        let mut plans = compute(compiled.clone(), view.clone(), |_, _| Progress::Pending).await?;
        if !plans.iter().any(|plan| plan.awaits_proxies) {
            return Some(plans);
        }
        let all = (self.context.proxies)().await;
        let proxies = Acknowledgements::new(all, |namespace, name| self.state.lock().has_ready_proxy(namespace, name));
        let is_overdue = |(name, entry): &&(ObjectKey, Entry)| {
            self.objects
                .get(name)
                .and_then(|known| known.waiting_since(entry))
                .is_some_and(|since| since.elapsed() >= DEADLINE)
        };
        let overdue: BTreeSet<_> = view.entries.iter().filter(is_overdue).map(|(name, _)| name.clone()).collect();
        // Only the statuses that wait for proxies are computed again. The others are final, and that of a Gateway is
        // costly, because it counts all attached routes.
        let waiting = view.entries.iter().zip(&plans).filter(|(_, plan)| plan.awaits_proxies);
        let waiting = StatusView { entries: waiting.map(|(entry, _)| entry.clone()).collect(), ..(*view).clone() };
        let replanned = compute(compiled, Arc::new(waiting), move |name, revisions| {
            let is_of_gateways =
                matches!(name.source, Source::Kind(kind) if kind.group() == GROUP || kind == resources::Kind::Ingress);
            proxies.progress(revisions, overdue.contains(name), is_of_gateways)
        });
        let replanned = replanned.await?;
        plans.iter_mut().filter(|plan| plan.awaits_proxies).zip(replanned).for_each(|(plan, new)| *plan = new);
        Some(plans)
    }

    async fn write_statuses(&mut self, writes: Vec<StatusUpdate>) {
        let api = &self.context.api;
        let requests: Vec<_> = writes
            .into_iter()
            .map(|write| async move { (write.name.clone(), patch(api.clone(), write).await) })
            .collect();
        let results: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENT_WRITES).collect().await;
        for (name, written) in results {
            if written.is_none() {
                self.unsettled.insert(name.clone());
            }
            self.objects.entry(name).or_default().written = written;
        }
    }

    async fn create_events(&mut self, events: Vec<(&ObjectKey, Event)>) {
        let mut events = events.into_iter();
        for (name, event) in events.by_ref() {
            let created = event.name.clone();
            let result = timeout(REQUEST_TIMEOUT, event.create(self.context.api.clone())).await;
            if !matches!(result, Ok(Ok(()))) {
                warn!(?result, "cannot create an Event in Kubernetes, will try again");
                self.unsettled.insert(name.clone());
                // The remaining Events are left for the next attempt, because each would wait for the same timeout.
                break;
            }
            self.objects.entry(name.clone()).or_default().events.insert(created);
        }
        self.unsettled.extend(events.map(|(name, _)| name.clone()));
    }
}

impl Reconciled {
    /// Since when the current generation of the object waits for proxies.
    fn waiting_since(&self, entry: &Entry) -> Option<Instant> {
        self.waiting.filter(|(waiting, _)| *waiting == entry.generation()).map(|(_, since)| since)
    }
}

impl LastWrite {
    fn is_repeated_by(&self, write: &StatusUpdate) -> bool {
        self.ours == write.ours && self.resource_versions.contains(&write.resource_version)
    }
}

/// Computes on the blocking thread pool, so that no commit waits. `None` if that has failed.
async fn compute(
    compiled: Arc<CompiledMesh>,
    view: Arc<StatusView>,
    progress: impl Fn(&ObjectKey, &[i64]) -> Progress + Send + 'static,
) -> Option<Vec<Plan>> {
    let now = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true);
    let plans = spawn_blocking(move || plan_all(&compiled, &view, &progress, &now)).await;
    plans.inspect_err(|error| warn!(%error, "cannot compute the status of objects in Kubernetes")).ok()
}

/// Writes a status to the API server. `None` if the write has to be tried again.
async fn patch(client: Client, write: StatusUpdate) -> Option<LastWrite> {
    let StatusUpdate { name, version, resource_version, ours, merged } = write;
    let resource = name.source.api_resource(version);
    let api: Api<DynamicObject> = if name.namespace.is_empty() {
        Api::all_with(client, &resource)
    } else {
        Api::namespaced_with(client, &name.namespace, &resource)
    };
    let parameters = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": resource_version}, "status": merged}));
    let result = timeout(REQUEST_TIMEOUT, api.patch_status(&name.name, &parameters, &patch)).await;
    let after = match result {
        Ok(Ok(object)) => object.metadata.resource_version.unwrap_or_default(),
        // The object has changed meanwhile. The watch is about to deliver its new version.
        Ok(Err(kube::Error::Api(status))) if status.code == 409 => return None,
        // The object was deleted, or its CRD has no status.
        Ok(Err(kube::Error::Api(status))) if status.code == 404 => String::new(),
        failed => {
            warn!(kind = name.source.name(), namespace = %name.namespace, name = %name.name, ?failed, "cannot write a status to Kubernetes, will try again");
            return None;
        }
    };
    Some(LastWrite { ours, resource_versions: [resource_version, after] })
}

#[cfg(test)]
mod tests;
