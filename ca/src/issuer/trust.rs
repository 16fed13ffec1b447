//! What everybody in the mesh needs to check certificates: the roots, and the revocation lists.

use tracing::warn;

use super::{IssueError, Issuer};
use crate::{authority::SignError, ledger::AuthorityPhase};

/// The roots and the revocation lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trust {
    /// The number of ledger entries that this state contains at least. Greater for later states.
    pub version: u64,
    /// The roots, PEM. The first one is that of the authority that issues.
    pub roots: String,
    /// The revocation lists of the issuing keys, PEM. Empty if nothing is revoked.
    pub revocations: String,
}

impl Trust {
    /// Whether both hold the same, whatever their versions.
    pub fn has_same_content(&self, other: &Self) -> bool {
        (&self.roots, &self.revocations) == (&other.roots, &other.revocations)
    }
}

impl Issuer {
    /// The present roots and revocation lists. Blocks: do not call it on an async worker.
    pub fn trust(&self) -> Result<Trust, IssueError> {
        // Read first, so that the rest is at least as new.
        let version = self.ledger.tree_head()?.size;
        let mut authorities = self.ledger.authorities()?;
        // The first root tells workloads which authority issues, so that they replace the certificates of others.
        authorities.sort_by_key(|one| one.phase != AuthorityPhase::Active);
        let roots = authorities.iter().map(|one| tls::certificate_pem(&one.root)).collect();
        let revoked = self.ledger.revoked()?;
        let mut revocations = String::new();
        // Envoy accepts no certificate of an authority without a list. So each has one, or none.
        for authority in authorities.iter().filter(|_| !revoked.is_empty()) {
            match self.authority.revocation_list(authority, version, &revoked) {
                Ok(list) => revocations += &list,
                Err(SignError::NotOurKey) => warn!(
                    key = const_hex::encode(authority.issuer_key),
                    "cannot sign the CRL of a CA whose key is lost: Envoy will reject its certificates"
                ),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Trust { version, roots, revocations })
    }
}
