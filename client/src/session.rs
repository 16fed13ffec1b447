//! Sessions, and the queues for locks and elections.
//!
//! A session is a lease that its holder renews. Locks and elections are queues: each waiting session has a key under a
//! common prefix, attached to its lease. The oldest key is first. A session only waits for the key right before its
//! own, so that a deleted key wakes up a single session.

use crate::{
    Client, ClientError, Compare, Event, Get, LeaseKeepAlive, LeaseLost, Op, OpResponse, Put, SortBy, SortOrder, Txn,
    WatchOptions,
};
use bytes::Bytes;
use futures_util::StreamExt;
use std::time::Duration;
use types::{KeyRange, LeaseId, Revision};

/// A lease that is renewed until dropped. Its locks and leaderships expire with it, or are released immediately by
/// [`Session::close`].
#[derive(Debug)]
pub struct Session {
    client: Client,
    keep_alive: LeaseKeepAlive,
}

impl Client {
    /// Opens a session. If its holder crashes, it expires after `ttl`.
    ///
    /// # Errors
    /// See [`Client::lease_grant`] and [`Client::lease_keep_alive`].
    pub async fn session(&self, ttl: Duration) -> Result<Session, ClientError> {
        let granted = self.lease_grant(ttl, None).await?;
        let keep_alive = self.lease_keep_alive(granted.id).await?;
        Ok(Session { client: self.clone(), keep_alive })
    }
}

impl Session {
    /// The session's lease.
    pub fn lease(&self) -> LeaseId {
        self.keep_alive.id()
    }

    /// Waits until the session is lost, with all its locks and leaderships. Cancel-safe.
    pub async fn lost(&mut self) -> LeaseLost {
        self.keep_alive.lost().await
    }

    /// Closes the session, and releases all its locks and leaderships.
    ///
    /// # Errors
    /// See [`Client::lease_revoke`]. The session then expires after its TTL.
    pub async fn close(self) -> Result<(), ClientError> {
        self.client.lease_revoke(self.keep_alive.id()).await.map(drop)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Enters the queue of `prefix`, which ends with `/`, and waits until this session is first. To stop waiting, close
    /// the session.
    pub(crate) async fn queue(&self, prefix: &[u8], value: Bytes) -> Result<QueueEntry, ClientError> {
        let mut key = prefix.to_vec();
        key.extend_from_slice(format!("{:x}", self.lease().get()).as_bytes());
        let (mut entry, is_first) = self.enter(prefix, key.into(), value).await?;
        if !is_first {
            entry.revision = self.wait_for_predecessors(prefix, &entry).await?;
        }
        Ok(entry)
    }

    /// Enters the queue, or finds the existing entry. Also returns whether it is the first in the queue.
    async fn enter(&self, prefix: &[u8], key: Bytes, value: Bytes) -> Result<(QueueEntry, bool), ClientError> {
        let put = Put { lease: Some(self.lease()), ..Put::new(key.clone(), value) };
        let front = Get {
            limit: Some(1),
            sort: Some((SortBy::Create, SortOrder::Ascend)),
            ..Get::prefix(Bytes::copy_from_slice(prefix))
        };
        let txn = Txn::new()
            .when(Compare::create_revision(key.clone()).equal(0))
            .then(Op::Put(put))
            .then(Op::Get(front.clone()))
            .otherwise(Op::get(key.clone()))
            .otherwise(Op::Get(front));
        let response = self.client.txn(txn).await?;
        let mut found = response.responses.into_iter().map(|one| match one {
            OpResponse::Get(found) => found.kvs.into_iter().next(),
            _ => None,
        });
        let own = found.next().flatten();
        let front = found.next().flatten();
        let created = own.map_or(response.revision, |own| own.create_revision);
        let is_first = front.is_none_or(|front| front.create_revision == created);
        Ok((QueueEntry { key, created, revision: response.revision }, is_first))
    }

    /// Waits until `entry` is first. Fails if its key was deleted by then.
    async fn wait_for_predecessors(&self, prefix: &[u8], entry: &QueueEntry) -> Result<Revision, ClientError> {
        let is_delete = |event: &Event| matches!(event, Event::Delete { .. });
        loop {
            let before = Get {
                limit: Some(1),
                sort: Some((SortBy::Create, SortOrder::Descend)),
                max_create_revision: entry.created.previous(),
                ..Get::prefix(Bytes::copy_from_slice(prefix))
            };
            let found = self.client.get(before).await?;
            match found.kvs.into_iter().next() {
                Some(one) => self.client.wait_for(KeyRange::One(one.key), found.revision.next(), is_delete).await?,
                None => return self.check_entry_exists(entry).await,
            }
        }
    }

    async fn check_entry_exists(&self, entry: &QueueEntry) -> Result<Revision, ClientError> {
        let own = self.client.get(Get::key(entry.key.clone())).await?;
        match own.kvs.first() {
            Some(kv) if kv.create_revision == entry.created => Ok(own.revision),
            _ => {
                Err(ClientError::Rejected { code: tonic::Code::Unknown, text: "mutex: session is expired".to_owned() })
            }
        }
    }
}

impl Client {
    /// Waits for an event of these keys that is `awaited`, at revision `from` or later.
    pub(crate) async fn wait_for(
        &self,
        keys: KeyRange,
        from: Revision,
        awaited: fn(&Event) -> bool,
    ) -> Result<(), ClientError> {
        let options = WatchOptions { start: Some(from), ..WatchOptions::default() };
        let mut watch = self.watch(keys, options).await?;
        while let Some(batch) = watch.next().await {
            if batch?.events.iter().any(awaited) {
                return Ok(());
            }
        }
        Err(ClientError::Protocol("a watch was canceled without a reason"))
    }
}

/// An entry in a lock or election queue.
#[derive(Clone, Debug)]
pub(crate) struct QueueEntry {
    pub(crate) key: Bytes,
    pub(crate) created: Revision,
    /// The store's revision when its position was last confirmed.
    pub(crate) revision: Revision,
}
