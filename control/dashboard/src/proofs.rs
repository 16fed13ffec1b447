//! The inclusion proof of a certificate, which this member verifies as `meshstore identity show` does.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Path, State},
};
use prost::Message;
use proto::ca::{ProveRequest, ProveResponse};
use tonic::Status;

use crate::{DashboardState, access::SignedIn, error::ApiError, responses::InclusionProof};

const PROVE: &str = "/meshstore.ca.v1.CertificateAuthority/Prove";

pub(crate) async fn inclusion(
    State(state): State<Arc<DashboardState>>,
    Extension(signed_in): Extension<SignedIn>,
    Path(serial): Path<String>,
) -> Result<Json<InclusionProof>, ApiError> {
    let request = ProveRequest { serial: serial.clone(), first_tree_size: 0 };
    let response = state.call(&signed_in, PROVE, request.encode_to_vec().into()).await?;
    let proof = ProveResponse::decode(response).map_err(|error| Status::internal(error.to_string()))?;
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
