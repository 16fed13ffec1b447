//! Federation with other clusters. It needs an administrator's certificate.
//!
//! The messages are documented in `meshstore/federation.proto`.

pub use proto::federation::{
    Addresses, Gateway, GeneratePeeringTokenRequest, JoinRequest, JoinResponse, ListLaggingResponse, ListPeersResponse,
    PeerClusterInfo, PeerStatus, UnusedPeeringToken, VerifyRequest, VerifyResponse,
};
use proto::federation::{
    DescribeClusterRequest, ListLaggingRequest, ListPeersRequest, RemovePeerRequest,
    federation_client::FederationClient,
};

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

impl Client {
    /// Generates a peering token for another cluster's [`Client::federation_join`].
    ///
    /// # Errors
    /// [`ClientError::Rejected`] for an invalid name or address.
    pub async fn generate_peering_token(&self, request: GeneratePeeringTokenRequest) -> Result<String, ClientError> {
        Ok(rpc!(self, Retry::IfUnsent, FederationClient::generate_peering_token(request))?.token)
    }

    /// Establishes a peering with another cluster, using its peering token.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the other cluster cannot be reached, or either side rejects the other.
    pub async fn federation_join(&self, request: JoinRequest) -> Result<JoinResponse, ClientError> {
        rpc!(self, Retry::IfUnsent, FederationClient::join(request))
    }

    /// Deletes the peer with this name, all that was learned from it, and the peering token for that name.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if there is no such peer, or if Kubernetes owns its `ClusterPeer`.
    pub async fn federation_remove(&self, name: &str) -> Result<(), ClientError> {
        let request = RemovePeerRequest { name: name.to_owned() };
        rpc!(self, Retry::IfUnsent, FederationClient::remove_peer(request)).map(drop)
    }

    /// The name, trust bundle and addresses by which other clusters peer with this one. `own` overrides the addresses.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if other clusters have no address at which they could reach this one.
    pub async fn describe_cluster(&self, own: Addresses) -> Result<PeerClusterInfo, ClientError> {
        let request = DescribeClusterRequest { own: Some(own) };
        rpc!(self, Retry::Always, FederationClient::describe_cluster(request))
    }

    /// The peers, and the state of the peering with each.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn federation_peers(&self) -> Result<ListPeersResponse, ClientError> {
        rpc!(self, Retry::Always, FederationClient::list_peers(ListPeersRequest {}))
    }

    /// The peers whose proxies may lack this cluster's newest roots or CRLs.
    ///
    /// # Errors
    /// See [`ClientError`]. A peer that does not respond is not an error: it is in the list.
    pub async fn federation_lagging(&self) -> Result<ListLaggingResponse, ClientError> {
        rpc!(self, Retry::Always, FederationClient::list_lagging(ListLaggingRequest {}))
    }

    /// Verifies that the CA log of a peer contains a certificate.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the certificate is not valid, or the peer does not prove it.
    pub async fn federation_verify(&self, request: VerifyRequest) -> Result<VerifyResponse, ClientError> {
        rpc!(self, Retry::Always, FederationClient::verify(request))
    }
}
