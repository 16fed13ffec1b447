//! Writes a validated change to the store.
//!
//! - Every transaction also writes the key [`LAST_CHANGE`], and fails if somebody else has written it since the validation.
//!   So one comparison stands for all resources that the change was validated against.
//! - A change is one transaction, unless it exceeds the store's limits for one.

use client::{Client, ClientError, Compare, Get, Op, Txn};
use resources::Id;
use types::Revision;

/// Its revision is that of the last change through the mesh API. It has no value.
const LAST_CHANGE: &str = "/mesh/last-change";
/// The most bytes of keys and values in one transaction. A member accepts 7 MiB from its control plane.
pub(super) const TXN_BYTES_MAX: usize = 6 << 20;

/// The revision of the last change through the mesh API; `None` if there was none.
pub(super) async fn last_change(client: &Client) -> Result<Option<Revision>, ClientError> {
    Ok(client.get(Get::key(LAST_CHANGE)).await?.kvs.first().map(|kv| kv.mod_revision))
}

/// The new state of one resource.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) id: Id,
    /// `None` deletes it.
    pub(super) value: Option<Vec<u8>>,
    /// The revision of the state that it replaces. Workloads that register, and members of release 0.2.0, do not write
    /// [`LAST_CHANGE`].
    pub(super) replaces: Option<Revision>,
}

impl Write {
    /// Its share of a transaction.
    pub(super) fn bytes(&self) -> usize {
        2 * self.id.key().len() + self.value.as_ref().map_or(0, Vec::len)
    }
}

/// Divides writes into as few transactions as possible, and keeps their order.
pub(super) fn batches(mut writes: &[Write], txn_ops_max: usize) -> Vec<&[Write]> {
    let mut batches = Vec::new();
    while !writes.is_empty() {
        let mut bytes = 0;
        let fitting = writes.iter().take(txn_ops_max.saturating_sub(1)).take_while(|write| {
            bytes += write.bytes();
            bytes <= TXN_BYTES_MAX
        });
        let (batch, rest) = writes.split_at(fitting.count().max(1));
        batches.push(batch);
        writes = rest;
    }
    batches
}

/// Stores batches that were validated against the configuration at `validated`. Returns the revision of each; `None` if the
/// configuration has changed meanwhile, and nothing was stored.
///
/// # Errors
/// The store failed, or only the first batches were stored.
pub(super) async fn store(
    client: &Client,
    batches: &[&[Write]],
    validated: Revision,
) -> Result<Option<Vec<Revision>>, ClientError> {
    let mut revisions = Vec::new();
    for batch in batches {
        let reason = match client.txn(transaction(batch, revisions.last().copied().unwrap_or(validated))).await {
            Ok(response) if response.succeeded => {
                revisions.push(response.revision);
                continue;
            }
            failed if revisions.is_empty() => return failed.map(|_| None),
            Ok(_) => "another client changed the configuration".to_owned(),
            Err(error) => error.to_string(),
        };
        let (done, all) = (revisions.len(), batches.len());
        let text = format!(
            "this large change stopped after {done} of its {all} transactions: {reason}. Repeat it for the rest"
        );
        return Err(ClientError::Refused { code: client::Code::Aborted, text });
    }
    Ok(Some(revisions))
}

fn transaction(writes: &[Write], validated: Revision) -> Txn {
    let is_latest = Compare::mod_revision(LAST_CHANGE).less(validated.next().get());
    let txn = writes.iter().fold(Txn::new().when(is_latest), |txn, Write { id, value, replaces }| {
        let op = value.clone().map_or_else(|| Op::delete(id.key()), |value| Op::put(id.key(), value));
        txn.when(Compare::mod_revision(id.key()).equal(replaces.map_or(0, Revision::get))).then(op)
    });
    txn.then(Op::put(LAST_CHANGE, ""))
}
