//! The conditions in the `status` of stored resources.
//!
//! - They are computed when they are read, so they are always those of the current revision, and cost no write.
//! - Gateway API kinds have the status that their standard defines. An `AcmeCertificate` has `Ready`. All others have `Accepted` and `ResolvedRefs`,
//!   and a `Rollout` also `Promoted`.

use std::collections::{BTreeSet, HashMap};

use resources::{
    FieldError, Id, Kind, Record, Spec,
    kinds::{
        gateway_api::GROUP,
        rollout::{Phase, RolloutState},
    },
};
use serde_json::{Value, json};

use super::references::{CheckTarget, References};
use crate::{compile::CompiledMesh, mesh::gateway_api::Resolver};

/// Computes the status of some resources of one configuration.
pub struct Conditions<'a> {
    compiled: &'a CompiledMesh,
    conflicts: HashMap<Id, Vec<String>>,
    unresolved: HashMap<Id, Vec<String>>,
}

impl<'a> Conditions<'a> {
    /// Checks the references of `records`. The cost depends on their number, not on the size of the mesh.
    pub fn new(compiled: &'a CompiledMesh, records: &[Record]) -> Self {
        Self::of(compiled, records.iter().filter_map(|record| record.key.id()))
    }

    /// Like [`Self::new`], for resources by their names.
    pub fn of(compiled: &'a CompiledMesh, ids: impl Iterator<Item = Id>) -> Self {
        let ids = ids.filter(|id| id.kind.group() != GROUP);
        let targets: BTreeSet<_> = ids.flat_map(|id| [CheckTarget::Kind(id.kind), CheckTarget::Resource(id)]).collect();
        let found = References::default().check(compiled, compiled.trust_domain(), &targets);
        let conflicts = by_resource([found.conflicts, found.shadowed].concat());
        Self { compiled, conflicts, unresolved: by_resource(found.unresolved) }
    }

    /// The `status` of one of the records, without its owner.
    pub fn status(&self, record: &Record) -> Value {
        let generation = record.version.generation;
        if !record.status.rejected.is_empty() {
            return json!({"conditions": [condition(generation, "Accepted", "Invalid", &record.status.rejected)]});
        }
        let id = match &record.content {
            Ok(resource) => &resource.id,
            Err(unreadable) => {
                return json!({"conditions": [condition(generation, "Accepted", "Unreadable", &[unreadable.to_string()])]});
            }
        };
        if let Ok(Spec::AcmeCertificate(certificate)) = record.content.as_ref().map(|resource| &resource.spec) {
            let (reason, messages) = match (certificate.error.as_str(), certificate.not_after.as_str()) {
                ("", "") => ("Pending", vec!["the certificate is not issued yet".to_owned()]),
                ("", _) => ("", Vec::new()),
                (error, _) => ("OrderFailed", vec![error.to_owned()]),
            };
            return json!({"conditions": [condition(generation, "Ready", reason, &messages)]});
        }
        self.status_of(id, generation)
    }

    /// The `status` of a resource as the configuration has it. `generation` becomes the `observedGeneration`.
    pub fn status_of(&self, id: &Id, generation: i64) -> Value {
        if id.kind.group() == GROUP {
            let stored = self.compiled.snapshot.get(id);
            let status = stored.and_then(|stored| Resolver::of(self.compiled).status(stored, generation));
            return status.unwrap_or_else(|| json!({}));
        }
        let of = |errors: &HashMap<Id, Vec<String>>| errors.get(id).cloned().unwrap_or_default();
        let mut conditions = vec![
            condition(generation, "Accepted", "Conflicted", &of(&self.conflicts)),
            condition(generation, "ResolvedRefs", "RefNotFound", &of(&self.unresolved)),
        ];
        conditions.extend(self.promoted(id, generation));
        json!({"conditions": conditions})
    }

    /// The condition `Promoted` of a rollout. Until then, its reason is the phase.
    fn promoted(&self, id: &Id, generation: i64) -> Option<Value> {
        let snapshot = &self.compiled.snapshot;
        let rollout = snapshot.get(id).filter(|_| id.kind == Kind::Rollout)?;
        let stored = snapshot.get(&RolloutState::id(id)).and_then(|stored| stored.spec());
        let state = RolloutState::of(rollout.spec()?, rollout.created, stored);
        let messages = Vec::from_iter((state.phase != Phase::Promoted).then(|| state.summary()));
        Some(condition(generation, "Promoted", state.phase.name(), &messages))
    }
}

/// A condition that is true unless there are `messages`.
fn condition(generation: i64, kind: &str, reason: &str, messages: &[String]) -> Value {
    let (status, reason) = if messages.is_empty() { ("True", kind) } else { ("False", reason) };
    let message = messages.join("; ");
    json!({"type": kind, "status": status, "reason": reason, "message": message, "observedGeneration": generation})
}

fn by_resource(errors: Vec<FieldError>) -> HashMap<Id, Vec<String>> {
    let mut messages: HashMap<_, Vec<_>> = HashMap::new();
    for FieldError { id, field, message, .. } in errors {
        messages.entry(id).or_default().push(format!("{field}: {message}"));
    }
    messages
}
