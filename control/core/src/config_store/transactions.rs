//! Writes a validated change to the store.
//!
//! - Every transaction of an all-or-nothing commit also writes the key [`LAST_CHANGE_KEY`], and fails if another commit
//!   has written it since the validation. So one comparison covers all resources that the change was validated against.
//! - A change is one transaction, unless it exceeds the store's limits for one.
//! - A `StoreGrant` changes in the same transaction as the key from which the store enforces it.

use client::{Client, ClientError, Compare, CompareResult, Comparison, Get, KeyValue, Op, Put, Txn};
use resources::{Key, Resource, Typed, kinds::store_grant::StoreGrant};
use types::{LeaseId, Revision};

use crate::{
    Cipher,
    history::{Attribution, RecordedChange},
};

/// The key that each change of the mesh by a user writes. A commit compares it, to detect changes since its validation.
const LAST_CHANGE_KEY: &str = "/mesh/last-change";

/// Maximum number of bytes of keys and values in one transaction. A member accepts 7 MiB from its control plane.
pub(super) const TXN_BYTES_MAX: usize = 6 << 20;

/// The revision of the last change by an all-or-nothing commit; `None` if there was none.
pub(super) async fn last_change(client: &Client) -> Result<Option<Revision>, ClientError> {
    Ok(client.get(Get::key(LAST_CHANGE_KEY)).await?.kvs.first().map(|kv| kv.mod_revision))
}

/// The new state of one resource.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) key: Key,
    /// The new value. `None` deletes the resource.
    pub(super) value: Option<Vec<u8>>,
    pub(super) lease: Option<LeaseId>,
    /// The `mod_revision` of the value that it replaces. Per-object commits do not write [`LAST_CHANGE_KEY`].
    pub(super) replaces: Option<Revision>,
    /// Whether it goes into the history.
    pub(super) is_recorded: bool,
    /// The value that it replaces, if it is recorded.
    pub(super) replaced: Option<KeyValue>,
    pub(super) grant: Option<GrantWrite>,
}

/// The new state of the key from which the store enforces a `StoreGrant`.
#[derive(Debug)]
pub(super) struct GrantWrite {
    key: String,
    /// `None` deletes the key.
    value: Option<String>,
}

impl GrantWrite {
    /// `None` unless `key` names a grant. `valid`: the version of the resource that takes effect, if there is one.
    pub(super) fn of(key: &Key, valid: Option<&Resource>) -> Option<Self> {
        let key = StoreGrant::enforced_key(&key.id()?)?;
        let grant = valid.and_then(|resource| StoreGrant::of(&resource.spec));
        Some(Self { key, value: grant.map(|grant| grant.enforced().encode()) })
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, String::len)
    }

    fn op(&self) -> Op {
        self.value.clone().map_or_else(|| Op::delete(self.key.clone()), |value| Op::put(self.key.clone(), value))
    }
}

impl Write {
    /// The bytes that it adds to a transaction.
    pub(super) fn bytes(&self) -> usize {
        // A transaction has each key twice: to compare it and to write it. A history entry names it twice more.
        let keys = if self.is_recorded { 4 } else { 2 };
        let replaced = self.replaced.as_ref().map_or(0, |kv| kv.value.len());
        let grant = self.grant.as_ref().map_or(0, GrantWrite::bytes);
        keys * self.key.path().len() + self.value.as_ref().map_or(0, Vec::len) + replaced + grant
    }

    fn recorded(&self) -> Option<RecordedChange<'_>> {
        let Self { key, value, replaced, .. } = self;
        self.is_recorded.then_some(RecordedChange { key, is_deletion: value.is_none(), replaced: replaced.as_ref() })
    }
}

/// Splits writes into as few transactions as possible, and keeps their order.
pub(super) fn batches(mut writes: &[Write], ops_max: usize) -> Vec<&[Write]> {
    let mut batches = Vec::new();
    while !writes.is_empty() {
        let mut bytes = 0;
        let mut ops = 0;
        let fitting = writes.iter().take_while(|write| {
            bytes += write.bytes();
            ops += 1 + usize::from(write.grant.is_some());
            bytes <= TXN_BYTES_MAX && ops <= ops_max
        });
        let (batch, rest) = writes.split_at(fitting.count().max(1));
        batches.push(batch);
        writes = rest;
    }
    batches
}

/// What must hold for a transaction, besides the revisions of the values that it replaces.
#[derive(Clone, Copy)]
pub(super) enum Guard<'a> {
    /// The last stored all-or-nothing commit must be `predecessor`. The transaction then records `id` as the last one.
    AllOrNothing {
        predecessor: Predecessor,
        id: CommitId,
    },
    Fence(&'a [Comparison]),
}

/// The last all-or-nothing commit in the configuration that a commit was validated against.
#[derive(Clone, Copy)]
pub(super) enum Predecessor {
    AtOrBefore(Revision),
    /// One of the same group, whose revision is not known yet.
    Commit(CommitId),
}

/// Identifies an attempt of an all-or-nothing commit. Once all of it is stored, this is the value of
/// [`LAST_CHANGE_KEY`].
#[derive(Clone, Copy, derive_more::Display)]
pub(super) struct CommitId(u64);

impl CommitId {
    pub(super) fn random() -> Self {
        Self(rand::random())
    }
}

/// Stores batches. Returns the revision of each; `None` if a comparison has failed, and nothing was stored.
///
/// # Errors
/// The store failed, or only the first batches were stored.
pub(super) async fn store(
    client: &Client,
    batches: &[&[Write]],
    guard: Guard<'_>,
    attribution: &Attribution,
    cipher: &Cipher,
) -> Result<Option<Vec<Revision>>, ClientError> {
    let mut revisions = Vec::new();
    for batch in batches {
        let recorded: Vec<_> = batch.iter().filter_map(Write::recorded).collect();
        let entry = attribution.record_changes(&recorded, cipher);
        let is_last = revisions.len() + 1 == batches.len();
        let txn = entry.into_iter().fold(transaction(batch, guard, revisions.last().copied(), is_last), Txn::then);
        let reason = match client.txn(txn).await {
            Ok(response) if response.succeeded => {
                revisions.push(response.revision);
                continue;
            }
            failed if revisions.is_empty() => return failed.map(|_| None),
            Ok(_) => "another client changed the configuration".to_owned(),
            Err(error) => error.to_string(),
        };
        let done = revisions.len();
        let all = batches.len();
        let text = format!(
            "this large change stopped after {done} of its {all} transactions: {reason}. Repeat it for the rest"
        );
        return Err(ClientError::Rejected { code: client::Code::Aborted, text });
    }
    Ok(Some(revisions))
}

/// The transaction for one batch of a commit. `previous` is the revision of the commit's last transaction, if this is
/// not its first.
fn transaction(writes: &[Write], guard: Guard<'_>, previous: Option<Revision>, is_last: bool) -> Txn {
    let txn = writes.iter().fold(Txn::new(), |txn, Write { key, value, lease, replaces, .. }| {
        let put = |value| Op::Put(Put { lease: *lease, ..Put::new(key.path(), value) });
        let op = value.clone().map_or_else(|| Op::delete(key.path()), put);
        txn.when(Compare::mod_revision(key.path()).equal(replaces.map_or(0, Revision::get))).then(op)
    });
    let txn = writes.iter().filter_map(|write| write.grant.as_ref()).map(GrantWrite::op).fold(txn, Txn::then);
    match guard {
        Guard::Fence(fence) => fence.iter().cloned().fold(txn, Txn::when),
        Guard::AllOrNothing { predecessor, id } => {
            let is_latest = match previous.map_or(predecessor, Predecessor::AtOrBefore) {
                Predecessor::AtOrBefore(revision) => {
                    Compare::mod_revision(LAST_CHANGE_KEY).is(CompareResult::Less, revision.next().get())
                }
                Predecessor::Commit(id) => Compare::value(LAST_CHANGE_KEY).equal(id.to_string()),
            };
            txn.when(is_latest).then(Op::put(LAST_CHANGE_KEY, if is_last { id.to_string() } else { String::new() }))
        }
    }
}
