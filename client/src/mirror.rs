//! Copies a prefix of keys to another cluster, and keeps the copy up to date.
//!
//! - It first copies all existing keys at one revision. Then it writes each later revision as one transaction, in
//!   order.
//! - After an error, it can continue from its last revision. Writing a revision is idempotent.

use crate::{Client, ClientError, Delete, Event, Get, Op, Put, Txn, WatchOptions};
use bytes::Bytes;
use futures_util::StreamExt;
use types::{KeyRange, Revision};

/// Keys per read.
const PAGE_KEYS: u32 = 1000;
/// Bytes of keys and values per transaction, unless a single key is larger. The default limit of servers is 1.5 MiB.
const TXN_BYTES_MAX: usize = 1 << 20;

/// Copies keys from one cluster to another.
#[derive(Clone, Debug)]
pub struct Mirror {
    source: Client,
    destination: Client,
    prefix: Bytes,
    destination_prefix: Bytes,
    txn_ops_max: usize,
}

/// The progress of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorProgress {
    /// The destination has all changes up to this revision of the source.
    pub revision: Revision,
    /// Keys written or deleted since the last report.
    pub keys: u64,
}

impl Mirror {
    /// Mirrors the keys with `prefix` from `source` to `destination`, where `destination_prefix` replaces it.
    /// `txn_ops_max`: maximum number of operations in a transaction at the destination. Larger revisions are split.
    pub fn new(
        (source, prefix): (Client, impl Into<Bytes>),
        (destination, destination_prefix): (Client, impl Into<Bytes>),
        txn_ops_max: usize,
    ) -> Self {
        let prefix = prefix.into();
        let destination_prefix = destination_prefix.into();
        Self { source, destination, prefix, destination_prefix, txn_ops_max: txn_ops_max.max(1) }
    }

    /// Copies all existing keys. Calls `report` after each page.
    ///
    /// # Errors
    /// Errors of the source or the destination. It is safe to start again.
    pub async fn copy(&self, mut report: impl FnMut(MirrorProgress)) -> Result<Revision, ClientError> {
        let mut from = self.prefix.clone();
        let mut revision = None;
        let mut range = KeyRange::prefix(self.prefix.clone());
        loop {
            let page = self.source.get(Get { limit: Some(PAGE_KEYS), revision, ..Get::new(range.clone()) }).await?;
            let at = *revision.get_or_insert(page.revision);
            if let Some(last) = page.kvs.last() {
                from = [&last.key[..], b"\0"].concat().into();
            }
            let keys = page.kvs.len() as u64;
            let puts: Vec<_> = page.kvs.into_iter().map(|kv| self.put(&kv.key, kv.value)).collect();
            self.write(puts).await?;
            report(MirrorProgress { revision: at, keys });
            if !page.more {
                return Ok(at);
            }
            range = match KeyRange::prefix(self.prefix.clone()) {
                KeyRange::Between(_, end) => KeyRange::Between(from.clone(), end),
                _ => KeyRange::FromKey(from.clone()),
            };
        }
    }

    /// Copies all changes from a revision on, until an error. Calls `report` after each batch of revisions.
    ///
    /// # Errors
    /// Errors of the source or the destination. [`ClientError::Compacted`] if `from` is compacted: copy all keys again.
    pub async fn watch(&self, from: Revision, mut report: impl FnMut(MirrorProgress)) -> Result<(), ClientError> {
        let options = WatchOptions { start: Some(from), progress: true, ..WatchOptions::default() };
        let mut watch = self.source.watch(KeyRange::prefix(self.prefix.clone()), options).await?;
        while let Some(batch) = watch.next().await {
            let batch = batch?;
            for one in batch.events.chunk_by(|a, b| a.revision() == b.revision()) {
                self.write(one.iter().map(|event| self.op(event)).collect()).await?;
            }
            report(MirrorProgress { revision: batch.revision, keys: batch.events.len() as u64 });
        }
        Err(ClientError::Protocol("a watch was canceled without a reason"))
    }

    fn op(&self, event: &Event) -> Op {
        match event {
            Event::Put { kv, .. } => self.put(&kv.key, kv.value.clone()),
            Event::Delete { key, .. } => Op::Delete(Delete::key(self.renamed(key))),
        }
    }

    /// The operation that writes a key at the destination. Leases are not mirrored.
    fn put(&self, key: &Bytes, value: Bytes) -> Op {
        Op::Put(Put::new(self.renamed(key), value))
    }

    fn renamed(&self, key: &Bytes) -> Bytes {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.destination_prefix[..], rest].concat().into()
    }

    async fn write(&self, ops: Vec<Op>) -> Result<(), ClientError> {
        let mut ops = ops.into_iter().peekable();
        while ops.peek().is_some() {
            let mut txn = Txn::new();
            let mut count = 0;
            let mut bytes = 0;
            while let Some(op) =
                ops.next_if(|op| count == 0 || (count < self.txn_ops_max && bytes + size(op) <= TXN_BYTES_MAX))
            {
                count += 1;
                bytes += size(&op);
                txn = txn.then(op);
            }
            self.write_txn(txn).await?;
        }
        Ok(())
    }

    /// Retries a transaction with an unknown outcome once, because it is idempotent.
    async fn write_txn(&self, txn: Txn) -> Result<(), ClientError> {
        match self.destination.txn(txn.clone()).await {
            Err(ClientError::Uncertain { .. }) => self.destination.txn(txn).await.map(drop),
            outcome => outcome.map(drop),
        }
    }
}

/// Bytes of keys and values.
fn size(op: &Op) -> usize {
    match op {
        Op::Put(put) => put.key.len() + put.value.len(),
        Op::Delete(delete) => delete.range.start().len(),
        Op::Get(_) | Op::Txn(_) => 0,
    }
}
