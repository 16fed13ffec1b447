//! etcd's `Election` service.
//!
//! - The leader is the oldest key under the election's name. The key's value is what the leader proclaims.
//! - Requests name the leader by its key and the key's create revision. So a leader that has lost its lease cannot
//!   proclaim.
//! - A candidate whose client disconnects while it waits resigns.

use std::sync::Arc;

use bytes::Bytes;
use proto::{
    etcdserverpb::{ResponseHeader, TxnRequest},
    mvccpb,
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
        ResignRequest, ResignResponse, election_server::Election,
    },
};
use store::Change;
use tokio::sync::oneshot;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tracing::warn;
use types::KeyRange;

use crate::{
    core::response_stream,
    services::lock_queue::{
        self, Session, Sessions, delete_op, get, has_create_revision, oldest_under, put_op, range_op,
    },
    wire::{
        convert,
        status::{no_leader_elected, no_leader_key, not_elected, server_stopped},
    },
};

/// Maximum number of leader updates that are queued for a slow observer. The observer misses none, but sees them later.
const OBSERVED_QUEUE_MAX: usize = 16;

/// Implements etcd's `Election` service.
#[derive(Clone, Debug)]
pub(crate) struct ElectionService(pub(crate) Sessions);

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let (CampaignRequest { name, lease, value }, session) = self.0.open(request);
        let lease = session.lease(lease).await?;
        let prefix = lock_queue::prefix(&name);
        let candidate = Candidate { key: lock_queue::key(&prefix, lease), prefix, lease, value, session };
        let key = candidate.key.clone();
        let (header, rev) = candidate.win().await?;
        let leader = LeaderKey { name, key, rev, lease };
        Ok(Response::new(CampaignResponse { header: Some(header), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let (ProclaimRequest { leader, value }, session) = self.0.open(request);
        let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
        let lease = session.lease(lease).await?;
        let header = proclaim(&session, key, rev, lease, value).await?;
        Ok(Response::new(ProclaimResponse { header: Some(header) }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let (LeaderRequest { name }, session) = self.0.open(request);
        let response = session.range(oldest_under(&lock_queue::prefix(&name))).await?;
        let kv = response.kvs.into_iter().next().ok_or_else(no_leader_elected)?;
        Ok(Response::new(LeaderResponse { header: response.header, kv: Some(kv) }))
    }

    type ObserveStream = ReceiverStream<Result<LeaderResponse, Status>>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let (LeaderRequest { name }, session) = self.0.open(request);
        let core = Arc::clone(session.core());
        let response = |leaders| async move {
            Observer { session, prefix: lock_queue::prefix(&name), leaders }.run().await;
            Ok(())
        };
        Ok(Response::new(response_stream::start(&core, OBSERVED_QUEUE_MAX, response)))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let (ResignRequest { leader }, session) = self.0.open(request);
        let LeaderKey { key, rev, .. } = leader.ok_or_else(no_leader_key)?;
        let header = resign(&session, key, rev).await?;
        Ok(Response::new(ResignResponse { header: Some(header) }))
    }
}

async fn proclaim(
    session: &Session,
    key: Bytes,
    create_revision: i64,
    lease: i64,
    value: Bytes,
) -> Result<ResponseHeader, Status> {
    let success = vec![put_op(key.clone(), value, lease)];
    let request = TxnRequest { compare: vec![has_create_revision(key, create_revision)], success, failure: Vec::new() };
    let outcome = session.txn(request).await?;
    if outcome.succeeded { Ok(outcome.header) } else { Err(not_elected()) }
}

/// Deletes the candidate's key. Succeeds even if that candidate is no longer the leader.
async fn resign(session: &Session, key: Bytes, create_revision: i64) -> Result<ResponseHeader, Status> {
    let success = vec![delete_op(key.clone())];
    let request = TxnRequest { compare: vec![has_create_revision(key, create_revision)], success, failure: Vec::new() };
    Ok(session.txn(request).await?.header)
}

/// A client that wants to become the leader.
struct Candidate {
    session: Session,
    prefix: Bytes,
    key: Bytes,
    lease: i64,
    value: Bytes,
}

/// The header of the response, and the create revision of the candidate's key.
type Elected = (ResponseHeader, i64);

impl Candidate {
    /// Returns when the candidate is elected. It resigns if the client disconnects before.
    async fn win(self) -> Result<Elected, Status> {
        let (won, outcome) = oneshot::channel();
        let core = self.session.core();
        let stop = core.stop.clone();
        core.tasks.clone().spawn(async move { stop.run_until_cancelled(self.campaign(won)).await });
        outcome.await.map_err(|_stopped| server_stopped())?
    }

    async fn campaign(self, mut won: oneshot::Sender<Result<Elected, Status>>) {
        let (header, create_revision) = match self.enqueue().await {
            Ok(existing) => existing,
            // The error is dropped if the client has disconnected.
            Err(status) => return drop(won.send(Err(status))),
        };
        let waited = tokio::select! {
            waited = self.session.wait_for_earlier_keys(&self.prefix, create_revision - 1) => waited,
            () = won.closed() => return self.dequeue(create_revision).await,
        };
        let is_elected = waited.is_ok();
        if won.send(waited.map(|()| (header, create_revision))).is_err() && is_elected {
            self.dequeue(create_revision).await;
        }
    }

    /// Creates the candidate's key, or finds the one that the same lease has already.
    async fn enqueue(&self) -> Result<Elected, Status> {
        let Self { session, key, lease, value, .. } = self;
        let outcome = session.txn(TxnRequest {
            compare: vec![has_create_revision(key.clone(), 0)],
            success: vec![put_op(key.clone(), value.clone(), *lease)],
            failure: vec![range_op(get(key.clone()))],
        });
        let outcome = outcome.await?;
        match outcome.found.into_iter().flatten().next() {
            None => Ok((outcome.header, outcome.header.revision)),
            Some(existing) => {
                let create_revision = existing.create_revision;
                if existing.value != *value
                    && let Err(status) = proclaim(session, key.clone(), create_revision, *lease, value.clone()).await
                {
                    self.dequeue(create_revision).await;
                    return Err(status);
                }
                Ok((outcome.header, create_revision))
            }
        }
    }

    async fn dequeue(&self, create_revision: i64) {
        if let Err(error) = resign(&self.session.as_member(), self.key.clone(), create_revision).await {
            warn!(error = error.message(), "cannot delete the key of a candidate, its lease will expire");
        }
    }
}

/// A client that observes an election.
struct Observer {
    session: Session,
    prefix: Bytes,
    leaders: response_stream::ResponseSender<LeaderResponse>,
}

impl Observer {
    /// Sends each leader and what it proclaims, until a read fails. As in etcd, the stream then closes without a
    /// status.
    async fn run(&self) {
        while let Ok(leader) = self.leader().await {
            if self.follow(leader).await.is_err() {
                return;
            }
        }
    }

    /// Waits for a leader.
    async fn leader(&self) -> Result<LeaderResponse, Status> {
        loop {
            let response = self.session.range(oldest_under(&self.prefix)).await?;
            if let Some(kv) = response.kvs.into_iter().next() {
                return Ok(LeaderResponse { header: response.header, kv: Some(kv) });
            }
            let from = response.header.map_or(0, |header| header.revision);
            let mut changes = self.session.watch(KeyRange::prefix(self.prefix.clone()), from);
            while let Some(change) = changes.next().await? {
                if let Change::Put(kv) = change {
                    return Ok(self.at_its_revision(convert::key_value(kv)));
                }
            }
        }
    }

    /// Sends a leader and its proclamations until its key is deleted.
    async fn follow(&self, leader: LeaderResponse) -> Result<(), Status> {
        let key = leader.kv.as_ref().map_or_default(|kv| kv.key.clone());
        let from = leader.header.map_or(0, |header| header.revision) + 1;
        let mut changes = self.session.watch(KeyRange::One(key), from);
        self.notify(leader).await?;
        while let Some(Change::Put(kv)) = changes.next().await? {
            self.notify(self.at_its_revision(convert::key_value(kv))).await?;
        }
        Ok(())
    }

    fn at_its_revision(&self, kv: mvccpb::KeyValue) -> LeaderResponse {
        let header = ResponseHeader { revision: kv.mod_revision, ..self.session.core().header_without_revision() };
        LeaderResponse { header: Some(header), kv: Some(kv) }
    }

    async fn notify(&self, leader: LeaderResponse) -> Result<(), Status> {
        self.leaders.send(Ok(leader)).await.map_err(|_disconnected| server_stopped())
    }
}
