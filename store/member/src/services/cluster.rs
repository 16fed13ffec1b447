//! etcd's `Cluster` service: lists and changes the members.
//!
//! - The replicated membership has all names and addresses, so every member returns the same list.
//! - A new member starts as a learner, even if the request is for a voter. It is promoted once it has caught up. So a
//!   member that never starts does not endanger the quorum.

use std::sync::Arc;

use http::uri::Authority;
use proto::{
    audited,
    etcdserverpb::{self as pb, cluster_server::Cluster},
};
use raft::{Member, MemberId, Node};
use tonic::{Request, Response, Status};

use crate::{
    audit::AuditLog,
    auth::caller::Caller,
    clock::unix_time,
    config::urls::{is_secure, peer_urls},
    core::Core,
    identity::ids,
    wire::{
        members::{etcd_member, has_any, learners},
        status::{
            bad_member_urls, member_not_found, not_changed, peer_port_disabled, peer_url_exists, too_many_learners,
        },
    },
};

/// The host and port by which an application has called the store through its proxy, as an extension of the request.
///
/// `MemberList` returns it as the client URL of each member. Clients that discover members, such as Patroni, would
/// otherwise dial the client ports, for which they have no certificate.
#[derive(Clone, Debug)]
pub struct ServiceAuthority(pub Authority);

/// Implements etcd's `Cluster` service.
#[derive(Clone, Debug)]
pub(crate) struct ClusterService(pub(crate) Arc<Core>);

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        if request.get_ref().linearizable {
            self.0.wait_for_read_index().await?;
        }
        let mut members = self.members();
        if let Some(ServiceAuthority(authority)) = request.extensions().get() {
            for member in &mut members {
                member.client_ur_ls = vec![format!("http://{authority}")];
            }
        }
        Ok(Response::new(pb::MemberListResponse { header: Some(self.header()), members }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let pb::MemberAddRequest { peer_ur_ls, is_learner } = request.into_inner();
        let added = add(&self.0, &peer_ur_ls, is_learner).await?;
        let members = self.members();
        let member = members.iter().find(|member| member.id == added.0).cloned();
        let event = format!("added the member {added} at {}", peer_ur_ls.join(", "));
        Ok(audited(pb::MemberAddResponse { header: Some(self.header()), member, members }, event))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let id = MemberId(request.get_ref().id);
        // A member cannot write to the log after its own removal, so it stores the audit record first.
        if id == self.0.member
            && let Some(log) = request.extensions().get::<AuditLog>()
        {
            let event = format!("requested the removal of the member {id}");
            log.record(request.extensions().clone(), Some(Caller::of(&request).principal()), event).await;
        }
        self.0.raft.remove(id).await.map_err(|error| not_changed(&error))?;
        let response = pb::MemberRemoveResponse { header: Some(self.header()), members: self.members() };
        Ok(if id == self.0.member {
            Response::new(response)
        } else {
            audited(response, format!("removed the member {id}"))
        })
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let pb::MemberUpdateRequest { id, peer_ur_ls } = request.into_inner();
        update(&self.0, MemberId(id), &peer_ur_ls).await?;
        let event = format!("moved the member {} to {}", MemberId(id), peer_ur_ls.join(", "));
        Ok(audited(pb::MemberUpdateResponse { header: Some(self.header()), members: self.members() }, event))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let id = MemberId(request.into_inner().id);
        self.0.raft.promote(id).await.map_err(|error| not_changed(&error))?;
        let event = format!("promoted the member {id}");
        Ok(audited(pb::MemberPromoteResponse { header: Some(self.header()), members: self.members() }, event))
    }
}

impl ClusterService {
    /// The header of a membership response. As in etcd, it has no revision.
    fn header(&self) -> pb::ResponseHeader {
        self.0.header_without_revision()
    }

    fn members(&self) -> Vec<pb::Member> {
        self.0.raft.members().into_iter().map(etcd_member).collect()
    }
}

/// Adds a member that will be started later. Returns its id.
async fn add(core: &Core, urls: &[String], is_learner: bool) -> Result<MemberId, Status> {
    let peer_urls = peer_urls(urls).ok_or_else(bad_member_urls)?;
    core.wait_for_read_index().await?;
    let members = core.raft.members();
    if members.iter().any(|member| has_any(member, &peer_urls)) {
        return Err(peer_url_exists());
    }
    if !core.connections.can_dial() {
        return Err(peer_port_disabled());
    }
    if !peer_urls.iter().all(|url| is_secure(url)) {
        return Err(bad_member_urls());
    }
    if is_learner && learners(&members) >= core.config.learners_max {
        return Err(too_many_learners());
    }
    let id = ids::added_member_id(&peer_urls, unix_time());
    let node = Node { peer_urls, auto_promote: !is_learner, ..Node::default() };
    core.raft.add_learner(id, node).await.map_err(|error| not_changed(&error))?;
    Ok(id)
}

/// Changes the peer URLs of a member.
async fn update(core: &Core, id: MemberId, urls: &[String]) -> Result<(), Status> {
    core.wait_for_read_index().await?;
    let members = core.raft.members();
    let member = members.iter().find(|member| member.id == id).ok_or_else(member_not_found)?;
    let peer_urls = peer_urls(urls).ok_or_else(bad_member_urls)?;
    if members.iter().any(|other: &Member| other.id != id && has_any(other, &peer_urls)) {
        return Err(peer_url_exists());
    }
    let node = Node { peer_urls, ..member.node.clone() };
    core.raft.update(id, node).await.map_err(|error| not_changed(&error))?;
    Ok(())
}
