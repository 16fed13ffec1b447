//! The service for administrators.

use std::sync::Arc;

use control::require_admin;
use proto::federation::{
    InviteRequest, InviteResponse, JoinRequest, JoinResponse, ListLaggingRequest, ListLaggingResponse,
    ListPeersRequest, ListPeersResponse, VerifyRequest, VerifyResponse, federation_server::Federation,
};
use tonic::{Request, Response, Status};

use crate::{Config, Statuses, confirmation, invitation, ledger, unavailable};

pub(crate) struct Service(pub(crate) Arc<Config>);

#[tonic::async_trait]
impl Federation for Service {
    async fn invite(&self, request: Request<InviteRequest>) -> Result<Response<InviteResponse>, Status> {
        require_admin(&request)?;
        Ok(Response::new(InviteResponse { line: invitation::invite(&self.0, request.into_inner()).await? }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        require_admin(&request)?;
        invitation::join(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn list_peers(&self, request: Request<ListPeersRequest>) -> Result<Response<ListPeersResponse>, Status> {
        require_admin(&request)?;
        let statuses = Statuses::new(self.0.store.clone(), self.0.configuration.clone());
        statuses.read().await.map(Response::new).map_err(unavailable)
    }

    async fn list_lagging(
        &self,
        request: Request<ListLaggingRequest>,
    ) -> Result<Response<ListLaggingResponse>, Status> {
        require_admin(&request)?;
        confirmation::lagging(&self.0).await.map(Response::new)
    }

    async fn verify(&self, request: Request<VerifyRequest>) -> Result<Response<VerifyResponse>, Status> {
        require_admin(&request)?;
        ledger::verify(&self.0, request.get_ref()).await.map(Response::new).map_err(Status::failed_precondition)
    }
}
