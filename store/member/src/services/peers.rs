//! The service `Peers`: requests of other members outside of the replicated log.

mod send_state;

use std::sync::Arc;

use engine::EngineDir;
use proto::member::{self as pb, peers_server::Peers};
use raft::{AuthenticatedPeer, MemberId};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::LeaseId;

use crate::{
    background::corruption_check,
    core::Core,
    leases::renewal,
    wire::{members::wire_member, status::too_many_leases},
};

/// Maximum number of leases in one renewal.
const RENEWALS_MAX: usize = 10_000;

/// Implements the gRPC service `Peers`.
#[derive(Clone, Debug)]
pub(crate) struct PeersService {
    pub(crate) core: Arc<Core>,
    pub(crate) state: EngineDir,
}

impl PeersService {
    /// Checks that a call is meant for this member, and that its certificate belongs to its sender. Returns that.
    fn sender<T>(&self, request: &Request<T>, header: Option<pb::CallHeader>) -> Result<MemberId, Status> {
        let pb::CallHeader { cluster, sender, recipient } = header.unwrap_or_default();
        if (cluster, recipient) != (self.core.cluster.0, self.core.member.0) {
            return Err(Status::failed_precondition("another member has this address"));
        }
        if request.extensions().get().is_some_and(|AuthenticatedPeer(member)| member.0 != sender) {
            return Err(Status::permission_denied("the certificate belongs to another member"));
        }
        Ok(MemberId(sender))
    }

    /// Rejects a call unless it comes from the leader.
    fn require_leader<T>(&self, request: &Request<T>, header: Option<pb::CallHeader>) -> Result<(), Status> {
        let is_leader = Some(self.sender(request, header)?) == self.core.raft.leadership().borrow().leader;
        is_leader.then_some(()).ok_or_else(|| Status::failed_precondition("the caller is not the leader"))
    }
}

#[tonic::async_trait]
impl Peers for PeersService {
    async fn list_members(
        &self,
        request: Request<pb::ListMembersRequest>,
    ) -> Result<Response<pb::ListMembersResponse>, Status> {
        let mut peer_urls = request.into_inner().peer_urls;
        peer_urls.sort_unstable();
        self.core.wait_for_read_index().await?;
        let members = self.core.raft.members();
        let has_addresses = |member: &&raft::Member| {
            let mut addresses = member.node.peer_urls.clone();
            addresses.sort_unstable();
            addresses == peer_urls
        };
        Ok(Response::new(pb::ListMembersResponse {
            cluster_id: self.core.cluster.0,
            member_id: members.iter().find(has_addresses).map_or(0, |member| member.id.0),
            members: members.into_iter().map(wire_member).collect(),
        }))
    }

    async fn hash_state(
        &self,
        request: Request<pb::HashStateRequest>,
    ) -> Result<Response<pb::HashStateResponse>, Status> {
        let pb::HashStateRequest { header, index } = *request.get_ref();
        self.require_leader(&request, header)?;
        corruption_check::hash_local(&self.core, index).await.map(Response::new)
    }

    async fn doubt_state(
        &self,
        request: Request<pb::DoubtStateRequest>,
    ) -> Result<Response<pb::DoubtStateResponse>, Status> {
        self.require_leader(&request, request.get_ref().header)?;
        self.core.standing.judge(request.get_ref().verdict(), request.into_inner().reason);
        Ok(Response::new(pb::DoubtStateResponse {}))
    }

    type FetchStateStream = ReceiverStream<Result<pb::FetchStateResponse, Status>>;

    async fn fetch_state(
        &self,
        request: Request<pb::FetchStateRequest>,
    ) -> Result<Response<Self::FetchStateStream>, Status> {
        let sender = self.sender(&request, request.get_ref().header)?;
        Ok(Response::new(send_state::start(&self.core, self.state.clone(), sender)))
    }

    async fn disk_space(&self, _: Request<pb::DiskSpaceRequest>) -> Result<Response<pb::DiskSpaceResponse>, Status> {
        Ok(Response::new(pb::DiskSpaceResponse { has_space: self.core.space.has_ample_disk() }))
    }

    async fn renew(&self, request: Request<pb::RenewRequest>) -> Result<Response<pb::RenewResponse>, Status> {
        let ids = request.into_inner().ids;
        if ids.len() > RENEWALS_MAX {
            return Err(too_many_leases());
        }
        renewal::renew_local(&self.core, &ids).await.map(Response::new)
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let one = LeaseId::new(request.into_inner().id);
        let leases = renewal::remaining_local(&self.core, one).await?.into_iter();
        let lease = |(id, left): renewal::Remaining| pb::Lease {
            id: id.get(),
            remaining_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        };
        Ok(Response::new(pb::LeaseTimeToLiveResponse { leases: leases.map(lease).collect() }))
    }
}
