//! The certificates and join tokens of the mesh, and proofs of the CA log. These calls need an administrator's
//! certificate.
//!
//! The messages are documented in `meshstore/ca.proto`.

pub use proto::ca::{
    Attestation, DeleteJoinTokenResponse, IssueCertificateRequest, IssueCertificateResponse, IssuedCertificate,
    JoinTokenInfo, ListIssuedRequest, ListIssuedResponse, ListJoinTokensResponse, ProveRequest, ProveResponse,
    attestation::Kind,
};
use proto::ca::{
    DeleteJoinTokenRequest, GetBundleRequest, ListJoinTokensRequest,
    certificate_authority_client::CertificateAuthorityClient, jwt_svids_client::JwtSvidsClient,
};

use crate::{
    Client, ClientError,
    transport::{Retry, rpc},
};

impl Client {
    /// Lists unexpired certificates, newest first: one page.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the caller is an administrator.
    pub async fn list_issued(&self, request: ListIssuedRequest) -> Result<ListIssuedResponse, ClientError> {
        rpc!(self, Retry::Always, CertificateAuthorityClient::list_issued(request))
    }

    /// Issues a certificate to an application without a proxy, on the administrator's request.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the caller is an administrator, and for the identities of servers and
    /// administrators.
    pub async fn issue_certificate(
        &self,
        request: IssueCertificateRequest,
    ) -> Result<IssueCertificateResponse, ClientError> {
        // The call may always be retried, because a retry gets the same certificate.
        rpc!(self, Retry::Always, CertificateAuthorityClient::issue_certificate(request))
    }

    /// Gets the inclusion proof of a certificate, and the consistency proof from an earlier tree.
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if the CA log has no such certificate, or no longer the hashes for the proof.
    pub async fn prove(&self, request: ProveRequest) -> Result<ProveResponse, ClientError> {
        rpc!(self, Retry::Always, CertificateAuthorityClient::prove(request))
    }

    /// The trust domain's bundle: what verifies its certificates and JWT-SVIDs. Returns SPIFFE's format, a JSON Web Key
    /// Set.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn trust_bundle(&self) -> Result<String, ClientError> {
        Ok(rpc!(self, Retry::Always, JwtSvidsClient::get_bundle(GetBundleRequest {}))?.bundle)
    }

    /// Lists one page of the join tokens that can be used. `page_token` is the `next_page_token` of the previous page.
    ///
    /// # Errors
    /// [`ClientError::Denied`] unless the caller is an administrator.
    pub async fn list_join_tokens(&self, page_token: &str) -> Result<ListJoinTokensResponse, ClientError> {
        let request = ListJoinTokensRequest { page_token: page_token.to_owned() };
        rpc!(self, Retry::Always, CertificateAuthorityClient::list_join_tokens(request))
    }

    /// Deletes an unused join token. `id` is the token's ID from [`Self::list_join_tokens`].
    ///
    /// # Errors
    /// [`ClientError::Rejected`] if there is no such token, or if it was used.
    pub async fn delete_join_token(&self, id: &str) -> Result<DeleteJoinTokenResponse, ClientError> {
        let request = DeleteJoinTokenRequest { id: id.to_owned() };
        rpc!(self, Retry::IfUnsent, CertificateAuthorityClient::delete_join_token(request))
    }
}
