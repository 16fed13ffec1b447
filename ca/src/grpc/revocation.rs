//! Revocation, for administrators.

use proto::ca::{PlanRevocationResponse, RevokeRequest, RevokeResponse, revoke_request::Target};
use tonic::{Response, Status};
use types::{Namespace, ServiceAccount, SpiffeId};

use super::{
    identities::{LIST_MAX, listed},
    invalid, status,
};
use crate::{
    ca_log::RevocationTarget,
    issuer::{Issuer, RevocationCounts},
};

/// Revokes what `administrator` requests.
pub(super) async fn revoke(
    issuer: &Issuer,
    request: RevokeRequest,
    administrator: &SpiffeId,
) -> Result<Response<RevokeResponse>, Status> {
    let event = format!("revoked {}: {}", request.target.as_ref().map_or_default(describe), request.reason);
    let target = target(issuer, request.target)?;
    if request.reason.trim().is_empty() {
        return Err(Status::invalid_argument("a revocation needs a reason"));
    }
    let revoked = issuer.revoke(target, request.reason, administrator).await;
    let RevocationCounts { certificates, tokens } = revoked.map_err(status)?;
    Ok(proto::audited(RevokeResponse { certificates, tokens }, event))
}

/// The certificates that [`revoke`] would revoke.
pub(super) async fn plan(issuer: &Issuer, request: RevokeRequest) -> Result<PlanRevocationResponse, Status> {
    let target = target(issuer, request.target)?;
    let found = issuer.read(move |ca_log| ca_log.revocable(&target)).await.map_err(status)?;
    Ok(PlanRevocationResponse {
        certificates: found.iter().take(LIST_MAX).map(listed).collect(),
        total: u32::try_from(found.len()).unwrap_or(u32::MAX),
    })
}

fn describe(target: &Target) -> String {
    match target {
        Target::Identity(id) => format!("the certificates of {id}"),
        Target::Serial(serial) => format!("the certificate {}", const_hex::encode(serial)),
        Target::Key(hash) => format!("the key {}", const_hex::encode(hash)),
        Target::Token(id) => format!("the certificates of the join token {id}"),
    }
}

fn target(issuer: &Issuer, target: Option<Target>) -> Result<RevocationTarget, Status> {
    let invalid_argument = |text: &str| Status::invalid_argument(text.to_owned());
    Ok(match target.ok_or_else(|| invalid_argument("the request names nothing to revoke"))? {
        Target::Identity(text) => RevocationTarget::Identity(identity(issuer, &text)?),
        Target::Serial(bytes) => RevocationTarget::Serial(
            bytes[..].try_into().map_err(|_| invalid_argument("a serial number has 16 bytes"))?,
        ),
        Target::Key(bytes) => {
            RevocationTarget::Key(bytes[..].try_into().map_err(|_| invalid_argument("a SHA-256 hash has 32 bytes"))?)
        }
        Target::Token(id) => RevocationTarget::Token(super::identities::parse_token(&id)?),
    })
}

/// Parses a SPIFFE ID or `NAMESPACE/SERVICE_ACCOUNT`.
fn identity(issuer: &Issuer, text: &str) -> Result<SpiffeId, Status> {
    if text.starts_with("spiffe://") {
        let id = SpiffeId::parse(text).map_err(invalid)?;
        let is_ours = *id.trust_domain() == issuer.trust_domain().map_err(status)?;
        return if is_ours && id.service_account().is_some() {
            Ok(id)
        } else {
            Err(Status::invalid_argument(format!("{id} is not an identity that this mesh issues certificates for")))
        };
    }
    let (namespace, service_account) = text.split_once('/').ok_or_else(|| {
        Status::invalid_argument(format!("{text:?} is neither a SPIFFE ID nor NAMESPACE/SERVICE_ACCOUNT"))
    })?;
    let trust_domain = issuer.trust_domain().map_err(status)?;
    let namespace = Namespace::parse(namespace);
    let service_account = ServiceAccount::parse(service_account);
    Ok(SpiffeId::new(trust_domain, namespace.map_err(invalid)?, service_account.map_err(invalid)?))
}
