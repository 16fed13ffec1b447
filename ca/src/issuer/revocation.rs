//! Revokes certificates for administrators.

use tracing::info;
use types::SpiffeId;

use super::{IssueError, Issuer};
use crate::{
    ca_log::{CaLogCommand, CaLogResponse, RevocationTarget, Revoke},
    time::Time,
};

/// What a revocation has invalidated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevocationCounts {
    /// The number of revoked certificates that were still valid.
    pub certificates: u32,
    /// The number of revoked join tokens that were not used yet.
    pub tokens: u32,
}

impl Issuer {
    /// Revokes what `target` names. `administrator`: the requester.
    ///
    /// # Errors
    /// [`crate::Rejection::NothingToRevoke`] if it names no valid certificate and no unused token.
    pub async fn revoke(
        &self,
        target: RevocationTarget,
        reason: String,
        administrator: &SpiffeId,
    ) -> Result<RevocationCounts, IssueError> {
        let wanted = target.clone();
        let (found, searched) = self.read(move |ca_log| ca_log.find(&wanted)).await?;
        let revoke = Revoke {
            time: Time::now(),
            target,
            reason: reason.clone(),
            administrator: administrator.to_string(),
            found,
            searched,
        };
        match self.log.propose(CaLogCommand::Revoke(revoke)).await?? {
            CaLogResponse::Revoked { certificates, tokens } => {
                info!(%administrator, reason, certificates, tokens, "certificates revoked");
                Ok(RevocationCounts { certificates, tokens })
            }
            _ => Err(IssueError::Interrupted),
        }
    }
}
