//! The trust bundle and the certificate revocation lists (CRLs) that every proxy and server verifies peers with.

use tracing::warn;

use super::{IssueError, Issuer};
use crate::{ca_log::CaPhase, signer::SignError, time::Time};

/// The roots and the revocation lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustBundleSnapshot {
    /// The number of CA log entries that this state contains at least. It increases monotonically.
    pub version: u64,
    /// The roots, PEM. The first one is that of the active CA.
    pub roots: String,
    /// The revocation lists of the issuing keys, PEM. Empty if nothing is revoked.
    pub crls: String,
}

impl TrustBundleSnapshot {
    /// Whether both have the same content, ignoring their versions.
    pub fn has_same_content(&self, other: &Self) -> bool {
        (&self.roots, &self.crls) == (&other.roots, &other.crls)
    }
}

impl Issuer {
    /// When the certificate with this serial number expires. `None` if the CA log has no record of it. Blocks: do not
    /// call it on an async worker.
    pub fn expiry_of(&self, serial: &[u8; 16]) -> Result<Option<Time>, IssueError> {
        Ok(self.ca_log.with_serial(serial)?.map(|issued| issued.record.not_after))
    }

    /// The current roots and revocation lists. Blocks: do not call it on an async worker.
    pub fn trust_bundle(&self) -> Result<TrustBundleSnapshot, IssueError> {
        // The version is read first, so that the roots and revocations are at least as new as it says.
        let version = self.ca_log.tree_head()?.size;
        let mut trusted_cas = self.ca_log.trusted_cas()?;
        // The first root is that of the active CA, so that workloads renew the certificates of other CAs.
        trusted_cas.sort_by_key(|one| one.phase != CaPhase::Active);
        let roots = trusted_cas.iter().map(|one| tls::certificate_pem(&one.root)).collect();
        let mut revoked = self.ca_log.revoked()?;
        // The revocations of a removed CA's certificates move to the active CA's CRL. After a restore, such an entry
        // may cover a renewal by a later CA.
        if let Some(active) = trusted_cas.first() {
            for entry in &mut revoked {
                if trusted_cas.iter().all(|ca| ca.issuer_key_id != entry.issuer_key_id) {
                    entry.issuer_key_id = active.issuer_key_id;
                }
            }
        }
        let mut crls = String::new();
        // Once it has any CRL, Envoy rejects the certificates of a CA without one. So either every CA has a CRL, or
        // none.
        for ca in trusted_cas.iter().filter(|_| !revoked.is_empty()) {
            match self.ca.revocation_list(ca, version, &revoked) {
                Ok(list) => crls += &list,
                Err(SignError::NotOurKey) => warn!(
                    key = const_hex::encode(ca.issuer_key_id),
                    "cannot sign the CRL of a CA whose key is lost: Envoy will reject its certificates"
                ),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(TrustBundleSnapshot { version, roots, crls })
    }
}
