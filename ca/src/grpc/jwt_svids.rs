//! The gRPC service for JWT-SVIDs and for the trust bundle.

use std::sync::Arc;

use proto::ca::{
    CreateJwtSvidRequest, CreateJwtSvidResponse, GetBundleRequest, GetBundleResponse,
    jwt_svids_server::{JwtSvids, JwtSvidsServer},
};
use tls::PeerInfo;
use tonic::{Request, Response, Status};

use super::{peer_id, status, workloads::WorkloadRequest};
use crate::{
    issuer::{IssueError, Issuer},
    registration_policy::RegistrationPolicy,
};

/// Longest request, bytes.
const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// Issues JWT-SVIDs to workloads. `policy`: which proxies get them for workloads of their hosts.
pub fn jwt_svid_service(issuer: Arc<Issuer>, policy: RegistrationPolicy) -> JwtSvidsServer<impl JwtSvids> {
    JwtSvidsServer::new(JwtSvidService { issuer, policy }).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

struct JwtSvidService {
    issuer: Arc<Issuer>,
    policy: RegistrationPolicy,
}

#[tonic::async_trait]
impl JwtSvids for JwtSvidService {
    async fn create_jwt_svid(
        &self,
        request: Request<CreateJwtSvidRequest>,
    ) -> Result<Response<CreateJwtSvidResponse>, Status> {
        let connection = request.extensions().get::<PeerInfo>().cloned();
        let proxy = connection.as_ref().map(peer_id).transpose()?.flatten();
        let proxy = proxy.ok_or_else(|| Status::unauthenticated("connect with a client certificate of this mesh"))?;
        let CreateJwtSvidRequest { spiffe_id, audience, selectors } = request.into_inner();
        let requested = WorkloadRequest::new(&spiffe_id, selectors)?;
        let serial = connection.and_then(|connection| connection.serial);
        let issued = if requested.identity == proxy {
            self.issuer.issue_jwt_svid(&proxy, serial, &proxy, audience, None).await
        } else {
            let (identity, attestation) = requested.check(&self.policy, proxy, serial)?;
            self.issuer.issue_jwt_svid(&attestation.proxy, serial, &identity, audience, Some(&attestation.entry)).await
        };
        Ok(Response::new(CreateJwtSvidResponse { token: issued.map_err(status)? }))
    }

    async fn get_bundle(&self, _: Request<GetBundleRequest>) -> Result<Response<GetBundleResponse>, Status> {
        let issuer = self.issuer.clone();
        let bundle = tokio::task::spawn_blocking(move || issuer.bundle()).await;
        let bundle = bundle.map_err(|_| status(IssueError::Interrupted))?.map_err(status)?;
        Ok(Response::new(GetBundleResponse { bundle }))
    }
}
