//! Proofs of the CA log for federated clusters.

use std::sync::Arc;

use proto::ca::{
    ProveRequest, ProveResponse,
    proofs_server::{Proofs, ProofsServer},
};
use tonic::{Request, Response, Status};

use super::{MESSAGE_BYTES_MAX, identities};
use crate::issuer::{Issuer, Verifier};

/// Signs tree heads, and proves the entries of workloads whose serial numbers the caller knows. It is for peer
/// clusters, and the listener decides which clients may call it.
pub fn proof_service(issuer: Arc<Issuer>) -> ProofsServer<impl Proofs> {
    ProofsServer::new(ProofService(issuer)).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

struct ProofService(Arc<Issuer>);

#[tonic::async_trait]
impl Proofs for ProofService {
    async fn prove(&self, request: Request<ProveRequest>) -> Result<Response<ProveResponse>, Status> {
        identities::prove(&self.0, Verifier::Peer, request.into_inner()).await.map(Response::new)
    }
}
