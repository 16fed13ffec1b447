//! Starts the rotation to a plugged-in CA. Its further steps are those of any rotation.

use std::sync::Arc;

use super::{IssueError, Issuer};
use crate::{
    ca_log::{CaLogCommand, Rejection},
    signer::ExternalCa,
    time::Time,
};

impl Issuer {
    /// The CSR for a plugged-in CA's certificate, PEM. It stays the same until that certificate is plugged in.
    pub(crate) async fn ca_csr(&self) -> Result<String, IssueError> {
        let trust_domain = self.trust_domain()?;
        let ca = Arc::clone(&self.ca);
        let new = self.run_blocking(move || ca.generate_csr(&trust_domain, Time::now())).await??;
        self.log.propose(CaLogCommand::CreateCaCsr(new)).await??;
        let pending = self.ca_log.pending_csr()?.ok_or(Rejection::RotationInProgress)?;
        Ok(tls::certificate_request_pem(&pending.csr))
    }

    /// Validates a CA, and prepares it as the next one. `reason`: for the CA log.
    pub(crate) async fn plug_in(&self, external: ExternalCa, reason: String) -> Result<(), IssueError> {
        // Another member may have created the CSR.
        self.log.read_barrier().await?;
        let active = self.ca_init()?;
        let ca = Arc::clone(&self.ca);
        let new = self.run_blocking(move || ca.plugged_in_successor(&external, &active, Time::now(), reason)).await??;
        self.propose_ca(new).await
    }
}
