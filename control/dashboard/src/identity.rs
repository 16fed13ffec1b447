//! What the CLI computes from the API's responses for a certificate. This member computes it with the same code.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Path, State},
};
use observe::revocation_warnings::{of_connections, of_hosts};
use prost::Message;
use proto::{
    ca::{ProveRequest, ProveResponse},
    mesh::{ListHostsRequest, ListHostsResponse, ObserveRequest},
};
use tonic::Status;

use crate::{DashboardState, access::SignedIn, error::ApiError, responses::InclusionProof};

const PROVE: &str = "/meshstore.ca.v1.CertificateAuthority/Prove";
const LIST_HOSTS: &str = "/meshstore.mesh.v1.Hosts/ListHosts";
const PROXIES: &str = "/meshstore.mesh.v1.Observe/Proxies";

/// Verifies the proof, as `meshstore identity show` does.
pub(crate) async fn inclusion_proof(
    State(state): State<Arc<DashboardState>>,
    Extension(signed_in): Extension<SignedIn>,
    Path(serial): Path<String>,
) -> Result<Json<InclusionProof>, ApiError> {
    let request = ProveRequest { serial: serial.clone(), first_tree_size: 0 };
    let proof: ProveResponse = call(&state, &signed_in, PROVE, request).await?;
    let verified = ca::proof::verify_serial(&proof, &serial, state.credentials.bundle().roots());
    Ok(Json(InclusionProof {
        leaf_index: proof.leaf_index,
        tree_size: proof.tree_size,
        signed_at: proof.timestamp / 1000,
        root_hash: const_hex::encode(&proof.sha256_root_hash),
        audit_path: proof.audit_path.iter().map(const_hex::encode).collect(),
        error: verified.err().map(|error| error.to_string()),
    }))
}

/// The warnings of `meshstore identity revoke` for a service account.
pub(crate) async fn revocation_warnings(
    State(state): State<Arc<DashboardState>>,
    Extension(signed_in): Extension<SignedIn>,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<Json<Vec<String>>, ApiError> {
    let ListHostsResponse { hosts } = call(&state, &signed_in, LIST_HOSTS, ListHostsRequest {}).await?;
    let proxies = call(&state, &signed_in, PROXIES, ObserveRequest::default()).await?;
    Ok(Json(of_hosts(hosts, &format!("{namespace}/{name}")).into_iter().chain(of_connections(&proxies)).collect()))
}

async fn call<Response: Message + Default>(
    state: &DashboardState,
    signed_in: &SignedIn,
    path: &str,
    request: impl Message,
) -> Result<Response, Status> {
    let response = state.call(signed_in, path, request.encode_to_vec().into()).await?;
    Response::decode(response).map_err(|error| Status::internal(error.to_string()))
}
