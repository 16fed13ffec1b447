//! The admin API of the federation.

use std::{sync::Arc, time::SystemTime};

use ca::proof;
use control::require_role;
use proto::ca::{ProveRequest, proofs_client::ProofsClient};
use proto::federation::{
    DescribeClusterRequest, GeneratePeeringTokenRequest, GeneratePeeringTokenResponse, JoinRequest, JoinResponse,
    LaggingPeer, ListLaggingRequest, ListLaggingResponse, ListPeersRequest, ListPeersResponse, PeerClusterInfo,
    RemovePeerRequest, RemovePeerResponse, VerifyRequest, VerifyResponse, federation_server::Federation,
};
use tonic::{Request, Response, Status};
use types::UserRole;

use crate::{
    Config, PeerStatusReader, acknowledgement, ca_log, dial, error::VerifyError, peering_token, removal,
    status::PeeringStatus, unavailable,
};

pub(crate) struct AdminService(pub(crate) Arc<Config>);

#[tonic::async_trait]
impl Federation for AdminService {
    async fn generate_peering_token(
        &self,
        request: Request<GeneratePeeringTokenRequest>,
    ) -> Result<Response<GeneratePeeringTokenResponse>, Status> {
        require_role(&request, UserRole::Administrator)?;
        let event = format!("created a peering token for the cluster {}", request.get_ref().name);
        let token = peering_token::generate(&self.0, request.into_inner()).await?;
        Ok(proto::audited(GeneratePeeringTokenResponse { token }, event))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        require_role(&request, UserRole::Administrator)?;
        let response = peering_token::join(&self.0, request.into_inner()).await?;
        let event = format!("peered with the cluster {}", response.name);
        Ok(proto::audited(response, event))
    }

    async fn remove_peer(&self, request: Request<RemovePeerRequest>) -> Result<Response<RemovePeerResponse>, Status> {
        let name = &request.get_ref().name;
        removal::remove(&self.0, name, &require_role(&request, UserRole::Administrator)?).await?;
        Ok(proto::audited(RemovePeerResponse {}, format!("removed the peer {name}")))
    }

    async fn describe_cluster(
        &self,
        request: Request<DescribeClusterRequest>,
    ) -> Result<Response<PeerClusterInfo>, Status> {
        require_role(&request, UserRole::Administrator)?;
        peering_token::cluster_info(&self.0, request.into_inner().own).await.map(Response::new)
    }

    async fn list_peers(&self, request: Request<ListPeersRequest>) -> Result<Response<ListPeersResponse>, Status> {
        require_role(&request, UserRole::Viewer)?.namespaces().require("")?;
        let statuses = PeerStatusReader::new(self.0.store.clone(), self.0.configuration.clone());
        let peers = statuses.read().await.map_err(unavailable)?;
        Ok(Response::new(ListPeersResponse { tokens: peering_token::list(&self.0).await?, ..peers }))
    }

    async fn list_lagging(
        &self,
        request: Request<ListLaggingRequest>,
    ) -> Result<Response<ListLaggingResponse>, Status> {
        require_role(&request, UserRole::Administrator)?;
        let lagging = acknowledgement::lagging(&self.0).await?.into_iter();
        let lagging = lagging.map(|(name, reason)| LaggingPeer { name, reason: reason.to_string() }).collect();
        Ok(Response::new(ListLaggingResponse { lagging }))
    }

    async fn verify(&self, request: Request<VerifyRequest>) -> Result<Response<VerifyResponse>, Status> {
        require_role(&request, UserRole::Administrator)?;
        verify(&self.0, request.get_ref())
            .await
            .map(Response::new)
            .map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

/// Verifies that a certificate is valid, and included in a CA log that is consistent with its cluster's last verified
/// tree head.
async fn verify(config: &Config, request: &VerifyRequest) -> Result<VerifyResponse, VerifyError> {
    let chain: Vec<_> = request.chain.iter().map(|der| der.to_vec().into()).collect();
    let id = tls::peer_id(&chain)?;
    let peer = config.configuration.clone().current().await.peer_of(id.trust_domain().as_str());
    let unknown = || VerifyError::UnknownPeer(Box::new(id.clone()));
    let peer = peer.ok_or_else(unknown)?;
    let bundle = peer.peering().for_workloads().ok_or_else(unknown)?;
    let roots = tls::TrustBundle::federated(peer.trust_domain(), bundle.roots.as_bytes(), bundle.crls.as_bytes())?;
    roots.verify_chain(&chain, SystemTime::now())?;
    let known = PeeringStatus::read(&config.store, peer.name(), peer.peering()).await?.ca_log;
    let serial = proof::serial(&chain[0])?;
    let mut client = ProofsClient::new(dial::peer(config, &peer).await?);
    let proofs = dial::response_of(client.prove(ProveRequest { serial, first_tree_size: known.size })).await?;
    ca_log::check_included(&chain[0], &proofs, &roots, &known)?;
    let peer = peer.name().to_owned();
    let spiffe_id = id.to_string();
    Ok(VerifyResponse { peer, spiffe_id, leaf_index: proofs.leaf_index, ca_log_size: proofs.tree_size })
}
