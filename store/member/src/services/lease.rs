//! etcd's `Lease` service.

use std::sync::Arc;

use futures_util::StreamExt;
use proto::etcdserverpb::{self as pb, lease_server::Lease};
use store::{Access, Command, CommandResponse, LeaseGrant, LeaseRevoke, Principal};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::LeaseId;

use crate::{
    auth::caller::Caller,
    core::{Core, response_stream},
    leases::renewal,
    wire::status::{auth_rejected, unexpected_response},
};

/// Maximum number of keep-alives of one stream in a batch.
const KEEP_ALIVE_BATCH_MAX: usize = 1024;
/// Maximum number of keep-alive responses that are queued for a slow client. Further requests wait.
const KEEP_ALIVE_QUEUE_MAX: usize = 64;

/// Implements etcd's `Lease` service.
#[derive(Clone, Debug)]
pub(crate) struct LeaseService {
    pub(crate) core: Arc<Core>,
    pub(crate) limits: store::Limits,
}

#[tonic::async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let caller = Caller::of(&request);
        let request = request.into_inner();
        let ttl = self.limits.lease_ttl(request.ttl);
        let id = LeaseId::new(request.id).unwrap_or_else(random_lease);
        match self.propose(Command::LeaseGrant(LeaseGrant { id, ttl }), &caller).await? {
            CommandResponse::LeaseGrant(response) => Ok(Response::new(pb::LeaseGrantResponse {
                header: Some(self.core.header(response.revision)),
                id: response.id.get(),
                ttl: seconds(response.ttl),
                error: String::new(),
            })),
            other => Err(unexpected_response(&other)),
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let caller = Caller::of(&request);
        let id = lease_id(request.into_inner().id)?;
        match self.propose(Command::LeaseRevoke(LeaseRevoke { ids: vec![id] }), &caller).await? {
            CommandResponse::LeaseRevoke(response) => {
                Ok(Response::new(pb::LeaseRevokeResponse { header: Some(self.core.header(response.revision)) }))
            }
            other => Err(unexpected_response(&other)),
        }
    }

    type LeaseKeepAliveStream = ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let core = Arc::clone(&self.core);
        let caller = Caller::of(&request);
        let response = |sender| serve_renewals(core, caller, request.into_inner(), sender);
        Ok(Response::new(response_stream::start(&self.core, KEEP_ALIVE_QUEUE_MAX, response)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let caller = Caller::of(&request);
        let principal = caller.principal();
        let request = request.into_inner();
        self.core.wait_for_read_index().await?;
        let header = Some(self.core.header(self.core.view.revision()));
        let unknown = pb::LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, ..Default::default() };
        let Some(lease) = visible_lease(&self.core, &principal, request.id) else {
            return Ok(Response::new(unknown));
        };
        self.core.check_mesh_lease(lease.id, &caller)?;
        let remaining = renewal::remaining(&self.core, Some(lease.id)).await?.first().map(|&(_, remaining)| remaining);
        let keys = if request.keys {
            let read = self.core.scan_as(&principal, move |view| {
                view.read_as(
                    &caller.principal(),
                    |access| view.check_lease_read(access, lease.id),
                    |view| view.lease_keys(lease.id),
                )
            });
            read.await?
        } else {
            Vec::new()
        };
        Ok(Response::new(pb::LeaseTimeToLiveResponse {
            ttl: remaining.map_or(0, seconds),
            granted_ttl: seconds(lease.ttl),
            keys,
            ..unknown
        }))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let principal = Caller::of(&request).principal();
        self.core.wait_for_read_index().await?;
        let mut ids: Vec<_> = renewal::remaining(&self.core, None).await?.into_iter().map(|(id, _)| id).collect();
        if principal.service_account().is_some() {
            ids.retain(|id| visible_lease(&self.core, &principal, id.get()).is_some());
        } else if self.core.view.auth_is_enabled() {
            ids = self.readable_leases(principal, ids).await?;
        }
        Ok(Response::new(pb::LeaseLeasesResponse {
            header: Some(self.core.header(self.core.view.revision())),
            leases: ids.into_iter().map(|id| pb::LeaseStatus { id: id.get() }).collect(),
        }))
    }
}

impl LeaseService {
    async fn propose(&self, command: Command, caller: &Caller) -> Result<CommandResponse, Status> {
        self.core.propose(&command, caller, &self.limits).await
    }

    /// Returns `ids` if the caller may read the keys of all of these leases.
    async fn readable_leases(&self, principal: Principal, ids: Vec<LeaseId>) -> Result<Vec<LeaseId>, Status> {
        let reader = principal.clone();
        let read = self.core.scan_as(&principal, move |view| {
            let authorize_all = |access: &Access<'_>| ids.iter().try_for_each(|&id| view.check_lease_read(access, id));
            view.read_as(&reader, authorize_all, |_| Ok(()))?;
            Ok(ids)
        });
        read.await
    }
}

/// Sends one response for each request, in order.
async fn serve_renewals(
    core: Arc<Core>,
    caller: Caller,
    requests: Streaming<pb::LeaseKeepAliveRequest>,
    sender: response_stream::ResponseSender<pb::LeaseKeepAliveResponse>,
) -> Result<(), Status> {
    let mut requests = requests.ready_chunks(KEEP_ALIVE_BATCH_MAX);
    while let Some(batch) = requests.next().await {
        let mut ids = Vec::with_capacity(batch.len());
        let mut malformed = None;
        for request in batch {
            match request {
                Ok(request) if malformed.is_none() => ids.push(request.id),
                Ok(_) => {}
                Err(status) => malformed = malformed.or(Some(status)),
            }
        }
        let (ids, rejected) = renewable(&core, &caller, ids).await;
        for response in keep_alive(&core, &caller, ids).await? {
            if sender.send(Ok(response)).await.is_err() {
                return Ok(());
            }
        }
        if let Some(status) = rejected.or(malformed) {
            return Err(status);
        }
    }
    Ok(())
}

/// Renews leases at the leader. An unknown lease gets a TTL of 0. The header has the revision before the renewal.
async fn keep_alive(core: &Core, caller: &Caller, ids: Vec<i64>) -> Result<Vec<pb::LeaseKeepAliveResponse>, Status> {
    let renewed = renewal::renew(core, ids.iter().map(|&id| id_as_seen_by(core, caller, id)).collect()).await?;
    let header = Some(pb::ResponseHeader { revision: renewed.revision, ..core.header_without_revision() });
    let response = |(id, ttl)| pb::LeaseKeepAliveResponse { header, id, ttl };
    Ok(ids.into_iter().zip(renewed.ttls).map(response).collect())
}

/// The leases that the caller may renew, up to the first one that is rejected. Renewing a lease needs write permission
/// for all of its keys.
async fn renewable(core: &Core, caller: &Caller, mut ids: Vec<i64>) -> (Vec<i64>, Option<Status>) {
    // The owner of a new lease is known only once this member has applied its `LeaseGrant`.
    let may_be_behind = ids.iter().any(|&id| id_as_seen_by(core, caller, id) != id);
    let principal = if core.view.auth_is_enabled() || may_be_behind {
        let authenticated = async {
            core.wait_for_read_index().await?;
            core.reauthenticate(caller).await
        };
        match authenticated.await {
            Ok(principal) => principal,
            Err(status) => return (Vec::new(), Some(status)),
        }
    } else {
        caller.principal()
    };
    let may_renew = |id| match LeaseId::new(id_as_seen_by(core, caller, id)) {
        None => core.view.auth().access(&principal).map(drop).map_err(auth_rejected),
        Some(id) => {
            core.check_mesh_lease(id, caller)?;
            core.view.check_lease_write(&principal, id).map_err(|failure| core.failed(&failure))
        }
    };
    let rejected = ids.iter().enumerate().find_map(|(at, &id)| Some((at, may_renew(id).err()?)));
    let Some((at, status)) = rejected else { return (ids, None) };
    ids.truncate(at);
    (ids, Some(status))
}

fn visible_lease(core: &Core, principal: &Principal, id: i64) -> Option<store::Lease> {
    core.view.lease(LeaseId::new(id)?).filter(|lease| principal.sees(lease))
}

/// Replaces the ID of a lease that an application does not own by 0, which no lease has.
fn id_as_seen_by(core: &Core, caller: &Caller, id: i64) -> i64 {
    if caller.service_account().is_none() || visible_lease(core, &caller.principal(), id).is_some() { id } else { 0 }
}

fn lease_id(id: i64) -> Result<LeaseId, Status> {
    let never_granted = || Status::not_found("etcdserver: requested lease not found");
    LeaseId::new(id).ok_or_else(never_granted)
}

/// A random positive id. If it is taken, the state machine rejects it.
fn random_lease() -> LeaseId {
    loop {
        if let Some(id) = LeaseId::new(rand::random::<i64>() & i64::MAX) {
            return id;
        }
    }
}

fn seconds(duration: std::time::Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}
