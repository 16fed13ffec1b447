//! Keeps an editor's routes from serving a hostname that its `EditorGrant` no longer has.
//!
//! - A grant cannot lose a hostname while a resource of its editor uses it.
//! - A grant can always be deleted, since that revokes the editor. Its resources stay, and each that uses a hostname
//!   gets a warning.

use std::collections::{BTreeMap, BTreeSet};

use client::Get;
use compiler::Snapshot;
use resources::{
    Author, Id, Kind, Typed,
    kinds::editor_grant::{EditorGrant, EditorScope},
};
use tonic::Status;
use types::{SpiffeId, UserRole};

use super::MeshApi;
use crate::{
    config_store::{Change, Outcome},
    status::status,
};

impl MeshApi {
    /// The errors and warnings of the changes that take hostnames from editors.
    pub(super) async fn check_grants(&self, changes: &[Change]) -> Result<Outcome, Status> {
        let mut outcome = Outcome::default();
        for change in changes {
            let Some(grant) = change.id().filter(|id| id.kind == Kind::EditorGrant) else { continue };
            let compiled = self.config_store.newest().await.map_err(|error| status(&error))?;
            for id in no_longer_allowed(&compiled.snapshot, &grant, changes) {
                let records = self.config_store.read(Get::key(id.key())).await.map_err(|error| status(&error))?;
                if records.iter().all(|record| is_other_user(record.status.author.as_ref(), &grant.name)) {
                    continue;
                }
                let message = format!("the editor {} loses a hostname that its {id} still uses", grant.name);
                let found = if change.resource().is_some() { &mut outcome.errors } else { &mut outcome.warnings };
                found.push(change.diagnostic("spec.hostnames", message, "delete that resource, or change it"));
            }
        }
        Ok(outcome)
    }
}

/// The resources that `changes` leave as they are, and that need a hostname which they take from `grant`.
fn no_longer_allowed(snapshot: &Snapshot, grant: &Id, changes: &[Change]) -> Vec<Id> {
    let grants = snapshot.all::<EditorGrant>().filter(|(stored, _)| stored.id().name == grant.name);
    let before: BTreeMap<_, _> = grants.map(|(stored, spec)| (stored.id().namespace.clone(), spec.clone())).collect();
    let mut after = before.clone();
    for change in changes {
        if let Some(id) = change.id().filter(|id| id.kind == grant.kind && id.name == grant.name) {
            let spec = change.resource().and_then(|resource| EditorGrant::of(&resource.spec));
            after.insert(id.namespace, spec.cloned().unwrap_or_default());
        }
    }
    if before.get(&grant.namespace).is_none_or(|spec| Some(spec) == after.get(&grant.namespace)) {
        return Vec::new();
    }
    let scope = |grants: &BTreeMap<String, EditorGrant>| {
        EditorScope::new(grants.iter().map(|(namespace, spec)| (namespace.as_str(), spec)), &snapshot.domain)
    };
    let [wider, narrower] = [&before, &after].map(scope);
    let replaced_ids: BTreeSet<_> = changes.iter().filter_map(Change::id).collect();
    let own = snapshot.iter().map(|stored| &stored.resource).filter(|one| before.contains_key(&one.id.namespace));
    own.filter(|one| !replaced_ids.contains(&one.id) && narrower.check(one).len() > wider.check(one).len())
        .map(|one| one.id.clone())
        .collect()
}

/// Whether an administrator or another editor has written a resource, and so needed no grant of `editor`. An editor who
/// has logged in may have had any grant.
fn is_other_user(author: Option<&Author>, editor: &str) -> bool {
    let Some(Author::Administrator(id)) = author else { return false };
    SpiffeId::parse(id)
        .is_ok_and(|id| !matches!(id.user(), Some((UserRole::Editor, name)) if name == editor || id.is_login()))
}
