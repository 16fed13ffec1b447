//! Distributed locks, compatible with etcd's clients and `etcdctl lock`.
//!
//! A holder can lose its lock without noticing in time, for example when it is disconnected. To be safe, write in
//! transactions with the condition [`Lock::is_held`].

use crate::{Client, ClientError, Compare, Comparison, Delete, Session};
use bytes::Bytes;
use types::Revision;

/// A held lock.
#[derive(Clone, Debug)]
pub struct Lock {
    client: Client,
    key: Bytes,
    created: Revision,
    revision: Revision,
}

impl Session {
    /// Waits for a lock and acquires it. To stop waiting, close the session: otherwise it stays in the queue.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the session expired meanwhile.
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<Lock, ClientError> {
        let prefix = [name.as_ref(), b"/"].concat();
        let entry = self.queue(&prefix, Bytes::new()).await?;
        Ok(Lock { client: self.client().clone(), key: entry.key, created: entry.created, revision: entry.revision })
    }
}

impl Lock {
    /// The holder's key, which exists as long as the lock is held.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// The store's revision when the lock was confirmed.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The condition that the lock is still held, for transactions.
    pub fn is_held(&self) -> Comparison {
        Compare::create_revision(self.key.clone()).equal(self.created.get())
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// See [`Client::delete`]. The lock then expires with its session.
    pub async fn unlock(self) -> Result<(), ClientError> {
        self.client.delete(Delete::key(self.key)).await.map(drop)
    }
}
