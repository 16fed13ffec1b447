//! Syncs the objects of the API server into the store, and writes their status and Events back.
//!
//! Owns: the resources of the owner `controller/kubernetes`, and our entries in the status of custom resources.
//! In:   a watch of each kind; the compiled configuration; the acknowledgements of proxies.
//! Out:  fenced per-object commits; patches of `/status`; Events.
//!
//! - A change is committed immediately. What arrives during a commit goes into the next one.
//! - Nothing is committed before the policies, pods and nodes are listed. Policies are committed before Services.
//! - A resource is deleted only if a watch reports that, or a complete list lacks it.
//! - No commit waits for a write to the API server.

mod builtin;
mod details;
mod events;
mod kinds;
mod object;
mod owners;
mod pod_proxy;
mod referenced;
mod state;
mod status;
mod watch;

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use client::{ClientError, Comparison};
use compiler::namespace_trust::TRUSTED_LABEL;
use control::Mode;
use futures_util::future::join_all;
use parking_lot::Mutex;
use resources::{
    Author, Diagnostic, KUBERNETES_CONTROLLER, Kind, ROOT_NAMESPACE, Resource, Spec,
    kinds::{config_map::is_mesh_config, gateway_api},
};
use serde_json::Value;
use tokio::{
    sync::{
        Notify, mpsc,
        watch::{Receiver, Sender},
    },
    time::{interval, sleep},
};
use types::{ClusterDomain, Revision};

pub(crate) use self::kinds::{Source, custom_kinds};
use self::{
    object::{ParsedObject, describe},
    pod_proxy::PodProxy,
    state::{State, Update},
};
use crate::{
    context::{Context, DeployFailures},
    rebuild,
};

/// Updates that wait for the next commit. When it is full, the watches wait.
const UPDATES_MAX: usize = 1024;
/// The changes of one commit. They fit one transaction, and their reads do not delay other clients.
const COMMIT_CHANGES_MAX: usize = 100;
/// How often a valid object that the store has rejected is tried again. The other owner or the older member may have
/// been removed.
const REJECTED_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How often the proxies are listed, while a pod is unready only by the condition of its node.
const PROXY_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// What is wrong with one object by itself.
#[derive(Debug, Default)]
pub(crate) struct ValidationResult {
    /// Why the syncer would reject it.
    pub(crate) errors: Vec<String>,
    /// What has no effect, or an unexpected one.
    pub(crate) warnings: Vec<String>,
}

/// Validates a custom resource, or the `ConfigMap` with the `MeshConfig`. Other objects have no errors.
pub(crate) fn review(object: &Value, domain: &ClusterDomain) -> ValidationResult {
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
    let kind = Kind::of_name(group, object["kind"].as_str().unwrap_or_default());
    let kind = kind.filter(|kind| kinds::is_custom(*kind) || is_mesh_config(&details::id(*kind, object)));
    let Some(kind) = kind else { return ValidationResult::default() };
    let ParsedObject { resource, errors, warnings } = object::parse(kind, object);
    // The warning that a Gateway's `spec.infrastructure` has no effect does not hold in Kubernetes.
    let is_true = |warning: &&Diagnostic| warning.field != "spec.infrastructure";
    let warnings = warnings
        .iter()
        .filter(is_true)
        .map(describe)
        .chain(resource.as_ref().and_then(|one| cross_namespace_route(one, domain)));
    let errors = errors.iter().map(describe);
    // Errors in a Gateway API object are only warnings. The object may belong to another controller, and its CRD
    // validates it. An object of this mesh gets a condition.
    if kind.group() == gateway_api::GROUP {
        let errors = errors.map(|error| format!("meshstore will not accept this: {error}"));
        return ValidationResult { errors: Vec::new(), warnings: errors.chain(warnings).collect() };
    }
    ValidationResult { errors: errors.collect(), warnings: warnings.collect() }
}

/// The warning for a virtual service that would route the calls of other namespaces to a Service that is not its own.
fn cross_namespace_route(resource: &Resource, domain: &ClusterDomain) -> Option<String> {
    let Spec::VirtualService(service) = &resource.spec else { return None };
    let own = &resource.id.namespace;
    let host = service.hosts.iter().find(|host| domain.namespace_of(host).is_some_and(|owner| owner != own))?;
    (service.is_for_sidecars() && service.export_to != ["."] && own != ROOT_NAMESPACE).then(|| {
        format!("spec.hosts: the routes of {host} apply only to callers in {own}, unless {own} has the label {TRUSTED_LABEL}=true")
    })
}

/// Syncs while `fence` holds.
///
/// # Errors
/// The store has failed, or another member has taken over.
pub(crate) async fn run(
    context: &Context,
    fence: Comparison,
    failures: Receiver<DeployFailures>,
) -> Result<(), ClientError> {
    let state = Mutex::new(State::new(context.config_store.owned_by(&author().owner()).await?));
    let changed = Notify::new();
    let (sender, updates) = mpsc::channel(UPDATES_MAX);
    let committed = Sender::default();
    let write_statuses = async {
        // These sources say which namespaces belong to Istio, and get no status.
        let sources = [Source::Kind(Kind::Namespace), Source::Kind(Kind::Service), Source::Pod];
        compiled(context, &committed, sources.into()).await;
        status::run(context, &state, &changed, failures).await
    };
    tokio::select! {
        failed = Box::pin(commit(context, fence, &state, updates, &changed, &committed)) => failed.map(|never| match never {}),
        () = Box::pin(watch::run(context, &sender)) => Ok(()),
        failed = Box::pin(sync_referenced(context, &sender, &committed)) => failed,
        () = Box::pin(poll_proxies(context, &state, &sender)) => Ok(()),
        never = Box::pin(write_statuses) => match never {},
    }
}

/// Reports the connected proxies, while the state of a pod depends on them.
async fn poll_proxies(context: &Context, state: &Mutex<State>, updates: &mpsc::Sender<Update>) {
    loop {
        sleep(PROXY_POLL_INTERVAL).await;
        if state.lock().has_node_unready_pods() {
            let connected = PodProxy::connected((context.proxies)().await);
            let Ok(()) = updates.send(Update::Proxies(connected)).await else { return };
        }
    }
}

/// How far the store has the objects of the cluster.
#[derive(Default)]
struct Committed {
    /// The sources whose complete lists it has.
    sources: BTreeSet<Source>,
    /// The revision of the last commit.
    revision: Option<Revision>,
}

/// Syncs the referenced Secrets and `ConfigMap` resources. They are the last that a [rebuild] waits for, because only
/// the other resources say which are referenced.
async fn sync_referenced(
    context: &Context,
    updates: &mpsc::Sender<Update>,
    committed: &Sender<Committed>,
) -> Result<(), ClientError> {
    const KINDS: [Kind; 2] = [Kind::Secret, Kind::ConfigMap];
    let mut sync = join_all(KINDS.map(|kind| referenced::run(context, kind, updates)));
    if rebuild::is_running(&context.store).await? {
        let others = Source::BUILTIN.into_iter().chain(custom_kinds().map(Source::Kind)).collect();
        compiled(context, committed, others).await;
        tokio::select! {
            _ = &mut sync => return Ok(()),
            () = compiled(context, committed, KINDS.map(Source::Kind).into()) => rebuild::finish(&context.store).await?,
        }
    }
    sync.await;
    Ok(())
}

/// Waits until this member has compiled all objects of `sources`.
async fn compiled(context: &Context, committed: &Sender<Committed>, sources: BTreeSet<Source>) {
    let mut committed = committed.subscribe();
    let revision = committed.wait_for(|now| now.sources.is_superset(&sources)).await.ok().and_then(|now| now.revision);
    let mut configuration = context.configuration.clone();
    // The sender is dropped only when the server stops.
    let _stopping = configuration.wait_for(|now| now.as_ref().map(|now| now.revision()) >= revision).await.is_err();
}

/// Applies updates, and commits what they change. Notifies `changed` if a status may differ now.
async fn commit(
    context: &Context,
    fence: Comparison,
    state: &Mutex<State>,
    mut updates: mpsc::Receiver<Update>,
    changed: &Notify,
    committed: &Sender<Committed>,
) -> Result<Infallible, ClientError> {
    let mode = Mode::PerObject { fence: vec![fence] };
    let mut retry = interval(REJECTED_RETRY_INTERVAL);
    let mut received = Vec::new();
    loop {
        tokio::select! {
            _ = updates.recv_many(&mut received, UPDATES_MAX) => {}
            _ = retry.tick() => state.lock().retry_rejected(),
        }
        for update in received.drain(..) {
            state.lock().apply(update);
        }
        let ids = state.lock().take_dirty();
        // Each commit has only one kind, because a diagnostic does not name the API group, and two kinds are called
        // Gateway.
        let of_kinds = ids.chunk_by(|left, right| left.kind == right.kind);
        let batches: Vec<_> = of_kinds.flat_map(|ids| ids.chunks(COMMIT_CHANGES_MAX)).collect();
        for batch in batches {
            let writes = state.lock().changes(batch);
            let outcome = context.config_store.commit(writes, author(), mode.clone()).await?;
            state.lock().record(batch, &outcome);
            if outcome.written_bytes > 0 {
                committed.send_modify(|committed| committed.revision = outcome.revision);
            }
        }
        committed.send_modify(|committed| committed.sources = state.lock().committed_sources());
        if state.lock().has_status_changes() {
            changed.notify_one();
        }
    }
}

fn author() -> Author {
    Author::Controller(KUBERNETES_CONTROLLER.to_owned())
}

#[cfg(test)]
mod tests;
