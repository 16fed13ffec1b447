//! Validates a change of the configuration and stores it.

use std::sync::Arc;

use client::{Client, ClientError, Compare, Comparison, Op, Txn};
use proto::mesh::change::Action;
use types::{KeyRange, Revision, TrustDomain};

use super::wire;
use crate::{
    cipher::{Cipher, CipherError},
    kinds::Kind,
    mesh::{Snapshot, Stored},
    model::{Id, KEY_PREFIX, Origin, Parsed, Problem},
    source,
    validate::{Verdict, did_you_mean, validate},
};

/// How often a change is validated again because of other clients' changes, before it fails.
const ATTEMPTS: usize = 16;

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

/// Changes the configuration, one transaction at a time.
#[derive(Clone, Debug)]
pub(super) struct Editor {
    client: Client,
    cipher: Cipher,
    /// The most comparisons, and the most operations, in one transaction of the store.
    txn_ops_max: usize,
    trust_domain: TrustDomain,
}

impl Editor {
    pub(super) fn new(client: Client, cipher: Cipher, txn_ops_max: usize, trust_domain: TrustDomain) -> Self {
        Self { client, cipher, txn_ops_max, trust_domain }
    }

    /// Stores all `changes`, or none. `dry_run`: only validates them.
    pub(super) async fn change(&self, changes: Vec<Change>, dry_run: bool) -> Result<Outcome, ClientError> {
        for _ in 0..ATTEMPTS {
            let before = source::load(&self.client, &self.cipher).await?;
            let plan = match Plan::new(&changes, &before, &self.cipher, &self.trust_domain) {
                Ok(plan) => plan,
                Err(problems) => return Ok(Outcome { problems, ..Outcome::default() }),
            };
            if let Some(problem) = plan.too_large(self.txn_ops_max) {
                return Ok(Outcome { problems: vec![problem], ..Outcome::default() });
            }
            if dry_run || plan.ops.is_empty() {
                return Ok(plan.outcome(None));
            }
            let response = self.client.txn(plan.txn()).await?;
            if response.succeeded {
                return Ok(plan.outcome(Some(response.revision)));
            }
        }
        let text = "other clients kept changing the configuration at the same time, try again".to_owned();
        Err(ClientError::Refused { code: client::Code::Aborted, text })
    }
}

/// A valid change as a transaction. Its conditions fail if the resources that it was validated against have changed.
struct Plan<'a> {
    conditions: Vec<Comparison>,
    ops: Vec<Op>,
    actions: Vec<(&'a Id, Action, Option<Arc<Stored>>)>,
    warnings: Vec<Problem>,
}

impl<'a> Plan<'a> {
    fn new(
        changes: &'a [Change],
        before: &Snapshot,
        cipher: &Cipher,
        trust_domain: &TrustDomain,
    ) -> Result<Self, Vec<Problem>> {
        let unexpected: Vec<_> =
            changes.iter().filter_map(|change| missing(change, before).or_else(|| outdated(change, before))).collect();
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
        let Verdict { problems, warnings, used } = validate(&parsed, before, &after, trust_domain);
        if !problems.is_empty() {
            return Err(problems);
        }
        let mut plan = Self { conditions: Vec::new(), ops: Vec::new(), actions: Vec::new(), warnings };
        for change in changes {
            plan.add(change, before, cipher).map_err(|CipherError(message)| {
                vec![Problem { message, resource: change.id().to_string(), ..Problem::default() }]
            })?;
        }
        let is_touched = |id: &Id| changes.iter().any(|change| change.id() == id);
        let used = used.iter().filter(|id| !is_touched(id));
        plan.conditions.extend(used.filter_map(|id| before.get(id)).map(|stored| unchanged(stored.id(), Some(stored))));
        let kinds = Kind::ALL.iter().copied().filter(|kind| kind.has_references());
        plan.conditions.extend(kinds.map(|kind| no_newer(kind, before.revision)));
        Ok(plan)
    }

    fn add(&mut self, change: &'a Change, before: &Snapshot, cipher: &Cipher) -> Result<(), CipherError> {
        let id = change.id();
        let stored = before.get(id);
        let action = match (change, stored) {
            (Change::Put(parsed), Some(stored)) if stored.resource == parsed.resource => Action::Unchanged,
            (Change::Put(_), Some(_)) => Action::Updated,
            (Change::Put(_), None) => Action::Created,
            (Change::Delete(..), _) => Action::Deleted,
        };
        self.conditions.push(unchanged(id, stored));
        match (change, action) {
            (_, Action::Unchanged) => {}
            (Change::Put(parsed), _) => self.ops.push(Op::put(id.key(), cipher.write(&parsed.resource)?)),
            (Change::Delete(..), _) => self.ops.push(Op::delete(id.key())),
        }
        self.actions.push((id, action, stored.cloned()));
        Ok(())
    }

    fn too_large(&self, max: usize) -> Option<Problem> {
        let size = self.conditions.len().max(self.ops.len());
        (size > max).then(|| Problem {
            message: format!("this call needs {size} operations in one transaction, but the store's limit is {max}"),
            suggestion: "apply fewer resources at once, or raise --max-txn-ops".to_owned(),
            ..Problem::default()
        })
    }

    fn txn(&self) -> Txn {
        let txn = self.conditions.iter().cloned().fold(Txn::new(), Txn::when);
        self.ops.iter().cloned().fold(txn, Txn::then)
    }

    /// The result, once the change is stored at `revision`; `None`: nothing was to be stored.
    fn outcome(self, revision: Option<Revision>) -> Outcome {
        Outcome { revision, changes: self.report(revision), problems: Vec::new(), warnings: self.warnings }
    }

    fn report(&self, revision: Option<Revision>) -> Vec<proto::mesh::Change> {
        let report = self.actions.iter().map(|(id, action, stored)| {
            let now = revision.map_or(0, Revision::get);
            let created = stored.as_ref().map_or(now, |stored| stored.created.get());
            let modified = stored.as_ref().map_or(now, |stored| stored.modified.get());
            let modified = if *action == Action::Unchanged { modified } else { now };
            proto::mesh::Change { action: (*action).into(), resource: Some(wire::named(id, created, modified)) }
        });
        report.collect()
    }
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

fn unchanged(id: &Id, stored: Option<&Arc<Stored>>) -> Comparison {
    Compare::mod_revision(id.key()).equal(stored.map_or(0, |stored| stored.modified.get()))
}

/// The condition that no resource of this kind was created or changed after `revision`. For deleted resources, the
/// conditions on single keys are enough.
fn no_newer(kind: Kind, revision: Revision) -> Comparison {
    let prefix = format!("{KEY_PREFIX}{}/{}/", kind.key_group(), kind.name());
    Compare::mod_revision(prefix.clone()).less(revision.next().get()).over(KeyRange::prefix(prefix))
}
