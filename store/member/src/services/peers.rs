//! The service `Peers`: requests of other members outside of the replicated log.

use std::sync::Arc;

use proto::member::{self as pb, peers_server::Peers};
use tonic::{Request, Response, Status};
use types::{LeaseId, Revision};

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
pub(crate) struct PeersService(pub(crate) Arc<Core>);

#[tonic::async_trait]
impl Peers for PeersService {
    async fn list_members(
        &self,
        request: Request<pb::ListMembersRequest>,
    ) -> Result<Response<pb::ListMembersResponse>, Status> {
        let mut peer_urls = request.into_inner().peer_urls;
        peer_urls.sort_unstable();
        self.0.wait_for_read_index().await?;
        let members = self.0.raft.members();
        let has_addresses = |member: &&raft::Member| {
            let mut addresses = member.node.peer_urls.clone();
            addresses.sort_unstable();
            addresses == peer_urls
        };
        Ok(Response::new(pb::ListMembersResponse {
            cluster_id: self.0.cluster.0,
            member_id: members.iter().find(has_addresses).map_or(0, |member| member.id.0),
            members: members.into_iter().map(wire_member).collect(),
        }))
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
        // Makes sure that this member has applied the revision to hash.
        self.0.wait_for_read_index().await?;
        corruption_check::hash_local(&self.0, Revision::new(request.into_inner().revision)).await.map(Response::new)
    }

    async fn disk_space(&self, _: Request<pb::DiskSpaceRequest>) -> Result<Response<pb::DiskSpaceResponse>, Status> {
        Ok(Response::new(pb::DiskSpaceResponse { has_space: self.0.space.has_ample_disk() }))
    }

    async fn renew(&self, request: Request<pb::RenewRequest>) -> Result<Response<pb::RenewResponse>, Status> {
        let ids = request.into_inner().ids;
        if ids.len() > RENEWALS_MAX {
            return Err(too_many_leases());
        }
        renewal::renew_local(&self.0, &ids).await.map(Response::new)
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let one = LeaseId::new(request.into_inner().id);
        let leases = renewal::remaining_local(&self.0, one).await?.into_iter();
        let lease = |(id, left): renewal::Remaining| pb::Lease {
            id: id.get(),
            remaining_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        };
        Ok(Response::new(pb::LeaseTimeToLiveResponse { leases: leases.map(lease).collect() }))
    }
}
