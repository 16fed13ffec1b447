//! The CA log, as the control plane uses it.

use std::sync::Arc;

use ca::{IssueError, IssuedRecord, Issuer, Rejection, RevocationTarget};
use control::{CertificateLog, IssuedCertificate, Login, RevokeTarget, SharedCertificateLog};
use tonic::Status;
use types::{AttestedJwt, SpiffeId};

/// The CA log of `issuer`.
pub(super) fn of(issuer: Arc<Issuer>) -> SharedCertificateLog {
    Arc::new(IssuerCertificateLog(issuer))
}

#[derive(Debug)]
struct IssuerCertificateLog(Arc<Issuer>);

#[tonic::async_trait]
impl CertificateLog for IssuerCertificateLog {
    fn host_of(&self, serial: &[u8; 16]) -> Option<SpiffeId> {
        self.0.ca_log().record(serial).ok()??.host().cloned()
    }

    fn is_revoked(&self, serial: &[u8; 16]) -> bool {
        // A read error can count as not revoked, because a member whose CA log cannot be read stops.
        self.0.ca_log().revocation(serial).is_ok_and(|revocation| revocation.is_some())
    }

    fn is_ca_removed(&self, serial: &[u8; 16]) -> bool {
        let ca_log = self.0.ca_log();
        let Ok(Some(record)) = ca_log.record(serial) else { return false };
        ca_log.trusted_cas().is_ok_and(|trusted| trusted.iter().all(|ca| ca.issuer_key_id != record.issuer_key_id))
    }

    fn is_lost_by_restore(&self, serial: &[u8; 16]) -> bool {
        self.0.ca_log().is_lost_by_restore(serial).unwrap_or(true)
    }

    fn login(&self, serial: &[u8; 16]) -> Option<Login> {
        login(&self.0.ca_log().record(serial).ok()??)
    }

    async fn issue(&self, login: &Login, csr: String) -> Result<Vec<String>, Status> {
        let issued = self.0.issue_to_login(login.role(), &login.name, serde_json::json!(login).to_string(), csr).await;
        Ok(issued.map_err(|error| status(&error))?.chain_pem())
    }

    fn active_chain(&self) -> Option<Vec<Vec<u8>>> {
        let active = self.0.ca_log().active_ca().ok()??;
        Some([&active.issuing, &active.root].into_iter().chain(active.parents()).map(|der| der.to_vec()).collect())
    }

    async fn certificate(&self, serial: &[u8; 16]) -> Result<Option<IssuedCertificate>, Status> {
        let Some(record) = self.0.record(serial).await.map_err(|error| status(&error))? else { return Ok(None) };
        let jwt = self.0.ca_log().attested_jwt(&record).map_err(|error| status(&error.into()))?;
        Ok(Some(certificate(record, jwt)))
    }

    async fn of_hosts(&self) -> Result<Vec<IssuedCertificate>, Status> {
        let records = self.0.certificates_of_hosts().await.map_err(|error| status(&error))?;
        Ok(records.into_iter().map(|record| certificate(record, None)).collect())
    }

    async fn of_jwts(&self) -> Result<Vec<IssuedCertificate>, Status> {
        let records = self.0.certificates_of_jwts().await.map_err(|error| status(&error))?;
        Ok(records.into_iter().map(|(record, jwt)| certificate(record, Some(jwt))).collect())
    }

    async fn revoke(&self, target: RevokeTarget, reason: String, by: &SpiffeId) -> Result<Option<u32>, Status> {
        let target = match target {
            RevokeTarget::Identity(id) => RevocationTarget::Identity(id),
            RevokeTarget::Serial(serial) => RevocationTarget::Serial(serial),
            RevokeTarget::Serials(serials) => RevocationTarget::Serials(serials),
        };
        match self.0.revoke(target, reason, by).await {
            Ok(revoked) => Ok(Some(revoked.certificates)),
            Err(IssueError::Rejected(Rejection::NothingToRevoke)) => Ok(None),
            Err(error) => Err(status(&error)),
        }
    }
}

/// The login that a certificate was issued for.
pub(super) fn login(record: &IssuedRecord) -> Option<Login> {
    serde_json::from_str(record.login()?).ok()
}

fn certificate(record: IssuedRecord, jwt: Option<AttestedJwt>) -> IssuedCertificate {
    IssuedCertificate {
        host: record.host().cloned(),
        is_granted: record.granted_to().is_some(),
        jwt,
        is_recorded: true,
        expires_at: record.not_after.to_wire(),
        serial: record.serial,
        spiffe_id: record.spiffe_id,
        labels: record.labels,
    }
}

fn status(error: &IssueError) -> Status {
    match error {
        IssueError::Rejected(Rejection::Malformed(_)) => Status::invalid_argument(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    }
}
