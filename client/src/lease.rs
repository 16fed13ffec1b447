//! Leases, for keys that expire.
//!
//! - A [`LeaseKeepAlive`] renews its lease after a third of the TTL. Without a confirmed renewal, it reports the lease
//!   as lost before it expires on the server.

use crate::{
    Client, ClientError, Header,
    transport::{AuthChannel, MESSAGE_BYTES_MAX, RETRY, Retry, rpc},
};
use bytes::Bytes;
use proto::etcdserverpb::{self as pb, lease_client::LeaseClient};
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};
use types::{LeaseId, Revision};

/// etcd's error for an unknown lease.
const NOT_FOUND: &str = "etcdserver: requested lease not found";

/// A lease that was granted or renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision.
    pub revision: Revision,
    /// The lease.
    pub id: LeaseId,
    /// The lease's time to live from now on, which may be longer than requested.
    pub ttl: Duration,
}

/// The remaining TTL of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLiveResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision.
    pub revision: Revision,
    /// The lease.
    pub id: LeaseId,
    /// The remaining TTL in whole seconds. `None` if there is no such lease.
    pub remaining: Option<Duration>,
    /// The TTL of the lease. Zero if there is no such lease.
    pub granted: Duration,
    /// The attached keys, if requested.
    pub keys: Vec<Bytes>,
}

/// All leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeasesResponse {
    /// The responding member.
    pub header: Header,
    /// The store's revision.
    pub revision: Revision,
    /// The IDs of the leases, sorted by expiry.
    pub leases: Vec<LeaseId>,
}

/// Seconds from the wire. Negative values are 0.
fn seconds(value: i64) -> Duration {
    Duration::from_secs(u64::try_from(value).unwrap_or(0))
}

fn lease_id(value: i64) -> Result<LeaseId, ClientError> {
    LeaseId::new(value).ok_or(ClientError::Protocol("a lease with ID 0"))
}

impl Client {
    /// Creates a lease. `ttl`: whole seconds, at most 9,000,000,000. The server has a minimum TTL. `id`: `None` lets
    /// the server choose. Source: etcd v3 `Lease.LeaseGrant`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the id is taken or the TTL is too long.
    pub async fn lease_grant(&self, ttl: Duration, id: Option<LeaseId>) -> Result<LeaseResponse, ClientError> {
        let ttl = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let request = pb::LeaseGrantRequest { ttl, id: id.map_or(0, LeaseId::get) };
        let response = rpc!(self, Retry::IfUnsent, LeaseClient::lease_grant(request))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        Ok(LeaseResponse { header, revision, id: lease_id(response.id)?, ttl: seconds(response.ttl) })
    }

    /// Revokes a lease and deletes its keys in one revision. Returns the store's revision. Source: etcd v3
    /// `Lease.LeaseRevoke`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with `NotFound` if there is no such lease.
    pub async fn lease_revoke(&self, id: LeaseId) -> Result<(Header, Revision), ClientError> {
        let request = pb::LeaseRevokeRequest { id: id.get() };
        let response = rpc!(self, Retry::IfUnsent, LeaseClient::lease_revoke(request))?;
        Header::with_revision(response.header, None)
    }

    /// Renews a lease once. Source: etcd v3 `Lease.LeaseKeepAlive`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with `NotFound` if there is no such lease.
    pub async fn lease_keep_alive_once(&self, id: LeaseId) -> Result<LeaseResponse, ClientError> {
        let ids = [id];
        let response = self.transport.call(Retry::Always, &|channel| Box::pin(renew(channel, &ids))).await?.remove(0);
        let (header, revision) = Header::with_revision(response.header, None)?;
        if response.ttl <= 0 {
            return Err(ClientError::Rejected { code: Code::NotFound, text: NOT_FOUND.to_owned() });
        }
        Ok(LeaseResponse { header, revision, id: lease_id(response.id)?, ttl: seconds(response.ttl) })
    }

    /// Renews many leases once, on one stream. Returns the TTL of each; `None` if there is no such lease. Source: etcd
    /// v3 `Lease.LeaseKeepAlive`.
    ///
    /// # Errors
    /// See [`ClientError`]. Some of the leases may have been renewed.
    pub async fn lease_keep_alive_all(&self, ids: &[LeaseId]) -> Result<Vec<Option<Duration>>, ClientError> {
        let responses = self.transport.call(Retry::Always, &|channel| Box::pin(renew(channel, ids))).await?;
        Ok(responses.iter().map(|response| (response.ttl > 0).then(|| seconds(response.ttl))).collect())
    }

    /// Renews a lease in the background until the returned handle is dropped.
    ///
    /// # Errors
    /// See [`Client::lease_keep_alive_once`]. The first renewal is made before this returns.
    pub async fn lease_keep_alive(&self, id: LeaseId) -> Result<LeaseKeepAlive, ClientError> {
        let sent = Instant::now();
        let first = self.lease_keep_alive_once(id).await?;
        let (sender, state) = watch::channel(KeepAliveState::Held(first));
        let task = tokio::spawn(keep_alive_loop(self.clone(), id, sent, first.ttl, sender));
        Ok(LeaseKeepAlive { id, state, _task: AbortOnDropHandle::new(task) })
    }

    /// The remaining TTL of a lease, and with `keys` its attached keys. Source: etcd v3 `Lease.LeaseTimeToLive`.
    ///
    /// # Errors
    /// See [`ClientError`]. An unknown lease is not an error.
    pub async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<TimeToLiveResponse, ClientError> {
        let request = pb::LeaseTimeToLiveRequest { id: id.get(), keys };
        let response = rpc!(self, Retry::Always, LeaseClient::lease_time_to_live(request))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        Ok(TimeToLiveResponse {
            header,
            revision,
            id: lease_id(response.id)?,
            remaining: (response.ttl >= 0).then(|| seconds(response.ttl)),
            granted: seconds(response.granted_ttl),
            keys: response.keys,
        })
    }

    /// Lists all leases. Source: etcd v3 `Lease.LeaseLeases`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn leases(&self) -> Result<LeasesResponse, ClientError> {
        let response = rpc!(self, Retry::Always, LeaseClient::lease_leases(pb::LeaseLeasesRequest {}))?;
        let (header, revision) = Header::with_revision(response.header, None)?;
        let leases = response.leases.iter().map(|lease| lease_id(lease.id)).collect::<Result<_, _>>()?;
        Ok(LeasesResponse { header, revision, leases })
    }
}

/// Returns one response for each lease. Each call has its own stream, so that it fails over between endpoints like
/// every other call.
async fn renew(
    channel: AuthChannel,
    ids: &[LeaseId],
) -> Result<tonic::Response<Vec<pb::LeaseKeepAliveResponse>>, Status> {
    let requests: Vec<_> = ids.iter().map(|id| pb::LeaseKeepAliveRequest { id: id.get() }).collect();
    let mut client = LeaseClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut stream = client.lease_keep_alive(tokio_stream::iter(requests)).await?.into_inner();
    let mut responses = Vec::with_capacity(ids.len());
    while responses.len() < ids.len() {
        responses.push(stream.message().await?.ok_or_else(|| Status::unavailable("no response to a lease renewal"))?);
    }
    Ok(tonic::Response::new(responses))
}

/// Why a lease is lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseLost {
    /// The lease expired or was revoked.
    #[error("the lease expired or was revoked")]
    NotFound,
    /// No renewal succeeded within the TTL. The lease may have expired.
    #[error("the lease could not be renewed within its TTL: {0}")]
    Unconfirmed(ClientError),
    /// The server rejected the renewal.
    #[error("the server refused to renew the lease: {0}")]
    Rejected(ClientError),
}

#[derive(Clone, Debug)]
enum KeepAliveState {
    Held(LeaseResponse),
    Lost(LeaseLost),
}

/// Renews a lease until dropped. The lease then expires after its TTL.
#[derive(Debug)]
pub struct LeaseKeepAlive {
    id: LeaseId,
    state: watch::Receiver<KeepAliveState>,
    _task: AbortOnDropHandle<()>,
}

impl LeaseKeepAlive {
    /// The lease.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Waits until the lease is lost. Cancel-safe.
    pub async fn lost(&mut self) -> LeaseLost {
        let state = self.state.wait_for(|state| matches!(state, KeepAliveState::Lost(_))).await;
        match state.as_deref() {
            Ok(KeepAliveState::Lost(lost)) => lost.clone(),
            Ok(KeepAliveState::Held(_)) | Err(_) => LeaseLost::NotFound,
        }
    }

    /// Waits for the next renewal, and skips earlier ones. Cancel-safe.
    ///
    /// # Errors
    /// Why the lease is lost.
    pub async fn renewed(&mut self) -> Result<LeaseResponse, LeaseLost> {
        if let KeepAliveState::Lost(lost) = &*self.state.borrow() {
            return Err(lost.clone());
        }
        let changed = self.state.changed().await;
        match &*self.state.borrow_and_update() {
            KeepAliveState::Lost(lost) => Err(lost.clone()),
            KeepAliveState::Held(response) if changed.is_ok() => Ok(*response),
            KeepAliveState::Held(_) => Err(LeaseLost::NotFound),
        }
    }
}

/// Renews after a third of the TTL, and retries failed renewals until the TTL expires.
async fn keep_alive_loop(
    client: Client,
    id: LeaseId,
    mut sent: Instant,
    mut ttl: Duration,
    state: watch::Sender<KeepAliveState>,
) {
    loop {
        sleep_until(sent + ttl / 3).await;
        match renew_within(&client, id, sent + ttl).await {
            Ok((at, response)) => {
                (sent, ttl) = (at, response.ttl);
                state.send_replace(KeepAliveState::Held(response));
            }
            Err(lost) => {
                state.send_replace(KeepAliveState::Lost(lost));
                return;
            }
        }
    }
}

/// Returns the renewal, and the time when it was sent.
async fn renew_within(client: &Client, id: LeaseId, deadline: Instant) -> Result<(Instant, LeaseResponse), LeaseLost> {
    let mut backoff = RETRY;
    let mut last = ClientError::Unavailable { text: "no response".to_owned() };
    loop {
        let sent = Instant::now();
        match timeout_at(deadline, client.lease_keep_alive_once(id)).await {
            Ok(Ok(response)) => return Ok((sent, response)),
            Ok(Err(ClientError::Rejected { code: Code::NotFound, .. })) => return Err(LeaseLost::NotFound),
            Ok(Err(error)) if error.is_retryable() => last = error,
            Ok(Err(error)) => return Err(LeaseLost::Rejected(error)),
            Err(_elapsed) => return Err(LeaseLost::Unconfirmed(last)),
        }
        sleep_until((Instant::now() + backoff.next_delay()).min(deadline)).await;
    }
}
