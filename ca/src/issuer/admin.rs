//! Administrative operations: certificates for workloads that have no proxy, and the deletion of join tokens.

use std::time::Duration;

use types::{Namespace, SYSTEM_NAMESPACE, ServiceAccount, SpiffeId};

use super::{Certificate, IssueError, IssueRequest, Issuer};
use crate::{
    ca_log::{CaLogCommand, Caller, DeleteToken, Rejection, TokenId},
    csr,
    time::Time,
};

impl Issuer {
    /// Issues a certificate to a workload at the request of the administrator `by`. `csr`: PEM; `ttl`: that of
    /// workloads if `None`, and at most that of administrators.
    ///
    /// # Errors
    /// See [`IssueError`]. The identities of servers and administrators are rejected.
    pub async fn issue_for(
        &self,
        by: SpiffeId,
        namespace: Namespace,
        service_account: ServiceAccount,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        let _permit = self.acquire_permit()?;
        let is_system = namespace.as_str() == SYSTEM_NAMESPACE;
        let id = SpiffeId::new(self.trust_domain()?, namespace, service_account);
        if is_system {
            return Err(Rejection::IdentityNotAllowed(id).into());
        }
        let shortest = self.limits.svid_ttl_min;
        let longest = self.limits.admin_ttl;
        let ttl = ttl.unwrap_or(self.limits.svid_ttl);
        if !(shortest..=longest).contains(&ttl) {
            let seconds = ttl.as_secs();
            return Err(IssueError::Invalid(format!(
                "a lifetime of {seconds}s is out of range: certificates are valid for {}s to {}s",
                shortest.as_secs(),
                longest.as_secs()
            )));
        }
        let spki = self.run_blocking(move || csr::public_key(&csr)).await??;
        let caller = Caller::Administrator(by);
        self.record_and_sign(IssueRequest { caller, spiffe_id: id, dns: Vec::new(), ips: Vec::new(), spki, ttl }).await
    }

    /// Deletes an unused join token. Returns the identity that it was for.
    ///
    /// # Errors
    /// See [`IssueError`].
    pub async fn delete_token(&self, id: TokenId) -> Result<SpiffeId, IssueError> {
        // The token may be so new that this member has not applied it yet.
        self.log.read_barrier().await?;
        let unknown = || IssueError::NotFound(format!("no unused join token has the ID {id}"));
        let (token_hash, spiffe_id) = self.ca_log.token_by_id(id)?.ok_or_else(unknown)?;
        match self.log.propose(CaLogCommand::DeleteToken(DeleteToken { time: Time::now(), token_hash })).await? {
            Err(Rejection::TokenUnknown) => Err(unknown()),
            Err(Rejection::TokenUsed) => {
                Err(IssueError::Invalid(format!("the join token {id} was already used; its certificate remains valid")))
            }
            outcome => Ok(outcome.map(|_| spiffe_id)?),
        }
    }
}
