//! The RPCs behind `meshstore identity`: listing the CA log, proofs, and certificates that an administrator requests.

use std::sync::Arc;

use proto::ca::{
    Attestation, DeleteJoinTokenRequest, DeleteJoinTokenResponse, IssueCertificateRequest, IssueCertificateResponse,
    IssuedCertificate, JoinTokenInfo, JwtAttestation, ListIssuedRequest, ListIssuedResponse, ListJoinTokensRequest,
    ListJoinTokensResponse, ProveRequest, ProveResponse, attestation::Kind,
};
use tonic::Status;
use types::{Namespace, ServiceAccount, SpiffeId};

use super::{invalid, requested_ttl, status};
use crate::{
    ca_log::{Caller, IssuedQuery, LeafIndex, ListedCertificate, Revocation, TokenId, UnusedToken, is_server},
    issuer::{IssueError, Issuer, Proof, Verifier},
    profile::decode_hex,
    time::Time,
};

/// Number of certificates listed by default, and at most.
const LIST_DEFAULT: usize = 100;
pub(super) const LIST_MAX: usize = 1000;

pub(super) async fn list_issued(
    issuer: &Arc<Issuer>,
    request: ListIssuedRequest,
) -> Result<ListIssuedResponse, Status> {
    let ListIssuedRequest { limit, page_token, namespace, service_account, serial } = request;
    let limit = match usize::try_from(limit) {
        Ok(0) => LIST_DEFAULT,
        Ok(requested) => requested.min(LIST_MAX),
        Err(_) => return Err(Status::invalid_argument("limit is negative")),
    };
    let serial = parse_serial(&serial)?;
    let before = (page_token > 0).then(|| LeafIndex::new(page_token));
    let query = IssuedQuery { limit, before, namespace, service_account };
    let (certificates, next) = issuer
        .read(move |ca_log| match serial {
            Some(serial) => ca_log.with_serial(&serial).map(|found| (found.into_iter().collect(), None)),
            None => ca_log.list_issued(&query).map(|page| (page.certificates, page.next)),
        })
        .await
        .map_err(status)?;
    Ok(ListIssuedResponse {
        certificates: certificates.iter().map(listed).collect(),
        next_page_token: next.map_or(0, LeafIndex::get),
    })
}

pub(super) fn listed(issued: &ListedCertificate) -> IssuedCertificate {
    let record = &issued.record;
    IssuedCertificate {
        serial: const_hex::encode(record.serial),
        spiffe_id: record.spiffe_id.to_string(),
        log_index: record.log_index,
        not_before: record.not_before.to_wire(),
        not_after: record.not_after.to_wire(),
        leaf_index: record.leaf_index.get(),
        attestation: issued
            .caller
            .as_ref()
            .map(|caller| Attestation { kind: Some(attestation(caller, &record.spiffe_id)) }),
        labels: record.labels.clone().into_iter().collect(),
        key_hash: const_hex::encode(record.spki_hash),
        authority_key_id: const_hex::encode(record.issuer_key_id),
        host: record.host().and_then(SpiffeId::host).unwrap_or_default().to_owned(),
        revoked: issued.revocation.as_ref().map_or_default(revocation_note),
    }
}

fn attestation(caller: &Caller, id: &SpiffeId) -> Kind {
    match caller {
        Caller::Token(hash) => Kind::JoinToken(TokenId::of(hash).to_string()),
        Caller::Svid(_) => Kind::Certificate(String::new()),
        Caller::Certificate(_, serial) => Kind::Certificate(const_hex::encode(serial)),
        Caller::Administrator(by) => Kind::Administrator(by.to_string()),
        Caller::AttestedWorkload(workload) => Kind::RegistrationEntry(workload.entry.clone()),
        Caller::Pod(pod) => Kind::Pod(pod.name.clone()),
        Caller::Jwt(jwt) => Kind::Jwt(JwtAttestation {
            registration_entry: jwt.entry.clone(),
            issuer: jwt.issuer.clone(),
            subject: jwt.subject.clone(),
        }),
        Caller::Login(_) => Kind::Login(true),
        Caller::Internal if is_server(id) => Kind::Server(true),
        Caller::Internal => Kind::Administrator(String::new()),
    }
}

pub(super) async fn list_join_tokens(
    issuer: &Arc<Issuer>,
    request: ListJoinTokensRequest,
) -> Result<ListJoinTokensResponse, Status> {
    let after = if request.page_token.is_empty() { None } else { Some(parse_token(&request.page_token)?) };
    let found = issuer.read(move |ca_log| ca_log.unused_tokens(after, Time::now())).await;
    let (tokens, next) = found.map_err(status)?;
    let listed = |UnusedToken { id, spiffe_id, labels, expires }: UnusedToken| JoinTokenInfo {
        id: id.to_string(),
        spiffe_id: spiffe_id.to_string(),
        labels: labels.into_iter().collect(),
        expires_at: expires.to_wire(),
    };
    let next_page_token = next.map_or_default(|next| next.to_string());
    Ok(ListJoinTokensResponse { tokens: tokens.into_iter().map(listed).collect(), next_page_token })
}

pub(super) async fn delete_join_token(
    issuer: &Arc<Issuer>,
    request: DeleteJoinTokenRequest,
) -> Result<DeleteJoinTokenResponse, Status> {
    let spiffe_id = issuer.delete_token(parse_token(&request.id)?).await.map_err(status)?;
    Ok(DeleteJoinTokenResponse { spiffe_id: spiffe_id.to_string() })
}

pub(super) async fn issue_certificate(
    issuer: &Arc<Issuer>,
    by: SpiffeId,
    request: IssueCertificateRequest,
) -> Result<IssueCertificateResponse, Status> {
    let IssueCertificateRequest { namespace, service_account, csr, ttl_seconds } = request;
    let namespace = Namespace::parse(&namespace).map_err(invalid)?;
    let service_account = ServiceAccount::parse(&service_account).map_err(invalid)?;
    let ttl = requested_ttl(ttl_seconds)?;
    let certificate = issuer.issue_for(by, namespace, service_account, csr, ttl).await.map_err(status)?;
    Ok(IssueCertificateResponse {
        cert_chain: certificate.chain_pem(),
        spiffe_id: certificate.record.spiffe_id.to_string(),
        expires_at: certificate.record.not_after.to_wire(),
    })
}

pub(super) async fn prove(
    issuer: &Arc<Issuer>,
    verifier: Verifier,
    request: ProveRequest,
) -> Result<ProveResponse, Status> {
    let serial = parse_serial(&request.serial)?;
    let Proof { tree_head, inclusion, consistency } =
        issuer.prove(verifier, serial, request.first_tree_size).await.map_err(status)?;
    let hashes = |path: Vec<[u8; 32]>| path.into_iter().map(|hash| hash.to_vec().into()).collect();
    let (leaf_index, leaf_input, audit_path) = match inclusion {
        Some(found) => (found.leaf_index.get(), found.entry, hashes(found.path)),
        None => Default::default(),
    };
    Ok(ProveResponse {
        tree_size: tree_head.head.size,
        timestamp: tree_head.timestamp,
        sha256_root_hash: tree_head.head.root.to_vec().into(),
        tree_head_signature: tree_head.signature,
        issuing_certificate: tree_head.issuing,
        leaf_input,
        leaf_index,
        audit_path,
        consistency: hashes(consistency),
    })
}

/// An empty string means no serial number.
fn parse_serial(text: &str) -> Result<Option<[u8; 16]>, Status> {
    let invalid = || IssueError::Invalid(format!("{text:?} is not a serial number: give 32 hexadecimal digits"));
    if text.is_empty() { Ok(None) } else { decode_hex(text).map(Some).ok_or_else(|| status(invalid())) }
}

pub(super) fn parse_token(text: &str) -> Result<TokenId, Status> {
    let invalid =
        || IssueError::Invalid(format!("{text:?} is not a join token ID: 'meshstore cluster token list' lists them"));
    TokenId::parse(text).ok_or_else(|| status(invalid()))
}

/// The administrator who revoked a certificate, and the reason.
fn revocation_note(revocation: &Revocation) -> String {
    let Revocation { administrator, reason, .. } = revocation;
    let id = SpiffeId::parse(administrator).ok();
    let service_account =
        id.as_ref().and_then(SpiffeId::service_account).map(|(_, service_account)| service_account.to_string());
    format!("by {}: {reason}", service_account.as_ref().unwrap_or(administrator))
}
