//! Federation with other clusters. It needs an administrator's certificate.
//!
//! The messages are documented in `meshstore/federation.proto`.

pub use proto::federation::{
    Addresses, Gateway, InviteRequest, JoinRequest, JoinResponse, ListLaggingResponse, ListPeersResponse, PeerStatus,
    VerifyRequest, VerifyResponse,
};
use proto::federation::{ListLaggingRequest, ListPeersRequest, federation_client::FederationClient};

use crate::{
    Client, ClientError,
    transport::{Link, MESSAGE_BYTES_MAX, Retry},
};

fn federation(link: Link) -> FederationClient<Link> {
    FederationClient::new(link).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

impl Client {
    /// Invites another cluster. Returns the secret line for [`Client::federation_join`].
    ///
    /// # Errors
    /// [`ClientError::Refused`] for an invalid name or address.
    pub async fn federation_invite(&self, request: InviteRequest) -> Result<String, ClientError> {
        let invite = |link| {
            let request = request.clone();
            async move { federation(link).invite(request).await }
        };
        Ok(self.transport.call(Retry::IfUnsent, invite).await?.line)
    }

    /// Lets this cluster use the invitation of another.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the other cluster cannot be reached, or either side refuses the other.
    pub async fn federation_join(&self, request: JoinRequest) -> Result<JoinResponse, ClientError> {
        let join = |link| {
            let request = request.clone();
            async move { federation(link).join(request).await }
        };
        self.transport.call(Retry::IfUnsent, join).await
    }

    /// The peers, and the state of the link to each.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn federation_peers(&self) -> Result<ListPeersResponse, ClientError> {
        let list = |link| async move { federation(link).list_peers(ListPeersRequest {}).await };
        self.transport.call(Retry::Always, list).await
    }

    /// The peers whose proxies may lack this cluster's newest roots or revocations.
    ///
    /// # Errors
    /// See [`ClientError`]. A peer that does not answer is no error: it is in the list.
    pub async fn federation_lagging(&self) -> Result<ListLaggingResponse, ClientError> {
        let list = |link| async move { federation(link).list_lagging(ListLaggingRequest {}).await };
        self.transport.call(Retry::Always, list).await
    }

    /// Verifies that the ledger of a peer contains a certificate.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the certificate is not valid, or the peer does not prove it.
    pub async fn federation_verify(&self, request: VerifyRequest) -> Result<VerifyResponse, ClientError> {
        let verify = |link| {
            let request = request.clone();
            async move { federation(link).verify(request).await }
        };
        self.transport.call(Retry::Always, verify).await
    }
}
