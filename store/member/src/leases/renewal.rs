//! Renews leases, and reads their remaining TTL. Both happen at the leader.
//!
//! - Any member accepts these requests and forwards them to the leader. It retries with a new leader until the request
//!   times out.
//! - Renewal is idempotent: a lease that is renewed twice just has its granted TTL again.

use std::time::Duration;

use proto::member::{LeaseTimeToLiveRequest, RenewRequest, RenewResponse, peers_client::PeersClient};
use store::{Lessor, Renewal};
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Status, transport::Channel};
use types::LeaseId;

use crate::{
    core::Core,
    leases::expiry,
    wire::status::{no_leader, not_leader},
};

/// Interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A lease and its remaining TTL.
pub(crate) type Remaining = (LeaseId, Duration);

/// Where the leader runs.
enum Leader {
    Local,
    Remote(PeersClient<Channel>),
}

impl Core {
    fn leader(&self) -> Result<Leader, Status> {
        let leader = self.raft.status().leader.ok_or_else(no_leader)?;
        if leader == self.member {
            return Ok(Leader::Local);
        }
        let members = self.raft.members();
        let member = members.iter().find(|member| member.id == leader).ok_or_else(no_leader)?;
        self.connections.to(member).map(Leader::Remote).ok_or_else(no_leader)
    }
}

/// The deadline of a request, over all attempts.
struct RetryDeadline(Instant);

impl RetryDeadline {
    fn new(core: &Core) -> Self {
        Self(Instant::now() + core.request_timeout())
    }

    /// A request to the leader with this deadline.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.0.saturating_duration_since(Instant::now()));
        request
    }

    /// Returns the response, or `None` after the retry interval if the error is retryable.
    async fn or_retry<T>(&self, response: Result<T, Status>) -> Option<Result<T, Status>> {
        let is_retryable = |status: &Status| matches!(status.code(), Code::Unavailable | Code::FailedPrecondition);
        if !response.as_ref().is_err_and(is_retryable) || Instant::now() + RETRY_INTERVAL >= self.0 {
            return Some(response);
        }
        sleep(RETRY_INTERVAL).await;
        None
    }
}

/// Renews leases at the leader.
pub(crate) async fn renew(core: &Core, ids: Vec<i64>) -> Result<RenewResponse, Status> {
    let deadline = RetryDeadline::new(core);
    loop {
        let response = match core.leader() {
            Ok(Leader::Local) => renew_local(core, &ids).await,
            Ok(Leader::Remote(mut peers)) => {
                peers.renew(deadline.request(RenewRequest { ids: ids.clone() })).await.map(tonic::Response::into_inner)
            }
            Err(status) => Err(status),
        };
        if let Some(response) = deadline.or_retry(response).await {
            return response;
        }
    }
}

/// The remaining TTL of all leases or of one, in the order in which they expire.
pub(crate) async fn remaining(core: &Core, one: Option<LeaseId>) -> Result<Vec<Remaining>, Status> {
    let deadline = RetryDeadline::new(core);
    let id = one.map_or(0, LeaseId::get);
    loop {
        let response = match core.leader() {
            Ok(Leader::Local) => remaining_local(core, one).await,
            Ok(Leader::Remote(mut peers)) => {
                let response = peers.lease_time_to_live(deadline.request(LeaseTimeToLiveRequest { id })).await;
                response.map(|response| {
                    let lease = |lease: &proto::member::Lease| {
                        Some((LeaseId::new(lease.id)?, Duration::from_millis(lease.remaining_ms)))
                    };
                    response.into_inner().leases.iter().filter_map(lease).collect()
                })
            }
            Err(status) => Err(status),
        };
        if let Some(response) = deadline.or_retry(response).await {
            return response;
        }
    }
}

/// Renews leases on this member, which must be the leader. One `ReadIndex` serves all of them.
pub(crate) async fn renew_local(core: &Core, ids: &[i64]) -> Result<RenewResponse, Status> {
    core.wait_for_read_index().await?;
    let revision = core.view.revision().get();
    let renew_all = |lessor: &mut Lessor| {
        let now = core.clock.now();
        let renew = |&id: &i64| match LeaseId::new(id).map(|lease| lessor.renew(lease, now)) {
            Some(Renewal::Renewed(ttl)) => Ok(i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX)),
            Some(Renewal::NotFound) | None => Ok(0),
            Some(Renewal::NotLeader) => Err(not_leader()),
        };
        ids.iter().map(renew).collect::<Result<_, Status>>()
    };
    let ttls = expiry::renew_after_checkpoint(core, ids, renew_all).await??;
    Ok(RenewResponse { revision, ttls })
}

pub(crate) async fn remaining_local(core: &Core, one: Option<LeaseId>) -> Result<Vec<Remaining>, Status> {
    core.wait_for_read_index().await?;
    let lessor = core.lessor.lock();
    if !lessor.is_leading() {
        return Err(not_leader());
    }
    let now = core.clock.now();
    let ids = one.map_or_else(|| lessor.by_deadline(), |id| vec![id]);
    Ok(ids.into_iter().filter_map(|id| Some((id, lessor.remaining(id, now)?))).collect())
}
