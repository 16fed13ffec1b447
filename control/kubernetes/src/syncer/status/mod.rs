//! Writes the status of custom resources, and Events.
//!
//! - A status is written only if our entries in it differ. A change of a pod, other than a gateway's, computes none.
//! - Each write names the `resourceVersion` that it was merged with, so no other controller's entry is lost.

mod desired;
mod merge;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use chrono::{SecondsFormat, Utc};
use config::{CompiledMesh, Snapshot};
use futures_util::{StreamExt, future::OptionFuture, stream};
use kube::{
    Api, Client,
    api::{DynamicObject, Patch, PatchParams},
};
use parking_lot::Mutex;
use proto::mesh::ProxiesResponse;
use serde_json::{Value, json};
use tasks::Backoff;
use tokio::{
    sync::{Notify, watch::Receiver},
    task::spawn_blocking,
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::warn;

use self::desired::Plan;
use super::{
    events::Event,
    object::ObjectKey,
    state::{State, StatusView},
    watch::REQUEST_TIMEOUT,
};
use crate::{
    context::{Context, DeployFailures},
    names::FIELD_MANAGER,
};

/// A reconciliation waits this long for more changes, and for the acknowledgements of proxies.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The backoff while a proxy has not acknowledged a change, or a write has failed.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// After this long, the proxies of a member that does not respond count as disconnected.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `Programmed` waits for a ready pod whose proxy is not connected. A proxy reconnects sooner, unless its node is lost.
const PROXY_TIMEOUT: Duration = Duration::from_secs(30);
const CONCURRENT_WRITES: usize = 8;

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
    /// Before and after.
    resource_versions: [String; 2],
}

/// Reconciles whenever the configuration has changed, or `changed` is notified.
pub(super) async fn run(
    context: &Context,
    state: &Mutex<State>,
    changed: &Notify,
    mut failures: Receiver<DeployFailures>,
) -> Infallible {
    let mut configuration = context.configuration.clone();
    let mut writer = StatusWriter {
        context,
        acknowledged: 0,
        incomplete_since: None,
        missing: MissingProxies::default(),
        written: BTreeMap::new(),
        events: BTreeSet::new(),
    };
    let mut snapshot: Option<Snapshot> = None;
    let mut backoff = RETRY;
    let mut retry_at: Option<Instant> = None;
    loop {
        tokio::select! {
            () = changed.notified() => backoff.reset(),
            Ok(()) = failures.changed() => {}
            Ok(()) = configuration.changed() => {
                let now = configuration.borrow_and_update().clone();
                if now.zip(snapshot.as_ref()).is_some_and(|(now, last)| now.snapshot.differs_in_workloads_only(last)) {
                    continue;
                }
                backoff.reset();
            }
            Some(()) = OptionFuture::from(retry_at.map(sleep_until)) => {}
        }
        retry_at = None;
        sleep(DEBOUNCE).await;
        let compiled = configuration.borrow_and_update().clone();
        let view = state
            .lock()
            .view()
            .map(|view| StatusView { deploy_failures: failures.borrow_and_update().clone(), ..view });
        let Some((compiled, view)) = compiled.zip(view) else { continue };
        snapshot = Some(compiled.snapshot.clone());
        if !writer.reconcile(compiled, Arc::new(view)).await {
            retry_at = Some(Instant::now() + backoff.next_delay());
        }
    }
}

struct StatusWriter<'a> {
    context: &'a Context,
    /// A revision that all connected proxies have acknowledged.
    acknowledged: i64,
    /// Since when some member does not list its proxies.
    incomplete_since: Option<Instant>,
    missing: MissingProxies,
    written: BTreeMap<ObjectKey, LastWrite>,
    /// The names of the created Events whose cause remains.
    events: BTreeSet<String>,
}

impl StatusWriter<'_> {
    /// Returns whether nothing is left to wait for, or to try again.
    async fn reconcile(&mut self, compiled: Arc<CompiledMesh>, view: Arc<StatusView>) -> bool {
        let Some(mut plan) = make_plan(compiled.clone(), view.clone(), self.acknowledged).await else { return false };
        if plan.awaits_proxies && self.query_proxies(compiled.revision().get(), &view.proxies).await {
            let Some(newer) = make_plan(compiled, view, self.acknowledged).await else { return false };
            plan = newer;
        }
        if !plan.awaits_proxies {
            self.missing.waiting_since = None;
        }
        let has_statuses = self.write_statuses(plan.writes).await;
        let has_events = self.create_events(plan.events).await;
        has_statuses && has_events && !plan.is_pending
    }

    /// Returns whether the proxies have acknowledged more than before. `compiled`: the newest revision.
    async fn query_proxies(&mut self, compiled: i64, pods: &BTreeSet<String>) -> bool {
        let all = (self.context.proxies)().await;
        let awaits_pods = self.missing.update(pods, &all, Instant::now());
        if all.members.iter().all(|member| member.problem.is_empty()) {
            self.incomplete_since = None;
        } else if self.incomplete_since.get_or_insert_with(Instant::now).elapsed() < MEMBER_TIMEOUT {
            return false;
        }
        if awaits_pods {
            return false;
        }
        let before = self.acknowledged;
        self.acknowledged = before.max(acknowledged(&all).map_or(compiled, |oldest| oldest.min(compiled)));
        self.acknowledged > before
    }

    async fn write_statuses(&mut self, writes: Vec<StatusUpdate>) -> bool {
        let mut earlier = std::mem::take(&mut self.written);
        let mut requests = Vec::new();
        for write in writes {
            let is_same =
                |last: &LastWrite| last.ours == write.ours && last.resource_versions.contains(&write.resource_version);
            match earlier.remove(&write.name).filter(is_same) {
                Some(last) => self.written.extend([(write.name, last)]),
                None => requests.push(patch(self.context.api.clone(), write)),
            }
        }
        let count = requests.len();
        let results: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENT_WRITES).collect().await;
        let written: Vec<_> = results.into_iter().flatten().collect();
        let is_complete = written.len() == count;
        self.written.extend(written);
        is_complete
    }

    async fn create_events(&mut self, events: Vec<Event>) -> bool {
        let earlier = std::mem::take(&mut self.events);
        let mut is_complete = true;
        for event in events {
            let name = event.name.clone();
            // After a failure the others would only wait for the same timeout.
            if !earlier.contains(&name) {
                if !is_complete {
                    continue;
                }
                let result = timeout(REQUEST_TIMEOUT, event.create(self.context.api.clone())).await;
                if !matches!(result, Ok(Ok(()))) {
                    warn!(?result, "cannot create an Event in Kubernetes, will try again");
                    is_complete = false;
                    continue;
                }
            }
            self.events.insert(name);
        }
        is_complete
    }
}

/// The ready pods whose proxies have acknowledged nothing on their current connection, each with the time since when. They enforce an
/// earlier configuration.
#[derive(Default)]
struct MissingProxies {
    pods: BTreeMap<String, Instant>,
    /// When the current wait began. New pods do not prolong it, or one namespace could delay all others indefinitely.
    waiting_since: Option<Instant>,
}

impl MissingProxies {
    /// Returns whether one of `pods` has been missing for less than [`PROXY_TIMEOUT`].
    fn update(&mut self, pods: &BTreeSet<String>, all: &ProxiesResponse, now: Instant) -> bool {
        let connected = all.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0);
        let current = connected.filter_map(|proxy| proxy.state.as_ref()).filter(|state| {
            !state.types.is_empty() && state.types.iter().all(|one| one.acknowledged > 0 || one.rejected > 0)
        });
        // The ID of a node is `ROLE~ADDRESS~POD.NAMESPACE~DOMAIN`.
        let present: BTreeSet<_> = current.filter_map(|state| state.id.split('~').nth(2)).collect();
        let missing = pods.iter().filter(|pod| !present.contains(pod.as_str()));
        self.pods = missing.map(|pod| (pod.clone(), self.pods.get(pod).copied().unwrap_or(now))).collect();
        let is_recent = |since: &Instant| now - *since < PROXY_TIMEOUT;
        let since = self.waiting_since.unwrap_or(now);
        self.waiting_since = (is_recent(&since) && self.pods.values().any(is_recent)).then_some(since);
        self.waiting_since.is_some()
    }
}

/// Computes on the blocking thread pool, so that no commit waits. `None` if that has failed.
async fn make_plan(compiled: Arc<CompiledMesh>, view: Arc<StatusView>, acknowledged: i64) -> Option<Plan> {
    let now = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true);
    let plan = spawn_blocking(move || Plan::new(&compiled, &view, acknowledged, &now)).await;
    plan.inspect_err(|error| warn!(%error, "cannot compute the status of objects in Kubernetes")).ok()
}

/// The oldest revision that a connected proxy has. One that is still waiting for its first will get the newest.
fn acknowledged(all: &ProxiesResponse) -> Option<i64> {
    let connected = all.proxies.iter().filter(|proxy| proxy.disconnected_seconds == 0);
    let types = connected.filter_map(|proxy| proxy.state.as_ref()).flat_map(|state| &state.types);
    types.filter(|one| one.acknowledged > 0 || one.rejected > 0).map(|one| one.acknowledged).min()
}

/// `None` if it has to be tried again.
async fn patch(client: Client, write: StatusUpdate) -> Option<(ObjectKey, LastWrite)> {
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
        // The watch is about to deliver the version that has caused it.
        Ok(Err(kube::Error::Api(status))) if status.code == 409 => return None,
        // The object was deleted, or its CRD has no status.
        Ok(Err(kube::Error::Api(status))) if status.code == 404 => String::new(),
        failed => {
            warn!(kind = name.source.name(), namespace = %name.namespace, name = %name.name, ?failed, "cannot write a status to Kubernetes, will try again");
            return None;
        }
    };
    Some((name, LastWrite { ours, resource_versions: [resource_version, after] }))
}

#[cfg(test)]
mod tests;
