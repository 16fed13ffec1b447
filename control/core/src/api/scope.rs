//! Restricts editors to their namespaces, and keeps them from filling the store or the memory of proxies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use compiler::Mesh;
use parking_lot::Mutex;
use resources::{
    Diagnostic, FieldError, Kind, StoredResource, Typed,
    kinds::{
        editor_grant::{EditorGrant, EditorScope},
        request_authentication::{JwtRule, RequestAuthentication},
    },
};
use tokio::{sync::Semaphore, task::spawn_blocking};
use tonic::Status;
use types::{RateLimiter, SpiffeId, UserRole};

use super::MeshApi;
use crate::{
    Limits,
    config_store::{Change, Outcome},
    peer::Caller,
    status::status,
    stream_limiter::{KEYS_MAX, rate_limited},
};

/// The bytes that each editor may still write. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct WriteRateLimiter {
    bytes: Arc<Mutex<RateLimiter<SpiffeId>>>,
    /// A commit's cost is known only afterwards, so editors commit one at a time.
    commit_lock: Arc<Semaphore>,
    jwks_bytes_max: usize,
}

impl WriteRateLimiter {
    pub(crate) fn new(limits: &Limits) -> Self {
        let bytes = RateLimiter::new(limits.editor_written_bytes_max, Duration::from_hours(1), KEYS_MAX);
        Self {
            bytes: Arc::new(Mutex::new(bytes)),
            commit_lock: Arc::new(Semaphore::new(1)),
            jwks_bytes_max: limits.jwks_bytes_max,
        }
    }

    /// Runs a commit with `bytes_max` [chargeable bytes](chargeable_bytes), unless its author has exceeded its rate
    /// limit.
    pub(super) async fn within(
        &self,
        author: &SpiffeId,
        bytes_max: usize,
        commit: impl Future<Output = Result<Outcome, Status>>,
    ) -> Result<Outcome, Status> {
        if bytes_max == 0 {
            return commit.await;
        }
        let _commit_lock = self.commit_lock.acquire().await;
        let allowed = self.bytes.lock().take(author, 0, Instant::now());
        allowed.map_err(|wait| rate_limited(author, "has reached the limit editor-written-bytes-max", wait))?;
        let mut charge = Charge { write_limiter: self, author, bytes: bytes_max };
        commit.await.inspect(|outcome| charge.bytes = outcome.written_bytes)
    }
}

/// Charges the rate limiter when dropped, since a commit that fails or is cancelled may have written.
struct Charge<'a> {
    write_limiter: &'a WriteRateLimiter,
    author: &'a SpiffeId,
    bytes: usize,
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.write_limiter.bytes.lock().charge(self.author, self.bytes as u64, Instant::now());
    }
}

/// Maximum number of bytes that count against the rate limit of `author`. Deletions are free, so that an editor can
/// always revoke access.
pub(super) fn chargeable_bytes(author: &SpiffeId, changes: &[Change]) -> usize {
    let Some((UserRole::Editor, _)) = author.user() else { return 0 };
    changes.iter().map(Change::bytes).sum()
}

impl MeshApi {
    /// Maximum number of bytes that the control plane stores when it fetches the JWKS that these changes add.
    pub(super) async fn new_jwks_bytes(&self, changes: &[Change]) -> Result<usize, Status> {
        let policies = changes.iter().filter_map(|change| RequestAuthentication::of(&change.resource()?.spec));
        let rules = policies.flat_map(|policy| &policy.jwt_rules);
        let mut urls: BTreeSet<_> = rules.filter_map(JwtRule::jwks_url).collect();
        if !urls.is_empty() {
            let compiled = self.config_store.newest().await.map_err(|error| status(&error))?;
            urls.retain(|url| !compiled.snapshot.jwks.contains_key(&resources::kinds::jwks_name(url)));
        }
        Ok(urls.len() * self.write_limiter.jwks_bytes_max)
    }

    /// The changes that `author` may not make.
    pub(super) async fn check_scope(
        &self,
        author: &Caller,
        changes: &[Change],
        dry_run: bool,
    ) -> Result<Vec<Diagnostic>, Status> {
        let Some((UserRole::Editor, _)) = author.user() else { return Ok(Vec::new()) };
        let compiled = self.config_store.newest().await.map_err(|error| status(&error))?;
        let grants = compiled.snapshot.all::<EditorGrant>().filter(|(stored, _)| author.has_grant(stored.id()));
        let mut grants: Vec<_> = grants.map(|(stored, grant)| (stored.id().namespace.as_str(), grant)).collect();
        let without_hostnames = EditorGrant::default();
        if let Some(namespaces) = author.edited_in_kubernetes() {
            // A user of Kubernetes may only control rollouts here. Any other write would bypass Kubernetes' RBAC and
            // admission policies.
            let is_rollout_action = |change: &Change| change.id().is_some_and(|id| id.kind == Kind::RolloutState);
            if !dry_run && !changes.iter().all(is_rollout_action) {
                return Err(Status::permission_denied("a user of Kubernetes changes resources with kubectl"));
            }
            grants.extend(namespaces.iter().map(|namespace| (namespace.as_str(), &without_hostnames)));
        }
        let scope = EditorScope::new(grants.iter().copied(), &compiled.snapshot.domain);
        let errors: Vec<_> = changes.iter().flat_map(|change| change.scope_errors(&scope)).collect();
        if !errors.is_empty() {
            return Ok(errors);
        }
        let mut namespaces: Vec<_> = grants.iter().map(|(namespace, _)| (*namespace).to_owned()).collect();
        namespaces.dedup();
        let changes = changes.to_vec();
        let counted = spawn_blocking(move || refusals(&compiled, &namespaces, &changes)).await;
        counted.map_err(|error| Status::internal(error.to_string()))
    }
}

/// What the changes of an editor with these namespaces may not do, given the rest of the mesh.
fn refusals(before: &Mesh, namespaces: &[String], changes: &[Change]) -> Vec<Diagnostic> {
    let Some(last) = changes.iter().rfind(|change| change.resource().is_some()) else { return Vec::new() };
    let mut after = before.snapshot.clone();
    let revision = after.revision.next();
    for change in changes {
        match (change.resource(), change.id()) {
            (Some(resource), _) => {
                let earlier = before.snapshot.get(&resource.id);
                let created = earlier.map_or(revision, |stored| stored.created);
                let next =
                    StoredResource { is_by_editor: true, ..StoredResource::new(resource.clone(), created, revision) };
                let earlier = earlier.map(|stored| (&stored.resource, &stored.claims));
                after.replace(StoredResource {
                    claims: before.snapshot.claims_of(&next, earlier, std::time::SystemTime::now()),
                    ..next
                });
            }
            (None, Some(id)) => after.remove(&id),
            (None, None) => {}
        }
    }
    let written: Vec<_> = changes.iter().filter(|change| change.resource().is_some()).filter_map(Change::id).collect();
    let by_id: BTreeMap<_, _> = changes.iter().filter_map(|change| Some((change.id()?, change))).collect();
    let diagnostic = |FieldError { id, field, message, suggestion, .. }| match by_id.get(&id) {
        Some(change) => change.diagnostic(&field, message, suggestion),
        None => last.diagnostic("spec", format!("{id}: {message}"), suggestion),
    };
    compiler::refusals(before, after, namespaces, &written).into_iter().map(diagnostic).collect()
}
