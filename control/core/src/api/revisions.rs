//! Serves `mesh get`, `mesh history`, `mesh diff` and `mesh rollback`.
//!
//! - A rollback is an ordinary all-or-nothing commit of its user: validated, restricted to an editor's namespaces, and
//!   itself in the history.
//! - It never restores or removes credentials and grants. Otherwise undoing a route could revive a revoked API key or a
//!   removed host.
//! - For the same reason, it brings back a secret that a resource has had before only if the user names that resource.

use std::collections::BTreeMap;

use client::{ClientError, Get, KeyValue};
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::mesh::{
    ApplyResponse, DiffRequest, DiffResponse, GetRequest, GetResponse, HistoryEntry, HistoryRequest, HistoryResponse,
    ResourceDiff, ResourceName, RollbackRequest, RollbackResponse,
};
use resources::{
    Diagnostic, KUBERNETES_CONTROLLER, Key, Kind, KindFilter, Owner, Record, Spec,
    kinds::{CREATED_BY, telemetry_backend::Signal},
};
use tonic::Status;
use types::{Revision, UserRole};

use super::{MeshApi, attribution, get::get, wire};
use crate::{
    config_store::{CONCURRENT_READS, Change, Outcome, blocking},
    history::{Index, Undo, key_of},
    login::Namespaces,
    peer::{Caller, require_user},
    status::status,
};

/// The default and the largest number of entries in a response.
const ENTRIES: usize = 20;
const ENTRIES_MAX: usize = 1000;
/// The resources of one entry that a response names.
const CHANGES_MAX: usize = 100;
/// The kinds that give an identity access to the mesh, to the store or to an API.
const ACCESS_KINDS: [Kind; 9] = [
    Kind::ApiClient,
    Kind::ApiKey,
    Kind::ClusterPeer,
    Kind::EditorGrant,
    Kind::HostGrant,
    Kind::RegistrationEntry,
    Kind::SingleSignOn,
    Kind::StoreGrant,
    Kind::WorkloadGroup,
];

impl MeshApi {
    /// Resources as they are now, or as they were at a revision.
    ///
    /// # Errors
    /// As [`Self::diff_for`].
    pub async fn get_for(&self, user: &Caller, request: GetRequest) -> Result<GetResponse, Status> {
        require_user(user, UserRole::Viewer)?;
        let visible = user.namespaces().clone();
        if request.revision == 0 {
            return get(self, request, visible).await;
        }
        // A read at an earlier revision may have to read the whole history, so it waits in the queue for long reads.
        let api = self.clone();
        self.history_admission.run(user, async move { get(&api, request, visible).await }).await
    }

    /// The newest entries of the history. Only an administrator gets audit events.
    ///
    /// # Errors
    /// The caller is not a user, the filter names an unknown kind, or the store has failed.
    pub async fn history_for(&self, user: &Caller, request: HistoryRequest) -> Result<HistoryResponse, Status> {
        require_user(user, UserRole::Viewer)?;
        let HistoryRequest { filter, author, before, since, limit } = request;
        let filter = ResourceFilter::parse(filter, user)?;
        let has_events = user.is_administrator() && filter.matches_all();
        let select = move |mut entry: HistoryEntry| {
            entry.changes.retain(|change| key_of(change).is_some_and(|key| filter.matches(&key)));
            entry.changes_count = u32::try_from(entry.changes.len()).unwrap_or(u32::MAX);
            entry.changes.truncate(CHANGES_MAX);
            let is_shown = !entry.changes.is_empty() || (has_events && !entry.event.is_empty());
            (is_shown && (author.is_empty() || entry.author == author)).then_some(entry)
        };
        let limit = if limit == 0 { ENTRIES } else { ENTRIES_MAX.min(limit as usize) };
        let history = self.history.clone();
        let call = async move {
            let entries = history.newest(Revision::new(before), since, limit + 1, select).await;
            let mut entries = entries.map_err(|error| status(&error))?;
            let more = entries.len() > limit;
            entries.truncate(limit);
            Ok(HistoryResponse { entries, more })
        };
        self.history_admission.run(user, call).await
    }

    /// How the configuration at one revision differs from that at another, which may be the earlier one.
    ///
    /// # Errors
    /// As [`Self::history_for`], or the history does not cover a revision.
    pub async fn diff_for(&self, user: &Caller, request: DiffRequest) -> Result<DiffResponse, Status> {
        require_user(user, UserRole::Viewer)?;
        let from = revision(request.from)?;
        let to = (request.to != 0).then(|| revision(request.to)).transpose()?;
        let filter = ResourceFilter::parse(request.filter, user)?;
        let api = self.clone();
        let call = async move { api.compare(from, to, &filter).await.map_err(|error| status(&error)) };
        Ok(DiffResponse { diffs: self.history_admission.run(user, call).await? })
    }

    /// Restores resources as they were at a revision, all of them or none.
    ///
    /// # Errors
    /// As [`Self::diff_for`], or the caller is a viewer. A rejected change is no error: see `errors` of the result.
    pub async fn roll_back_as(&self, user: &Caller, request: RollbackRequest) -> Result<RollbackResponse, Status> {
        require_user(user, UserRole::Editor)?;
        self.admission.run(user, Box::pin(self.clone().roll_back(user.clone(), request))).await
    }

    async fn compare(
        &self,
        from: Revision,
        to: Option<Revision>,
        filter: &ResourceFilter,
    ) -> Result<Vec<ResourceDiff>, ClientError> {
        let index = self.history.index().await?;
        let to = to.unwrap_or(index.revision);
        let earlier = self.history.undo(&index, [from.min(to), from.max(to)], &self.cipher, |key| filter.matches(key));
        let earlier = earlier.await?;
        let later =
            self.history.undo(&index, [from.max(to), index.revision], &self.cipher, |key| earlier.contains_key(key));
        let mut later = later.await?;
        let mut current = self.current(&index, earlier.keys().filter(|key| !later.contains_key(key))).await?;
        let cipher = self.cipher.clone();
        let compare = move |(key, undo): (Key, Undo)| {
            let new = later.remove(&key).map_or_else(|| Ok(current.remove(&key)), |undo| undo.replaced)?;
            let values = if from <= to { [undo.replaced?, new] } else { [new, undo.replaced?] };
            let [before, after] = values.map(|value| cipher.read(&value?));
            Ok(diff(&key, before.as_ref(), after.as_ref()))
        };
        blocking(move || earlier.into_iter().map(compare).filter_map(Result::transpose).collect()).await?
    }

    async fn roll_back(self, user: Caller, request: RollbackRequest) -> Result<RollbackResponse, Status> {
        let RollbackRequest { to, filter, unchanged_since, dry_run, message, strict } = request;
        let to = revision(to)?;
        let filter = ResourceFilter::parse(filter, &user)?;
        let separator = if message.is_empty() { "" } else { ": " };
        let attribution = attribution(&user, format!("to revision {to}{separator}{message}"))?.for_rollback();
        let index = self.history.index().await.map_err(|error| status(&error))?;
        let plan = self.plan_rollback(&index, to, &filter, Revision::new(unchanged_since)).await;
        let RollbackPlan { changes, diffs, errors, skipped } = plan.map_err(|error| status(&error))?;
        let outcome = if errors.is_empty() {
            self.commit(changes, user, attribution, dry_run, strict).await?
        } else {
            Outcome { errors, ..Outcome::default() }
        };
        let result = ApplyResponse {
            revision: outcome.revision.map_or(0, Revision::get),
            changes: outcome.changes,
            errors: wire::diagnostics(outcome.errors),
            warnings: wire::diagnostics([skipped, outcome.warnings].concat()),
        };
        Ok(RollbackResponse { result: Some(result), diffs, read_revision: index.revision.get() })
    }

    async fn plan_rollback(
        &self,
        index: &Index,
        to: Revision,
        filter: &ResourceFilter,
        unchanged_since: Option<Revision>,
    ) -> Result<RollbackPlan, ClientError> {
        let undone = self.history.undo(index, [to, index.revision], &self.cipher, |key| filter.matches(key)).await?;
        let mut current = self.current(index, undone.keys()).await?;
        let cipher = self.cipher.clone();
        let restores_secrets = filter.kind.is_some() && !filter.name.is_empty();
        blocking(move || {
            let mut plan = RollbackPlan::default();
            for (key, Undo { replaced, last_changed }) in undone {
                let [now, then] = [current.remove(&key), replaced?].map(|value| cipher.read(&value?));
                let conflict = unchanged_since.is_some_and(|since| last_changed > since).then_some(last_changed);
                plan.add(key, now.as_ref(), then, conflict, restores_secrets);
            }
            Ok(plan)
        })
        .await?
    }

    /// The values of some resources at the revision of `index`.
    async fn current(
        &self,
        index: &Index,
        keys: impl Iterator<Item = &Key>,
    ) -> Result<BTreeMap<Key, KeyValue>, ClientError> {
        let keys: Vec<_> = keys.cloned().collect();
        let read = |key: Key| async move {
            let found = self.client.get(Get { revision: Some(index.revision), ..Get::key(key.path()) }).await;
            found.map(|mut found| found.kvs.pop().map(|kv| (key, kv)))
        };
        let found: Vec<_> = stream::iter(keys).map(read).buffered(CONCURRENT_READS).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }
}

/// What a rollback does.
#[derive(Default)]
struct RollbackPlan {
    changes: Vec<Change>,
    diffs: Vec<ResourceDiff>,
    errors: Vec<Diagnostic>,
    /// The resources that differ, but stay as they are.
    skipped: Vec<Diagnostic>,
}

impl RollbackPlan {
    /// Plans the rollback of one resource. `conflict` is the revision of a change that the caller has not seen.
    fn add(
        &mut self,
        key: Key,
        now: Option<&Record>,
        then: Option<Record>,
        conflict: Option<Revision>,
        restores_secrets: bool,
    ) {
        let Some(diff) = diff(&key, now, then.as_ref()) else { return };
        let diagnostic = |message: String, suggestion: &str| Diagnostic {
            resource: key.to_string(),
            message,
            suggestion: suggestion.to_owned(),
            ..Diagnostic::default()
        };
        let other_owner = now.into_iter().chain(&then).map(Record::owner).find(|owner| *owner != Owner::User);
        if let Some(owner) = other_owner {
            let is_from_kubernetes = owner == Owner::Controller(KUBERNETES_CONTROLLER.to_owned());
            let suggestion = if is_from_kubernetes { "roll it back with kubectl" } else { "" };
            return self.skipped.push(diagnostic(format!("not rolled back: it belongs to {owner}"), suggestion));
        }
        if key.id().is_some_and(|id| ACCESS_KINDS.contains(&id.kind)) {
            let message = "not rolled back: a rollback leaves credentials and grants as they are";
            return self.skipped.push(diagnostic(message.to_owned(), ""));
        }
        if key.id().is_some_and(|id| id.kind == Kind::RolloutState) || restarts_rollout(now, then.as_ref()) {
            let message = "not rolled back: a rollback leaves the progress of a rollout as it is";
            return self.skipped.push(diagnostic(message.to_owned(), "use 'meshstore mesh rollout abort'"));
        }
        if then.is_none() && now.is_some_and(is_service_of_run) {
            let message = "not rolled back: 'meshstore run' has created it, and would not create it again";
            return self.skipped.push(diagnostic(message.to_owned(), "delete it if its workloads have stopped"));
        }
        if now.is_some_and(exports_audit_log) {
            return self.skipped.push(diagnostic("not rolled back: it exports the audit log".to_owned(), ""));
        }
        if !restores_secrets && revives_secret(now, then.as_ref()) {
            let message = "not rolled back: that would bring back a secret which has been replaced or deleted";
            return self
                .skipped
                .push(diagnostic(message.to_owned(), "if you want that, roll it back by its kind and name"));
        }
        if let Some(changed) = conflict {
            let message = format!("it was changed meanwhile, at revision {changed}");
            return self.errors.push(diagnostic(message, "review the rollback again"));
        }
        let change = match then.map(Change::restore) {
            None => Change::delete(key),
            Some(Ok(change)) => change,
            Some(Err(error)) => {
                let message = format!("its earlier version cannot be read: {error}");
                return self.errors.push(diagnostic(message, "roll back the other resources by kind or namespace"));
            }
        };
        // A change that is made while the rollback runs is not overwritten.
        self.changes.push(change.if_revision(now.map(|record| record.version.modified)));
        self.diffs.push(diff);
    }
}

/// Whether a rollback would create or delete a `Rollout`, or change its versions. Restoring those would start the
/// rollout again, and a deletion would give traffic to a canary that was rolled back.
fn restarts_rollout(now: Option<&Record>, then: Option<&Record>) -> bool {
    let versions = |record: Option<&Record>| match &record?.content.as_ref().ok()?.spec {
        Spec::Rollout(rollout) => Some((rollout.stable.clone(), rollout.canary.clone(), record?.version.created)),
        _ => None,
    };
    versions(now) != versions(then)
}

/// A Secret may have been deleted because it has leaked. The deletion of another kind is more often a mistake, and can
/// be undone.
fn revives_secret(now: Option<&Record>, then: Option<&Record>) -> bool {
    if now.is_none() {
        return then.and_then(|record| record.key.id()).is_some_and(|id| id.kind == Kind::Secret);
    }
    let [now, then] = [now, then].map(|record| Some(record?.content.as_ref().ok()?.secrets()));
    now.zip(then).is_some_and(|(now, then)| then.iter().any(|secret| !now.contains(secret)))
}

fn is_service_of_run(record: &Record) -> bool {
    let resource = record.content.as_ref();
    resource.is_ok_and(|resource| resource.id.kind == Kind::Service && resource.annotations.contains_key(CREATED_BY))
}

fn exports_audit_log(record: &Record) -> bool {
    let spec = record.content.as_ref().map(|resource| &resource.spec);
    matches!(spec, Ok(Spec::TelemetryBackend(backend)) if backend.signals.contains(&Signal::Audit))
}

/// `None` if both are the same. A user's resource that was deleted and created again differs by its age, which decides
/// conflicts.
fn diff(key: &Key, before: Option<&Record>, after: Option<&Record>) -> Option<ResourceDiff> {
    let documents = [before, after].map(|record| record.map(Record::document));
    let [old, new] = [before, after].map(|record| record.and_then(|record| record.content.as_ref().ok()));
    let is_recreated = before.zip(after).is_some_and(|(before, after)| {
        before.owner() == Owner::User && before.version.created != after.version.created
    });
    let [before, after] = documents.each_ref().map(Option::as_ref);
    (old != new || before != after || is_recreated).then(|| compiler::resource_diff(key, before, after))
}

fn revision(number: i64) -> Result<Revision, Status> {
    Revision::new(number).ok_or_else(|| Status::invalid_argument(format!("{number} is not a revision")))
}

/// The resources that a request is about. An empty namespace or name matches all.
struct ResourceFilter {
    /// `None` matches all kinds.
    kind: Option<KindFilter>,
    namespace: String,
    name: String,
    /// The namespaces that the user sees.
    visible: Namespaces,
}

impl ResourceFilter {
    fn parse(filter: Option<ResourceName>, user: &Caller) -> Result<Self, Status> {
        let ResourceName { kind, namespace, name } = filter.unwrap_or_default();
        let visible = user.namespaces().clone();
        if !namespace.is_empty() {
            visible.require(&namespace)?;
        }
        let kind =
            KindFilter::parse(&kind).map_err(|unknown| wire::unknown_kind(&unknown.message, &unknown.suggestion))?;
        Ok(Self { kind: Some(kind).filter(|kind| !matches!(kind, KindFilter::All)), namespace, name, visible })
    }

    fn matches_all(&self) -> bool {
        self.kind.is_none() && self.namespace.is_empty() && self.name.is_empty()
    }

    fn matches(&self, key: &Key) -> bool {
        // A cluster-scoped resource is in no namespace, so only its kind selects it.
        let is_cluster_scoped = self.kind.is_some() && key.namespace.is_empty();
        self.kind.is_none_or(|kind| key.id().is_some_and(|id| kind.contains(id.kind)))
            && (self.namespace.is_empty() || self.namespace == key.namespace || is_cluster_scoped)
            && (self.name.is_empty() || self.name == key.name)
            && self.visible.contains(&key.namespace)
    }
}
