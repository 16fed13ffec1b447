//! The model: a map of all keys for each revision.
//!
//! It is deliberately simple. It copies all keys for every revision, and implements etcd's rules independently of the
//! store.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use types::{KeyRange, LeaseId, Revision};

use crate::{apply::lease_cleanup::KEYS_PER_CLEANUP, *};

type Keys = BTreeMap<Bytes, KeyValue>;

/// The change of one key at one revision: its new version, or `None` if it was deleted.
pub(crate) type ModelEvent = (Bytes, Option<KeyValue>);

#[derive(Clone)]
pub(crate) struct Model {
    /// All keys after each revision, starting with revision 1.
    pub(crate) states: Vec<Keys>,
    /// The changes of each revision in order, starting with revision 1, which has none.
    pub(crate) events: Vec<Vec<ModelEvent>>,
    pub(crate) compacted: i64,
    pub(crate) leases: BTreeMap<LeaseId, Lease>,
}

/// A revision that is being written.
struct PendingRevision {
    keys: Keys,
    events: Vec<ModelEvent>,
    before: Revision,
}

impl Default for Model {
    fn default() -> Self {
        Self { states: vec![Keys::new()], events: vec![Vec::new()], compacted: -1, leases: BTreeMap::new() }
    }
}

impl Model {
    pub(crate) fn revision(&self) -> Revision {
        Revision::new(i64::try_from(self.states.len()).expect("short")).expect("positive")
    }

    fn keys(&self) -> &Keys {
        self.states.last().expect("never empty")
    }

    pub(crate) fn lease_keys(&self, id: LeaseId) -> Vec<Bytes> {
        self.keys().values().filter(|kv| kv.lease == Some(id)).map(|kv| kv.key.clone()).collect()
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Result<CommandResponse, Rejection> {
        match command {
            Command::Put(put) => {
                self.check_put(put)?;
                let mut pending = self.pending();
                let response = pending.put(put);
                self.commit(pending);
                Ok(CommandResponse::Put(response))
            }
            Command::DeleteRange(delete) => {
                let mut pending = self.pending();
                let response = pending.delete(delete);
                self.commit(pending);
                Ok(CommandResponse::DeleteRange(response))
            }
            Command::Txn(txn) => self.txn(txn).map(CommandResponse::Txn),
            Command::Compact(compact) => self.compact(compact.revision),
            Command::LeaseGrant(LeaseGrant { id, ttl }) => {
                if self.leases.contains_key(id) {
                    return Err(Rejection::LeaseExists(*id));
                }
                self.leases.insert(*id, Lease { id: *id, ttl: *ttl, remaining: None, owner: None });
                Ok(CommandResponse::LeaseGrant(LeaseGrantResponse { revision: self.revision(), id: *id, ttl: *ttl }))
            }
            Command::LeaseRevoke(LeaseRevoke { ids }) => self.revoke(ids),
            Command::LeaseCheckpoint(LeaseCheckpoint { remaining }) => Ok(self.checkpoint(remaining)),
            Command::CleanUpLeases => {
                Ok(CommandResponse::LeaseCleanup(LeaseCleanupResponse { revision: self.revision(), is_done: true }))
            }
            Command::Alarm(_) => unreachable!("no strategy makes them"),
            Command::Auth(_) => unreachable!("users and roles have their own tests"),
        }
    }

    fn revoke(&mut self, ids: &[LeaseId]) -> Result<CommandResponse, Rejection> {
        let mut revoked = Vec::new();
        let mut left = Vec::new();
        let mut budget = KEYS_PER_CLEANUP;
        for id in ids {
            let keys = self.lease_keys(*id).len();
            if self.leases.contains_key(id) && keys > budget && !revoked.is_empty() {
                left.push(*id);
            } else if self.leases.remove(id).is_some() {
                budget = budget.saturating_sub(keys);
                let mut pending = self.pending();
                for key in self.lease_keys(*id) {
                    pending.delete(&DeleteRange { keys: KeyRange::One(key), prev_kv: false });
                }
                self.commit(pending);
                revoked.push(*id);
            }
        }
        match ids.first() {
            Some(id) if revoked.is_empty() => Err(Rejection::LeaseNotFound(*id)),
            _ => Ok(CommandResponse::LeaseRevoke(LeaseRevokeResponse { revision: self.revision(), revoked, left })),
        }
    }

    fn checkpoint(&mut self, remaining: &[(LeaseId, Option<Duration>)]) -> CommandResponse {
        let known = remaining.iter().filter(|(id, _)| self.leases.contains_key(id)).copied().collect();
        for (id, remaining) in remaining {
            if let Some(lease) = self.leases.get_mut(id) {
                lease.remaining = remaining.filter(|remaining| *remaining < lease.ttl);
            }
        }
        CommandResponse::LeaseCheckpoint(LeaseCheckpointResponse { revision: self.revision(), remaining: known })
    }

    fn compact(&mut self, requested: i64) -> Result<CommandResponse, Rejection> {
        if requested <= self.compacted {
            return Err(Rejection::Compacted { requested, oldest: self.compacted });
        }
        if requested > self.revision().get() {
            return Err(Rejection::FutureRevision { requested, current: self.revision() });
        }
        self.compacted = requested;
        Ok(CommandResponse::Compact(CompactResponse { revision: self.revision() }))
    }

    fn txn(&mut self, txn: &Txn) -> Result<TxnResponse, Rejection> {
        validate::no_duplicate_keys(txn)?;
        let before = self.keys().clone();
        self.check_ops(txn, &before)?;
        let mut pending = self.pending();
        let response = self.run_txn(txn, &before, &mut pending);
        self.commit(pending);
        Ok(response)
    }

    fn branch<'a>(txn: &'a Txn, before: &Keys) -> (bool, &'a [Op]) {
        let holds = txn.compares.iter().all(|compare| compare_holds(compare, before));
        (holds, if holds { &txn.success } else { &txn.failure })
    }

    fn check_ops(&self, txn: &Txn, before: &Keys) -> Result<(), Rejection> {
        Self::branch(txn, before).1.iter().try_for_each(|op| match op {
            Op::Range(range) => self.at(range.revision).map(drop),
            Op::Put(put) => self.check_put(put),
            Op::DeleteRange(_) => Ok(()),
            Op::Txn(txn) => self.check_ops(txn, before),
        })
    }

    fn run_txn(&self, txn: &Txn, before: &Keys, pending: &mut PendingRevision) -> TxnResponse {
        let (succeeded, ops) = Self::branch(txn, before);
        let ops = ops.iter().map(|op| match op {
            Op::Range(range) => {
                let keys =
                    if range.revision.is_some() { self.at(range.revision).expect("checked") } else { &pending.keys };
                OpResponse::Range(select(range, keys, pending.revision()))
            }
            Op::Put(put) => OpResponse::Put(pending.put(put)),
            Op::DeleteRange(delete) => OpResponse::DeleteRange(pending.delete(delete)),
            Op::Txn(txn) => OpResponse::Txn(self.run_txn(txn, before, pending)),
        });
        let ops = ops.collect();
        TxnResponse { revision: pending.revision(), succeeded, ops }
    }

    fn check_put(&self, put: &Put) -> Result<(), Rejection> {
        match put.lease {
            PutLease::Set(Some(id)) if !self.leases.contains_key(&id) => return Err(Rejection::LeaseNotFound(id)),
            PutLease::Set(_) | PutLease::Keep => {}
        }
        let keeps = put.value == PutValue::Keep || put.lease == PutLease::Keep;
        if keeps && !self.keys().contains_key(&put.key) {
            return Err(Rejection::KeyNotFound);
        }
        Ok(())
    }

    pub(crate) fn range(&self, range: &Range) -> Result<RangeResponse, Rejection> {
        Ok(select(range, self.at(range.revision)?, self.revision()))
    }

    fn at(&self, requested: Option<Revision>) -> Result<&Keys, Rejection> {
        let Some(requested) = requested else { return Ok(self.keys()) };
        if requested > self.revision() {
            return Err(Rejection::FutureRevision { requested: requested.get(), current: self.revision() });
        }
        if requested.get() < self.compacted {
            return Err(Rejection::Compacted { requested: requested.get(), oldest: self.compacted });
        }
        Ok(&self.states[usize::try_from(requested.get() - 1).expect("positive")])
    }

    fn pending(&self) -> PendingRevision {
        PendingRevision { keys: self.keys().clone(), events: Vec::new(), before: self.revision() }
    }

    fn commit(&mut self, pending: PendingRevision) {
        if !pending.events.is_empty() {
            self.states.push(pending.keys);
            self.events.push(pending.events);
        }
    }
}

impl PendingRevision {
    fn revision(&self) -> Revision {
        if self.events.is_empty() { self.before } else { self.before.next() }
    }

    fn put(&mut self, put: &Put) -> PutResponse {
        let main = self.before.next();
        let old = self.keys.get(&put.key).cloned();
        let kv = KeyValue {
            key: put.key.clone(),
            value: match &put.value {
                PutValue::Set(value) => value.clone(),
                PutValue::Keep => old.as_ref().expect("checked").value.clone(),
            },
            create_revision: old.as_ref().map_or(main, |old| old.create_revision),
            mod_revision: main,
            version: old.as_ref().map_or(1, |old| old.version + 1),
            lease: match put.lease {
                PutLease::Set(lease) => lease,
                PutLease::Keep => old.as_ref().expect("checked").lease,
            },
        };
        self.keys.insert(put.key.clone(), kv.clone());
        self.events.push((put.key.clone(), Some(kv)));
        PutResponse { revision: main, prev_kv: old.filter(|_| put.prev_kv) }
    }

    fn delete(&mut self, delete: &DeleteRange) -> DeleteRangeResponse {
        let to_delete: Vec<KeyValue> = self.keys.values().filter(|kv| delete.keys.contains(&kv.key)).cloned().collect();
        for kv in &to_delete {
            self.keys.remove(&kv.key);
            self.events.push((kv.key.clone(), None));
        }
        let deleted = to_delete.len() as u64;
        let prev_kvs = if delete.prev_kv { to_delete } else { Vec::new() };
        DeleteRangeResponse { revision: self.revision(), deleted, prev_kvs }
    }
}

fn select(range: &Range, keys: &Keys, revision: Revision) -> RangeResponse {
    let all: Vec<&KeyValue> = keys.values().filter(|kv| range.keys.contains(&kv.key)).collect();
    let count = all.len() as u64;
    if range.projection == Projection::CountOnly {
        return RangeResponse { revision, kvs: Vec::new(), more: false, count };
    }
    let mut kvs: Vec<KeyValue> = all
        .into_iter()
        .filter(|kv| {
            range.mod_revisions.contains(kv.mod_revision) && range.create_revisions.contains(kv.create_revision)
        })
        .cloned()
        .collect();
    let by = range.order.by;
    kvs.sort_by(|a, b| {
        let ascending = match by {
            OrderBy::Key => a.key.cmp(&b.key),
            OrderBy::Version => a.version.cmp(&b.version),
            OrderBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
            OrderBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
            OrderBy::Value => a.value.cmp(&b.value),
        };
        if range.order.descending { ascending.reverse() } else { ascending }
    });
    let limit = range.limit.map_or(usize::MAX, |limit| usize::try_from(limit.get()).expect("small"));
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    if range.projection == Projection::KeysOnly {
        for kv in &mut kvs {
            kv.value = Bytes::new();
        }
    }
    RangeResponse { revision, kvs, more, count }
}

fn compare_holds(compare: &Compare, keys: &Keys) -> bool {
    let mut matching = keys.values().filter(|kv| compare.keys.contains(&kv.key)).peekable();
    if matching.peek().is_none() {
        return match &compare.target {
            CompareTarget::Value(_) => false,
            CompareTarget::Version(number)
            | CompareTarget::CreateRevision(number)
            | CompareTarget::ModRevision(number)
            | CompareTarget::Lease(number) => satisfies(&0, compare.result, number),
        };
    }
    matching.all(|kv| match &compare.target {
        CompareTarget::Value(value) => satisfies(&kv.value, compare.result, value),
        CompareTarget::Version(number) => satisfies(&kv.version, compare.result, number),
        CompareTarget::CreateRevision(number) => satisfies(&kv.create_revision.get(), compare.result, number),
        CompareTarget::ModRevision(number) => satisfies(&kv.mod_revision.get(), compare.result, number),
        CompareTarget::Lease(number) => satisfies(&kv.lease.map_or(0, LeaseId::get), compare.result, number),
    })
}

fn satisfies<T: Ord>(field: &T, result: CompareResult, other: &T) -> bool {
    match result {
        CompareResult::Equal => field == other,
        CompareResult::Greater => field > other,
        CompareResult::Less => field < other,
        CompareResult::NotEqual => field != other,
    }
}
