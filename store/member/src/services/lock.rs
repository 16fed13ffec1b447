//! etcd's `Lock` service.
//!
//! - The oldest key under a lock's name holds the lock, until it is unlocked or its lease expires. The lock is
//!   advisory: other systems must check the key's revision themselves.
//! - A client that has waited gets the lock only if its own key still exists.
//! - A client that disconnects while it waits leaves no key behind.

use bytes::Bytes;
use proto::{
    etcdserverpb::{ResponseHeader, TxnRequest},
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server::Lock},
};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};
use tracing::warn;

use crate::{
    services::lock_queue::{self, Session, Sessions, get, has_create_revision, oldest_under, put_op, range_op},
    wire::status::{server_stopped, session_expired},
};

/// Implements etcd's `Lock` service.
#[derive(Clone, Debug)]
pub(crate) struct LockService(pub(crate) Sessions);

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (LockRequest { name, lease }, session) = self.0.open(request);
        let lease = session.lease(lease).await?;
        let prefix = lock_queue::prefix(&name);
        let waiter = LockWaiter { key: lock_queue::key(&prefix, lease), prefix, lease, session };
        let key = waiter.key.clone();
        let header = waiter.hold().await?;
        Ok(Response::new(LockResponse { header: Some(header), key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let (UnlockRequest { key }, session) = self.0.open(request);
        let header = session.delete(key).await?;
        Ok(Response::new(UnlockResponse { header: Some(header) }))
    }
}

/// A client in the queue for a lock.
struct LockWaiter {
    session: Session,
    prefix: Bytes,
    key: Bytes,
    lease: i64,
}

impl LockWaiter {
    /// Returns when the lock is held. Leaves the queue if the client disconnects before.
    async fn hold(self) -> Result<ResponseHeader, Status> {
        let (held, outcome) = oneshot::channel();
        let core = self.session.core();
        let stop = core.stop.clone();
        core.tasks.clone().spawn(async move { stop.run_until_cancelled(self.acquire(held)).await });
        outcome.await.map_err(|_stopped| server_stopped())?
    }

    /// Queues for the lock. It runs as a task of its own, so that it can clean up after a client that has disconnected.
    async fn acquire(self, mut held: oneshot::Sender<Result<ResponseHeader, Status>>) {
        let outcome = match self.enqueue().await {
            Ok(QueuePosition::First(header)) => Ok(header),
            Ok(QueuePosition::Behind { create_revision }) => tokio::select! {
                outcome = self.wait(create_revision) => outcome,
                () = held.closed() => return self.dequeue().await,
            },
            Err(status) => Err(status),
        };
        let acquired = outcome.is_ok();
        if held.send(outcome).is_err() && acquired {
            self.dequeue().await;
        }
    }

    async fn enqueue(&self) -> Result<QueuePosition, Status> {
        let Self { key, prefix, lease, .. } = self;
        let owner = || range_op(oldest_under(prefix));
        let outcome = self.session.txn(TxnRequest {
            compare: vec![has_create_revision(key.clone(), 0)],
            success: vec![put_op(key.clone(), Bytes::new(), *lease), owner()],
            failure: vec![range_op(get(key.clone())), owner()],
        });
        let outcome = outcome.await?;
        let first_create_revision = |kvs: &Vec<proto::mvccpb::KeyValue>| kvs.first().map(|kv| kv.create_revision);
        let create_revision = match outcome.found.first() {
            Some(own) if !outcome.succeeded => first_create_revision(own).unwrap_or(outcome.header.revision),
            _ => outcome.header.revision,
        };
        let owner = outcome.found.last().and_then(first_create_revision);
        let is_first = owner.is_none_or(|owner| owner == create_revision);
        Ok(if is_first { QueuePosition::First(outcome.header) } else { QueuePosition::Behind { create_revision } })
    }

    /// Waits for the earlier clients, then checks that its own key still exists. etcd once lacked this check
    /// (etcd-io/etcd#11456, found by Jepsen).
    async fn wait(&self, create_revision: i64) -> Result<ResponseHeader, Status> {
        let waited = async {
            self.session.wait_for_earlier_keys(&self.prefix, create_revision - 1).await?;
            self.session.range(get(self.key.clone())).await
        };
        match waited.await {
            Ok(own) if own.kvs.first().is_some_and(|kv| kv.create_revision == create_revision) => {
                Ok(own.header.unwrap_or_default())
            }
            Ok(_) => Err(session_expired()),
            Err(status) => {
                self.dequeue().await;
                Err(status)
            }
        }
    }

    async fn dequeue(&self) {
        if let Err(error) = self.session.as_member().delete(self.key.clone()).await {
            warn!(error = error.message(), "cannot delete a key from the queue of a lock, its lease will expire");
        }
    }
}

/// A client's position in the queue.
enum QueuePosition {
    First(ResponseHeader),
    Behind {
        /// The create revision of the client's key.
        create_revision: i64,
    },
}
