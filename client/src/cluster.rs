//! Members of the cluster.

use crate::{
    Client, ClientError, Header,
    transport::{Retry, rpc},
};
use proto::etcdserverpb::{self as pb, cluster_client::ClusterClient};

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The member's id.
    pub id: u64,
    /// The member's name; empty until it has started once.
    pub name: String,
    /// URLs for other members.
    pub peer_urls: Vec<String>,
    /// URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether it is a learner (a non-voting member).
    pub is_learner: bool,
}

impl MemberInfo {
    fn from_wire(member: pb::Member) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        }
    }
}

/// The members, after the change if there was one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberListResponse {
    /// The responding member.
    pub header: Header,
    /// The members, in the server's order.
    pub members: Vec<MemberInfo>,
}

impl MemberListResponse {
    fn from_wire(header: Option<pb::ResponseHeader>, members: Vec<pb::Member>) -> Self {
        let members = members.into_iter().map(MemberInfo::from_wire).collect();
        Self { header: Header::from_wire(header).0, members }
    }
}

/// A member that was added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAddResponse {
    /// The new member.
    pub member: MemberInfo,
    /// All members, the new one among them.
    pub all: MemberListResponse,
}

impl Client {
    /// Lists the members by a linearizable read. Source: etcd v3 `Cluster.MemberList`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn member_list(&self) -> Result<MemberListResponse, ClientError> {
        self.list_members(true).await
    }

    /// Lists the members by a serializable read, without a quorum.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn member_list_serializable(&self) -> Result<MemberListResponse, ClientError> {
        self.list_members(false).await
    }

    async fn list_members(&self, linearizable: bool) -> Result<MemberListResponse, ClientError> {
        let request = pb::MemberListRequest { linearizable };
        let response = rpc!(self, Retry::Always, ClusterClient::member_list(request))?;
        Ok(MemberListResponse::from_wire(response.header, response.members))
    }

    /// Adds a member, which must then be started with these peer URLs. Source: etcd v3 `Cluster.MemberAdd`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if a URL is taken or invalid, or the cluster might lose its quorum.
    pub async fn member_add(&self, peer_urls: Vec<String>, learner: bool) -> Result<MemberAddResponse, ClientError> {
        let request = pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner: learner };
        let response = rpc!(self, Retry::IfUnsent, ClusterClient::member_add(request))?;
        let member = response.member.ok_or(ClientError::Protocol("the added member is missing"))?;
        Ok(MemberAddResponse {
            member: MemberInfo::from_wire(member),
            all: MemberListResponse::from_wire(response.header, response.members),
        })
    }

    /// Removes a member permanently: its id can never join again. Source: etcd v3 `Cluster.MemberRemove`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if there is no such member, or the cluster might lose its quorum.
    pub async fn member_remove(&self, id: u64) -> Result<MemberListResponse, ClientError> {
        let request = pb::MemberRemoveRequest { id };
        let response = rpc!(self, Retry::IfUnsent, ClusterClient::member_remove(request))?;
        Ok(MemberListResponse::from_wire(response.header, response.members))
    }

    /// Changes the peer URLs of a member. Source: etcd v3 `Cluster.MemberUpdate`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] with `NotFound` if there is no such member.
    pub async fn member_update(&self, id: u64, peer_urls: Vec<String>) -> Result<MemberListResponse, ClientError> {
        let request = pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls };
        let response = rpc!(self, Retry::IfUnsent, ClusterClient::member_update(request))?;
        Ok(MemberListResponse::from_wire(response.header, response.members))
    }

    /// Promotes a learner to a voting member. Source: etcd v3 `Cluster.MemberPromote`.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the learner has not caught up with the leader, or is a voting member already.
    pub async fn member_promote(&self, id: u64) -> Result<MemberListResponse, ClientError> {
        let request = pb::MemberPromoteRequest { id };
        let response = rpc!(self, Retry::IfUnsent, ClusterClient::member_promote(request))?;
        Ok(MemberListResponse::from_wire(response.header, response.members))
    }
}
