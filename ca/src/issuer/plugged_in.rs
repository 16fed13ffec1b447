//! Starts the rotation to a plugged-in CA. Its further steps are those of any rotation.

use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::{IssueError, Issuer};
use crate::{
    IssuedRecord, PrepareCa,
    ca_log::{CaLogCommand, Rejection},
    csr,
    signer::ExternalCa,
    time::Time,
};

impl Issuer {
    /// The CSR for a plugged-in CA's certificate, PEM. It stays the same until that certificate is plugged in.
    pub async fn ca_csr(&self) -> Result<String, IssueError> {
        let trust_domain = self.trust_domain()?;
        let ca = Arc::clone(&self.ca);
        let new = self.run_blocking(move || ca.generate_csr(&trust_domain, Time::now())).await??;
        self.log.propose(CaLogCommand::CreateCaCsr(new)).await??;
        let pending = self.ca_log.pending_csr()?.ok_or(Rejection::RotationInProgress)?;
        Ok(tls::certificate_request_pem(&pending.csr))
    }

    /// Validates a CA, and prepares it as the next one. `reason`: for the CA log.
    pub(crate) async fn plug_in(&self, external: ExternalCa, reason: String) -> Result<(), IssueError> {
        self.propose_ca(self.validate_ca(external, reason).await?).await
    }

    /// Prepares the CA that an automatic renewal has obtained. `reason`: for the CA log.
    ///
    /// # Errors
    /// The chain is unusable, or it would not outlast the active plugged-in CA.
    pub async fn plug_in_renewal(&self, external: ExternalCa, reason: String) -> Result<(), IssueError> {
        let new = self.validate_ca(external, reason).await?;
        let active = self.ca_log.active_ca()?.filter(|active| active.plugged_in.is_some());
        if active.is_some_and(|active| new.issuer_not_after <= active.issuer_not_after) {
            return Err(IssueError::Invalid(format!(
                "the new chain expires at {}, no later than the current one: request a longer lifetime, or renew the CA that signs it",
                new.issuer_not_after.rfc3339()
            )));
        }
        self.propose_ca(new).await
    }

    /// The certificate with this serial number, if it has expired together with its plugged-in CA, and its key has
    /// signed `csr`.
    ///
    /// The holder of such a certificate had no chance to renew it, and cannot present it in a handshake any more. A
    /// replay of the CSR is harmless, because it yields a certificate for the same key.
    pub(crate) async fn expired_with_ca(
        &self,
        serial: &[u8; 16],
        csr: String,
    ) -> Result<Option<IssuedRecord>, IssueError> {
        let trusted = self.ca_log.trusted_cas()?;
        let has_expired = |record: &IssuedRecord| trusted.iter().any(|ca| ca.has_expired_with(record, Time::now()));
        // Users cannot renew in this way: an old key of a user may be anywhere, and no traffic depends on it.
        let record = self.ca_log.record(serial)?.filter(|record| record.spiffe_id.user().is_none());
        let Some(record) = record.filter(has_expired) else { return Ok(None) };
        let _permit = self.acquire_permit()?;
        let spki = self.run_blocking(move || csr::public_key(&csr)).await??;
        Ok((Sha256::digest(spki)[..] == record.spki_hash).then_some(record))
    }

    async fn validate_ca(&self, external: ExternalCa, reason: String) -> Result<PrepareCa, IssueError> {
        // Another member may have created the CSR.
        self.log.read_barrier().await?;
        let active = self.ca_init()?;
        let ca = Arc::clone(&self.ca);
        Ok(self.run_blocking(move || ca.plugged_in_successor(&external, &active, Time::now(), reason)).await??)
    }
}
