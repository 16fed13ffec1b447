//! Validates the changes of a commit, and plans their writes. It does no I/O.

use std::{
    collections::HashMap,
    time::{Instant, SystemTime},
};

use client::KeyValue;
use compiler::{Dependents, Mesh, Snapshot, ValidationResult, resource_name, validate_affected};
use proto::mesh::change::Action;
use resources::{
    Author, CipherError, Diagnostic, Key, Kind, ParsedResource, Record, Resource, Status, StoredResource, Version,
    did_you_mean,
};
use types::Revision;

use super::{
    Change, Outcome,
    transactions::{GrantWrite, TXN_BYTES_MAX, Write},
};
use crate::{
    cipher::Cipher,
    history::Attribution,
    schemas::OlderMembers,
    tenant_quota::{SizedWrite, TenantQuota},
};

/// Maximum number of errors that are stored in the status of an invalid resource, and the characters of each.
const STATUS_ERRORS_MAX: usize = 8;
const STATUS_CHARACTERS_MAX: usize = 512;

/// The inputs of a commit, which stay the same over its attempts.
pub(super) struct Planner {
    pub(super) changes: Vec<Change>,
    pub(super) attribution: Attribution,
    pub(super) older_members: OlderMembers,
    pub(super) cipher: Cipher,
    /// The quota on stored bytes, if the author is a tenant.
    pub(super) quota: Option<TenantQuota>,
    pub(super) is_store_full: bool,
}

/// What one attempt of a commit does.
#[derive(Default)]
pub(super) struct Plan {
    /// The writes, in the order in which several transactions would store them.
    pub(super) writes: Vec<Write>,
    /// The configuration after a valid all-or-nothing commit.
    pub(super) result: Option<Mesh>,
    actions: Vec<(Key, Action, Option<Version>)>,
    errors: Vec<Diagnostic>,
    warnings: Vec<Diagnostic>,
    adopted: Vec<Key>,
}

impl Planner {
    /// Decodes the `values` that the store has for each change, and lets `decide` plan the writes.
    pub(super) fn plan(&self, values: Vec<Option<KeyValue>>, decide: impl FnOnce(&[Option<Record>]) -> Plan) -> Plan {
        let current: Vec<_> = values.iter().map(|value| self.cipher.read(value.as_ref()?)).collect();
        let mut plan = decide(&current);
        plan.keep_replaced(values.into_iter().flatten());
        plan
    }

    /// All changes or none. `current`: what the store has for each change. `before`: `base` with the commit's
    /// predecessors.
    pub(super) fn all_or_nothing(
        &self,
        current: &[Option<Record>],
        base: &Dependents,
        before: &Mesh,
        require_references: bool,
    ) -> Plan {
        let mut plan = Plan::default();
        for (change, current) in self.changes.iter().zip(current) {
            let planned = match (&change.put, current) {
                (None, None) if !change.ignore_not_found => Err(not_found(change, &before.snapshot).into()),
                _ => self.add(change, current.as_ref(), &before.snapshot, &mut plan),
            };
            plan.errors.extend(planned.err().map(|diagnostic| *diagnostic));
        }
        // Deletions count first, so that one commit can replace a large resource by another.
        plan.writes.sort_by_key(|write| write.value.is_some());
        self.enforce_quota(&mut plan);
        if plan.errors.is_empty() {
            let parsed: Vec<ParsedResource> = self.changes.iter().filter_map(|change| change.put.clone()).collect();
            let after = Mesh::new(self.result(&before.snapshot, current), Some(before));
            let ValidationResult { errors, unresolved, warnings } = validate_affected(&parsed, base, [before, &after]);
            plan.result = Some(after);
            plan.errors = errors;
            plan.warnings.extend(warnings);
            if require_references { &mut plan.errors } else { &mut plan.warnings }.extend(unresolved);
        }
        if !plan.errors.is_empty() {
            return Plan { errors: plan.errors, ..Plan::default() };
        }
        plan.writes.sort_by_cached_key(stage);
        plan
    }

    /// Plans a per-object commit, which validates each change by itself, in order. `before` may lag behind the store.
    pub(super) fn per_object(&self, current: &[Option<Record>], before: &Snapshot) -> Plan {
        let mut plan = Plan::default();
        for (change, current) in self.changes.iter().zip(current) {
            let [mut errors, warnings] = change.put.as_ref().map_or_default(ParsedResource::validate);
            if !change.errors.is_empty() {
                errors.clone_from(&change.errors);
            }
            errors.extend(self.older_members.diagnostic(change.put.as_ref()));
            let planned = match &change.put {
                Some(parsed) if !errors.is_empty() => {
                    self.mark_invalid(change, &parsed.resource, current.as_ref(), &errors, &mut plan)
                }
                _ => self.add(change, current.as_ref(), before, &mut plan),
            };
            let is_written = plan.writes.last().is_some_and(|write| write.key == change.key);
            if is_written && current.as_ref().is_some_and(|record| record.owner() != self.attribution.author.owner()) {
                plan.adopted.push(change.key.clone());
            }
            plan.errors.extend(errors.into_iter().chain(planned.err().map(|diagnostic| *diagnostic)));
            plan.warnings.extend(warnings);
        }
        self.enforce_quota(&mut plan);
        plan
    }

    /// Replaces the writes that a tenant may not make by errors. The resources keep their stored versions.
    fn enforce_quota(&self, plan: &mut Plan) {
        let Some(quota) = &self.quota else { return };
        let has_rate = self.attribution.author.is_kubernetes();
        let mut refused = HashMap::new();
        let sized = |write: &Write| SizedWrite { key: write.key.clone(), bytes: write.value.as_ref().map(Vec::len) };
        let writes: Vec<_> = plan.writes.iter().map(sized).collect();
        for (write, checked) in writes.iter().zip(quota.check(&writes, self.is_store_full)) {
            let charged = checked.and_then(|()| if has_rate { quota.charge(write, Instant::now()) } else { Ok(()) });
            refused.extend(charged.err().map(|refusal| (write.key.clone(), refusal)));
        }
        plan.writes.retain(|write| !refused.contains_key(&write.key));
        plan.actions.retain(|(key, ..)| !refused.contains_key(key));
        plan.adopted.retain(|key| !refused.contains_key(key));
        for change in &self.changes {
            let Some(refusal) = refused.get(&change.key) else { continue };
            plan.errors.push(change.diagnostic("", refusal.to_string(), "store less, or ask an administrator"));
        }
    }

    fn add(
        &self,
        change: &Change,
        current: Option<&Record>,
        before: &Snapshot,
        plan: &mut Plan,
    ) -> Result<(), Box<Diagnostic>> {
        let action = match (&change.put, current) {
            (None, None) => return Ok(()),
            (_, Some(current)) if change.is_stored(current, &self.attribution.author) => Action::Unchanged,
            (Some(_), Some(_)) => Action::Updated,
            (Some(_), None) => Action::Created,
            (None, Some(_)) => Action::Deleted,
        };
        if action != Action::Unchanged {
            self.older_members
                .diagnostic(change.put.as_ref())
                .map_or(Ok(()), |diagnostic| Err(Box::new(diagnostic)))?;
            let created = change.created.map(Revision::get).or_else(|| current?.status.created);
            let with_hosts = change.resource().filter(|resource| !resource.claimed_hosts().is_empty());
            let claims = with_hosts.map_or_default(|resource| self.stored(change, resource, current, before).claims);
            let status = Status {
                author: Some(self.attribution.author.clone()),
                created,
                restored_from_editor: change.restored_from_editor,
                claims,
                ..Status::default()
            };
            if action == Action::Updated
                && current.is_some_and(Record::is_by_editor)
                && !self.is_by_editor(change)
                && matches!(self.attribution.author, Author::Administrator(_))
            {
                let message =
                    "an editor has written the last version, and all its settings now have your authority".to_owned();
                plan.warnings.push(change.diagnostic(
                    "",
                    message,
                    "review the whole resource, or let an editor make the change",
                ));
            }
            plan.writes.push(self.write(
                change,
                change.put.as_ref().map(|parsed| &parsed.resource),
                &status,
                current,
            )?);
        }
        plan.actions.push((change.key.clone(), action, current.map(|record| record.version)));
        Ok(())
    }

    fn is_by_editor(&self, change: &Change) -> bool {
        change.restored_from_editor || self.attribution.author.is_editor()
    }

    /// Stores why a resource is invalid, besides its last valid version. Without one, or if that one
    /// [is weaker](Resource::is_weaker_than), the invalid version is stored, but not used.
    fn mark_invalid(
        &self,
        change: &Change,
        invalid: &Resource,
        current: Option<&Record>,
        errors: &[Diagnostic],
        plan: &mut Plan,
    ) -> Result<(), Box<Diagnostic>> {
        let text = |diagnostic: &Diagnostic| {
            format!("{}: {}", diagnostic.field, diagnostic.message).chars().take(STATUS_CHARACTERS_MAX).collect()
        };
        let valid =
            current.and_then(|record| record.content.as_ref().ok()).filter(|valid| !valid.is_weaker_than(invalid));
        let status = Status {
            author: Some(self.attribution.author.clone()),
            rejected: errors.iter().take(STATUS_ERRORS_MAX).map(text).collect(),
            never_valid: valid.is_none(),
            created: current.and_then(|record| record.status.created),
            restored_from_editor: false,
            claims: current.map_or_default(|record| record.status.claims.clone()),
        };
        // A resource with an invalid name has no key in the store, so its errors cannot be stored.
        let has_key =
            errors.iter().all(|diagnostic| !["metadata.name", "metadata.namespace"].contains(&&*diagnostic.field));
        // A stored version that only this member cannot decode is kept, because it is the last valid version for the
        // other members.
        let is_unreadable = current.is_some_and(|record| record.content.is_err() && !record.status.never_valid);
        if has_key && !is_unreadable && current.is_none_or(|record| record.status != status) {
            let write = self.write(change, valid.or(Some(invalid)), &status, current)?;
            // The last valid version keeps its lease, so it expires as it would have.
            let lease = current.filter(|_| valid.is_some()).map_or(change.lease, |record| record.version.lease);
            // If a valid version stays, only its status changes, which needs no history entry.
            let is_recorded = write.is_recorded && valid.is_none();
            plan.writes.push(Write { lease, is_recorded, ..write });
        }
        Ok(())
    }

    fn write(
        &self,
        change: &Change,
        resource: Option<&Resource>,
        status: &Status,
        current: Option<&Record>,
    ) -> Result<Write, Box<Diagnostic>> {
        change.check_owner(current, &self.attribution.author)?;
        change.check_revision(current)?;
        let value = resource.map(|resource| self.cipher.write(resource, status)).transpose();
        let value = value.map_err(|CipherError(message)| change.diagnostic("", message, ""))?;
        let replaces = current.map(|record| record.version.modified);
        let is_recorded = self.attribution.records(&change.key);
        let grant = GrantWrite::of(&change.key, resource.filter(|_| !status.never_valid));
        let write =
            Write { key: change.key.clone(), value, lease: change.lease, replaces, is_recorded, replaced: None, grant };
        if write.bytes() > TXN_BYTES_MAX {
            let message = format!("it takes {} bytes in the store, and the limit is {TXN_BYTES_MAX}", write.bytes());
            return Err(change.diagnostic("", message, "").into());
        }
        Ok(write)
    }

    /// The resource of a change, as the next snapshot will have it.
    fn stored(
        &self,
        change: &Change,
        resource: &Resource,
        current: Option<&Record>,
        before: &Snapshot,
    ) -> StoredResource {
        let modified = current.map_or(before.revision, |record| record.version.modified.max(before.revision)).next();
        let created = change.created.or(current.map(|record| record.version.created)).unwrap_or(modified);
        let next = StoredResource {
            is_by_editor: self.is_by_editor(change),
            ..StoredResource::new(resource.clone(), created, modified)
        };
        let earlier = current.and_then(|record| Some((record.content.as_ref().ok()?, &record.status.claims)));
        StoredResource { claims: before.claims_of(&next, earlier, SystemTime::now()), ..next }
    }

    /// The configuration after the changes.
    fn result(&self, before: &Snapshot, current: &[Option<Record>]) -> Snapshot {
        let mut after = before.clone();
        after.revision = before.revision.next();
        for (change, current) in self.changes.iter().zip(current) {
            match &change.put {
                Some(parsed) => after.replace(self.stored(change, &parsed.resource, current.as_ref(), before)),
                None => after.delete(&change.key),
            }
        }
        after
    }
}

impl Plan {
    /// Gives each recorded write the value that it replaces.
    fn keep_replaced(&mut self, current: impl Iterator<Item = KeyValue>) {
        let mut current: HashMap<_, _> = current.map(|kv| (kv.key.clone(), kv)).collect();
        for write in self.writes.iter_mut().filter(|write| write.is_recorded) {
            write.replaced = current.remove(write.key.path().as_bytes());
            if write.bytes() > TXN_BYTES_MAX
                && let Some(replaced) = &mut write.replaced
            {
                // The history omits a replaced value that would make the transaction too large. Otherwise a very large
                // resource could never be changed again.
                replaced.value.clear();
            }
        }
    }

    /// The result, once each batch of writes is stored at its revision. A dry run has no revisions.
    pub(super) fn outcome(&self, batches: &[&[Write]], revisions: &[Revision]) -> Outcome {
        let mut warnings = self.warnings.clone();
        if batches.len() > 1 {
            let message = format!(
                "{} changed resources take {} transactions, so they do not take effect atomically",
                self.writes.len(),
                batches.len()
            );
            warnings.push(Diagnostic { message, ..Diagnostic::default() });
        }
        let written =
            batches.iter().zip(revisions).flat_map(|(batch, at)| batch.iter().map(|write| (&write.key, at.get())));
        let written: HashMap<_, _> = written.collect();
        let report = |(key, action, version): &(Key, Action, Option<Version>)| {
            let modified = written.get(key).copied().or(version.map(|version| version.modified.get())).unwrap_or(0);
            let created = version.map_or(modified, |version| version.created.get());
            proto::mesh::Change { action: (*action).into(), resource: Some(resource_name(key, created, modified)) }
        };
        let changes = self.actions.iter().map(report).collect();
        let written_bytes = batches.iter().take(revisions.len()).copied().flatten().map(Write::bytes).sum();
        Outcome {
            revision: revisions.last().copied(),
            written_bytes,
            changes,
            errors: self.errors.clone(),
            warnings,
            adopted: self.adopted.clone(),
        }
    }
}

/// Orders writes: policies, then services, then the routes that use them. Deletions follow in the reverse order.
fn stage(write: &Write) -> u8 {
    let stage = match write.key.id().map(|id| id.kind) {
        Some(Kind::VirtualService | Kind::Ingress) => 2,
        Some(kind) if kind.is_gateway_api_route() => 2,
        kind => u8::from(kind.is_some_and(Kind::has_references)),
    };
    if write.value.is_some() { stage } else { u8::MAX - stage }
}

/// The error for deleting a resource that does not exist.
fn not_found(change: &Change, before: &Snapshot) -> Diagnostic {
    let Key { kind, namespace, name, .. } = &change.key;
    let siblings =
        before.iter().map(|stored| stored.id()).filter(|id| id.kind.name() == kind && id.namespace == *namespace);
    let suggestion = did_you_mean(name, siblings.map(|id| id.name.as_str()));
    change.diagnostic("", format!("there is no {}", change.key), suggestion)
}
