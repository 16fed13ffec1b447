//! Verifies certificate chains outside handshakes.

use std::time::{Duration, SystemTime};

use rustls::{
    CertificateError, Error,
    pki_types::{CertificateDer, UnixTime},
};
use types::SpiffeId;

use crate::{CredentialsError, TrustBundle, anchor::ExtendedKeyUsage, peer};

impl TrustBundle {
    /// Verifies a certificate chain against these roots, as that of a peer. `chain`: the leaf first, then the
    /// intermediates. Returns its identity.
    ///
    /// # Errors
    /// [`CredentialsError`] says why a peer would not accept it at the time `now`.
    pub fn verify_chain(&self, chain: &[CertificateDer<'_>], now: SystemTime) -> Result<SpiffeId, CredentialsError> {
        let (leaf, others) = chain.split_first().ok_or(peer::PeerError::Missing)?;
        let id = peer::leaf_id(&peer::parse(leaf)?)?;
        if id.trust_domain() != self.trust_domain() {
            let found = id.trust_domain().clone();
            let expected = self.trust_domain().clone();
            return Err(CredentialsError::TrustDomain { found, expected });
        }
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        match self.verify(leaf, others, ExtendedKeyUsage::ClientAuth, UnixTime::since_unix_epoch(now)) {
            Ok(()) if peer::serial(chain).is_some_and(|serial| self.revocations.contains(&serial)) => {
                Err(CredentialsError::Untrusted("it was revoked".to_owned()))
            }
            Ok(()) => Ok(id),
            Err(Error::InvalidCertificate(error)) => Err(CredentialsError::Untrusted(reason(&error))),
            Err(error) => Err(CredentialsError::Untrusted(error.to_string())),
        }
    }
}

fn reason(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "none of the roots has signed it. Is its issuing certificate in the file too?".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => "it is not valid yet".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCa;

    #[test]
    fn a_certificate_is_valid_only_under_its_own_roots_and_within_its_validity() {
        let ours = TestCa::new("cluster.local");
        let others = TestCa::new("cluster.local");
        let (chain, _) = ours.issue("a", |_| ()).der();
        let now = SystemTime::now();
        assert!(ours.bundle().verify_chain(&chain, now).is_ok_and(|id| id.to_string().ends_with("/sa/a")));
        let error_of = |bundle: TrustBundle, at| bundle.verify_chain(&chain, at).unwrap_err().to_string();
        assert!(error_of(others.bundle(), now).contains("none of the roots has signed it"));
        assert!(error_of(TestCa::new("other").bundle(), now).contains("trust domain cluster.local"));
        assert!(error_of(ours.bundle(), SystemTime::UNIX_EPOCH).contains("not valid yet"));
    }
}
