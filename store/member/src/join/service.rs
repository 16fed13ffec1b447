//! The service with which members join, and with which users list them and back up the cluster.
//!
//! - Only an administrator can create join tokens. Only the holder of one can join.
//! - In Kubernetes, a server's pod joins with its service account token instead. It replaces the member of its name,
//!   whose volume it has lost. So each repetition of its request gets another member ID.
//! - The cluster adds the member before it responds. Joining is idempotent: the same request gets the same
//!   response again.

use std::{sync::Arc, time::Duration};

use ca::{IssueError, Issuer, JoinToken, KeyStore, PodAttestor, Rejection};
use engine::EngineDir;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use proto::member::{self as pb, membership_server::Membership};
use raft::{Member, MemberId, MembershipChangeError, Node};
use tls::{CaCertHash, PeerInfo};
use tonic::{Request, Response, Status};
use tracing::info;
use types::store_grant::NO_BACKUP_ERROR;

use crate::{
    clock::unix_time,
    config::urls::{is_secure, peer_urls},
    core::Core,
    identity::ids,
    join::{data_dir::wire_ca, is_member_name},
    snapshot::{self, stream::SnapshotSlots},
    wire::{
        members::{has_any, learners, wire_member},
        status::{name_taken, not_changed, peer_port_disabled, too_many_learners},
    },
};

/// Looks up the `HOST:PORT` of a member's control plane port, which only the control plane knows.
pub type MeshAddresses = Arc<dyn Fn(MemberId) -> Option<String> + Send + Sync>;

/// The gRPC service by which members join, and by which users list them and take backups.
#[derive(Clone)]
pub(crate) struct JoinService {
    pub(crate) core: Arc<Core>,
    pub(crate) issuer: Arc<Issuer>,
    /// Authenticates the pods that join; without it, no pod can. It must accept only the pods of servers, since a
    /// member gets the keys of the CAs.
    pub(crate) pods: Option<Arc<dyn PodAttestor>>,
    pub(crate) mesh_addresses: MeshAddresses,
    pub(crate) state: EngineDir,
    pub(crate) snapshots: SnapshotSlots,
}

impl JoinService {
    fn require_admin<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let peer = request.extensions().get::<PeerInfo>().and_then(|peer| peer.spiffe_id.clone());
        let peer = peer.ok_or_else(|| Status::unauthenticated("a client certificate is required"))?;
        let trust_domain = self.issuer.trust_domain().map_err(|error| token_error(&error))?;
        if peer.is_administrator() && *peer.trust_domain() == trust_domain {
            return Ok(());
        }
        info!(spiffe_id = %peer, "refused a call: the caller is not the administrator");
        Err(Status::permission_denied("only the cluster's administrator can do this"))
    }

    /// Checks that a member of this name can be added, and removes the one that it replaces.
    async fn prepare_for(&self, name: &str, learner: bool, replaces: Option<MemberId>) -> Result<(), Status> {
        let members = self.core.raft.members();
        check_name(name, &members, replaces)?;
        let own = members.iter().find(|member| member.id == self.core.member);
        let is_reachable = own.is_some_and(|own| own.node.peer_urls.iter().any(|url| is_secure(url)));
        if !is_reachable || !self.core.connections.can_dial() {
            return Err(peer_port_disabled());
        }
        if learner && learners(&members) >= self.core.config.learners_max {
            return Err(too_many_learners());
        }
        if let Some(replaced) = replaces {
            self.core.raft.remove(replaced).await.map_err(|error| not_changed(&error))?;
            info!(member = %replaced, "removed a member that is being replaced");
        }
        Ok(())
    }

    /// Exchanges the service account token of a server's pod for a join token.
    async fn token_for_pod(&self, token: &str, name: &str) -> Result<JoinToken, Status> {
        let (_, _, pod) = self.pods.as_ref().ok_or_else(unknown_token)?.attest(token, None).await?;
        if pod.name != name {
            return Err(Status::permission_denied(format!("the pod {} cannot join as the member {name:?}", pod.name)));
        }
        self.core.wait_for_read_index().await?;
        let replaces = self.core.raft.members().iter().find(|member| member.node.name == name).map(|member| member.id);
        self.prepare_for(name, false, replaces).await?;
        let created = self.issuer.create_member_token(name.to_owned(), false, None).await;
        Ok(created.map_err(|error| token_error(&error))?.0)
    }

    /// Adds the member as a learner, unless it was added already.
    async fn add_member(&self, id: MemberId, node: Node) -> Result<(), Status> {
        match self.core.raft.add_learner(id, node).await {
            Ok(()) | Err(MembershipChangeError::Exists(_)) => {}
            Err(MembershipChangeError::Removed(_)) => {
                let text = "the member of this join token was removed: create another with 'meshstore cluster add'";
                return Err(Status::failed_precondition(text));
            }
            Err(error) => return Err(not_changed(&error)),
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Membership for JoinService {
    type BackupStream = BoxStream<'static, Result<pb::BackupResponse, Status>>;

    async fn backup(&self, request: Request<pb::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        self.require_admin(&request)?;
        // The read index keeps a member that is cut off from the leader from returning stale state for every scheduled
        // backup.
        self.core.wait_for_read_index().await?;
        if self.core.has_lost_data()? {
            return Err(Status::failed_precondition(NO_BACKUP_ERROR));
        }
        // The CA's keys are read before the snapshot. If a rotation replaces them meanwhile, the snapshot has the later
        // ones.
        let keys = Some(export(self.core.config.workload_ca_keys()).await?);
        let first = tokio_stream::once(Ok(pb::BackupResponse { keys, ..Default::default() }));
        let chunks = snapshot::stream::stream(&self.core, self.state.clone(), &self.snapshots)
            .map_ok(|chunk| pb::BackupResponse { keys: None, snapshot: chunk.blob });
        Ok(proto::audited(first.chain(chunks).boxed(), "took a backup with the CA's keys".to_owned()))
    }

    async fn list_addresses(
        &self,
        _request: Request<pb::ListAddressesRequest>,
    ) -> Result<Response<pb::ListAddressesResponse>, Status> {
        let addresses = |member: Member| pb::MemberAddresses {
            mesh_address: (self.mesh_addresses)(member.id).unwrap_or_default(),
            client_urls: member.node.client_urls,
        };
        Ok(Response::new(pb::ListAddressesResponse {
            members: self.core.raft.members().into_iter().map(addresses).collect(),
        }))
    }

    async fn create_member_token(
        &self,
        request: Request<pb::CreateMemberTokenRequest>,
    ) -> Result<Response<pb::CreateMemberTokenResponse>, Status> {
        self.require_admin(&request)?;
        let pb::CreateMemberTokenRequest { name, ttl_seconds, learner, replaces } = request.into_inner();
        let ttl = match u64::try_from(ttl_seconds) {
            Ok(0) => None,
            Ok(seconds) => Some(Duration::from_secs(seconds)),
            Err(_) => return Err(Status::invalid_argument("ttl_seconds is negative")),
        };
        self.core.wait_for_read_index().await?;
        let replaces = Some(MemberId(replaces)).filter(|replaces| replaces.0 != 0);
        self.prepare_for(&name, learner, replaces).await?;
        let oldest_ca = self.issuer.oldest_ca().map_err(|error| token_error(&error))?;
        let ca_cert_hash = CaCertHash::of(&oldest_ca.issuing).to_string();
        let event = format!("created a join token for the member {name}");
        let (token, expires) =
            self.issuer.create_member_token(name, learner, ttl).await.map_err(|error| token_error(&error))?;
        let token = token.expose_secret().to_owned();
        let expires_at = expires.to_wire();
        Ok(proto::audited(pb::CreateMemberTokenResponse { token, expires_at, ca_cert_hash }, event))
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinResponse>, Status> {
        let from = request.extensions().get::<PeerInfo>().map(|peer| peer.addr.ip());
        let from = from.ok_or_else(|| Status::internal("the connection's peer is not known"))?;
        let pb::JoinRequest { token, nonce, name, peer_urls: urls } = request.into_inner();
        let nonce: [u8; 32] =
            nonce.as_ref().try_into().map_err(|_| Status::invalid_argument("the nonce must have 32 bytes"))?;
        let urls = peer_urls(&urls).filter(|urls| urls.iter().all(|url| is_secure(url)));
        let urls = urls.ok_or_else(|| Status::invalid_argument("peer URLs must have the form https://HOST:PORT"))?;
        self.issuer.rate_limit_member_token(from).map_err(|error| token_error(&error))?;
        let token = match JoinToken::parse(&token) {
            Some(token) => token,
            None => self.token_for_pod(&token, &name).await?,
        };
        self.core.wait_for_read_index().await?;
        let ca_log = self.issuer.ca_log();
        let record = ca_log.member_token(&token.hash()).map_err(|error| Status::unknown(error.to_string()))?;
        let record = record.ok_or_else(unknown_token)?;
        if record.name != name {
            let text = format!("this join token is for a member named {}, not {name}", record.name);
            return Err(Status::permission_denied(text));
        }
        if record.is_revoked() {
            let text = format!("this join token was revoked: there is a newer one for a member named {name}");
            return Err(Status::permission_denied(text));
        }
        let members = self.core.raft.members();
        let used_by = record.used_by.map(|(_, member)| MemberId(member));
        let others = || members.iter().filter(|member| Some(member.id) != used_by);
        if let Some(other) = others().find(|member| has_any(member, &urls)) {
            return Err(Status::already_exists(format!(
                "member {} has the peer address {} already: set this member's own with --initial-advertise-peer-urls \
                 https://HOST:PORT, or replace that member with 'meshstore cluster replace'",
                other.id,
                urls.join(",")
            )));
        }
        if let Some(other) = others().find(|member| member.node.name == name) {
            return Err(name_taken(&name, other.id));
        }
        // The keys are read before the join token is consumed, so that a failed read leaves the token usable.
        let workloads = export(self.core.config.workload_ca_keys()).await?;
        let peers = export(self.core.config.member_ca_keys()).await?;
        let id = ids::added_member_id(&urls, unix_time());
        let id =
            MemberId(self.issuer.use_member_token(&token, nonce, id.0).await.map_err(|error| token_error(&error))?);
        let node = Node { name: name.clone(), peer_urls: urls, auto_promote: !record.learner, ..Node::default() };
        self.add_member(id, node).await?;
        info!(member = %id, name, "a member has joined");
        Ok(Response::new(pb::JoinResponse {
            cluster_id: self.core.cluster.0,
            member_id: id.0,
            members: self.core.raft.members().into_iter().map(wire_member).collect(),
            learner: record.learner,
            workloads: Some(workloads),
            peers: Some(peers),
        }))
    }
}

/// The keys of a CA, which all members have.
async fn export(keys: KeyStore) -> Result<pb::IssuingCa, Status> {
    let unsealed =
        tokio::task::spawn_blocking(move || keys.export()).await.map_err(|_| Status::unavailable("interrupted"))?;
    let unreadable =
        |error| Status::failed_precondition(format!("this member cannot read the cluster's keys: {error}"));
    Ok(wire_ca(&unsealed.map_err(unreadable)?))
}

/// Rejects an invalid name, and one that another member has.
fn check_name(name: &str, members: &[Member], replaces: Option<MemberId>) -> Result<(), Status> {
    if !is_member_name(name) {
        return Err(Status::invalid_argument(format!("{name:?} is not a valid member name")));
    }
    let taken = |member: &&Member| member.node.name == name && Some(member.id) != replaces;
    if let Some(member) = members.iter().find(taken) {
        return Err(name_taken(name, member.id));
    }
    Ok(())
}

fn unknown_token() -> Status {
    Status::permission_denied(
        "there is no such join token in this cluster: it has expired, or belongs to another cluster. Create a new one with \
         'meshstore cluster add'",
    )
}

/// Why a join token was not created or not accepted.
fn token_error(error: &IssueError) -> Status {
    match error {
        IssueError::Rejected(Rejection::TokenUsed) => Status::permission_denied(
            "this join token was used already. If you were interrupted while you used it, join again with the same --data-dir. \
             If another host used it, remove the member that joined with it, and create a new join token with \
             'meshstore cluster add'",
        ),
        IssueError::Rejected(Rejection::TokenExpired) => {
            Status::permission_denied("this join token has expired: create a new one with 'meshstore cluster add'")
        }
        IssueError::Rejected(Rejection::TokenUnknown) => unknown_token(),
        IssueError::Invalid(reason) => Status::invalid_argument(reason),
        IssueError::Busy | IssueError::RateLimited { .. } => Status::resource_exhausted(error.to_string()),
        IssueError::Log(_) => Status::unavailable(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}
