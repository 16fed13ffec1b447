//! Validates a change of the configuration, and plans its writes.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use config::{Dependents, Snapshot, Verdict, validate_affected};
use proto::mesh::change::Action;
use resources::{CipherError, Id, Origin, Parsed, Problem, Stored, did_you_mean};
use types::Revision;

use super::transactions::{TXN_BYTES_MAX, Write};
use crate::cipher::Cipher;

/// A change of one resource.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Put(Box<Parsed>),
    /// With the document of `mesh apply` that asks for it, if any.
    Delete(Id, Option<Origin>),
}

impl Change {
    fn id(&self) -> &Id {
        match self {
            Self::Put(parsed) => &parsed.resource.id,
            Self::Delete(id, _) => id,
        }
    }
}

/// The result of a call.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The new revision; `None` if nothing was stored.
    pub(super) revision: Option<Revision>,
    pub(super) changes: Vec<proto::mesh::Change>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
}

/// A valid change.
pub(super) struct Plan {
    /// In the order in which several transactions would store them.
    pub(super) writes: Vec<Write>,
    actions: Vec<(Id, Action, Option<Arc<Stored>>)>,
    warnings: Vec<Problem>,
}

impl Plan {
    pub(super) fn new(changes: &[Change], known: &Dependents, cipher: &Cipher) -> Result<Self, Vec<Problem>> {
        let before = &known.mesh.snapshot;
        let unexpected: Vec<_> = changes
            .iter()
            .filter_map(|change| {
                learned(change).or_else(|| missing(change, before)).or_else(|| outdated(change, before))
            })
            .collect();
        if !unexpected.is_empty() {
            return Err(unexpected);
        }
        let after = result(changes, before);
        let parsed: Vec<Parsed> = changes
            .iter()
            .filter_map(|change| match change {
                Change::Put(parsed) => Some(Parsed::clone(parsed)),
                Change::Delete(..) => None,
            })
            .collect();
        let Verdict { problems, warnings, users } = validate_affected(&parsed, known, after);
        if !problems.is_empty() {
            return Err(problems);
        }
        let mut plan = Self { writes: Vec::new(), actions: Vec::new(), warnings };
        for change in changes {
            plan.add(change, before, cipher).map_err(|message| {
                vec![Problem { message, resource: change.id().to_string(), ..Problem::default() }]
            })?;
        }
        plan.writes.sort_by_key(|write| stage(write, &users));
        Ok(plan)
    }

    fn add(&mut self, change: &Change, before: &Snapshot, cipher: &Cipher) -> Result<(), String> {
        let id = change.id();
        let stored = before.get(id);
        let action = match (change, stored) {
            (Change::Put(parsed), Some(stored)) if stored.resource == parsed.resource => Action::Unchanged,
            (Change::Put(_), Some(_)) => Action::Updated,
            (Change::Put(_), None) => Action::Created,
            (Change::Delete(..), _) => Action::Deleted,
        };
        self.actions.push((id.clone(), action, stored.cloned()));
        let value = match (change, action) {
            (_, Action::Unchanged) => return Ok(()),
            (Change::Put(parsed), _) => Some(cipher.write(&parsed.resource).map_err(|CipherError(message)| message)?),
            (Change::Delete(..), _) => None,
        };
        let write = Write { id: id.clone(), value, replaces: stored.map(|stored| stored.modified) };
        if write.bytes() > TXN_BYTES_MAX {
            return Err(format!("it takes {} bytes in the store, and the limit is {TXN_BYTES_MAX}", write.bytes()));
        }
        self.writes.push(write);
        Ok(())
    }

    /// The result, once each batch of writes is stored at its revision. A dry run has no revisions.
    pub(super) fn outcome(&self, batches: &[&[Write]], revisions: &[Revision]) -> Outcome {
        let mut warnings = self.warnings.clone();
        if batches.len() > 1 {
            let (writes, parts) = (self.writes.len(), batches.len());
            let message =
                format!("{writes} changed resources take {parts} transactions, so they do not take effect at once");
            warnings.push(Problem { message, ..Problem::default() });
        }
        let written =
            batches.iter().zip(revisions).flat_map(|(batch, at)| batch.iter().map(|write| (&write.id, at.get())));
        Outcome {
            revision: revisions.last().copied(),
            changes: self.report(&written.collect()),
            problems: Vec::new(),
            warnings,
        }
    }

    fn report(&self, written: &HashMap<&Id, i64>) -> Vec<proto::mesh::Change> {
        let report = self.actions.iter().map(|(id, action, stored)| {
            let now = written.get(id).copied().unwrap_or_default();
            let created = stored.as_ref().map_or(now, |stored| stored.created.get());
            let modified = stored.as_ref().map_or(now, |stored| stored.modified.get());
            let modified = if *action == Action::Unchanged { modified } else { now };
            proto::mesh::Change {
                action: (*action).into(),
                resource: Some(config::resource_name(id, created, modified)),
            }
        });
        report.collect()
    }
}

/// Orders writes: policies, then services, then the routes that use them. Deletions follow in the reverse order.
fn stage(write: &Write, users: &BTreeSet<Id>) -> u8 {
    let stage = if users.contains(&write.id) { 2 } else { u8::from(write.id.kind.has_references()) };
    if write.value.is_some() { stage } else { u8::MAX - stage }
}

/// The problem of changing a resource that comes from another cluster.
fn learned(change: &Change) -> Option<Problem> {
    change.id().kind.is_learned().then(|| Problem {
        message: "only the servers write this kind, as another cluster sends it".to_owned(),
        suggestion: "change the ServiceExport there, or the ClusterPeer here".to_owned(),
        resource: change.id().to_string(),
        ..Problem::default()
    })
}

/// The problem of deleting a resource that does not exist.
fn missing(change: &Change, before: &Snapshot) -> Option<Problem> {
    let Change::Delete(id, _) = change else { return None };
    before.get(id).is_none().then(|| {
        let names = before.iter().filter(|stored| stored.id().kind == id.kind && stored.id().namespace == id.namespace);
        let names: Vec<_> = names.map(|stored| stored.id().name.as_str()).collect();
        Problem {
            message: format!("there is no {id}"),
            suggestion: did_you_mean(&id.name, names),
            resource: id.to_string(),
            ..Problem::default()
        }
    })
}

/// The problem of a document that was read from the mesh before the resource's last change.
fn outdated(change: &Change, before: &Snapshot) -> Option<Problem> {
    let (id, stored) = (change.id(), before.get(change.id())?);
    let origin = match change {
        // A call whose answer was lost may be repeated.
        Change::Put(parsed) if parsed.resource == stored.resource => return None,
        Change::Put(parsed) => &parsed.origin,
        Change::Delete(_, origin) => origin.as_ref()?,
    };
    let (expected, current) = (origin.expected_version()?, stored.modified.get().to_string());
    (expected != current).then(|| {
        let message = format!("{id} has been modified: its resourceVersion is {current}, not {expected}");
        let suggestion = "get it again and repeat the edit, or remove resourceVersion to overwrite it".to_owned();
        origin.problem(id, "metadata.resourceVersion", message, suggestion)
    })
}

/// The configuration after the changes.
fn result(changes: &[Change], before: &Snapshot) -> Snapshot {
    let mut after = before.clone();
    after.revision = before.revision.next();
    for change in changes {
        match change {
            Change::Put(parsed) => {
                let created = before.get(&parsed.resource.id).map_or(after.revision, |stored| stored.created);
                let stored = Stored { resource: parsed.resource.clone(), created, modified: after.revision };
                after.put(Arc::new(stored));
            }
            Change::Delete(id, _) => after.remove(id),
        }
    }
    after
}
