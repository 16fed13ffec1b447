//! One trust anchor of a bundle.
//!
//! - A chain is verified only by the anchor that its [`RootId`] names. So a peer cannot name another CA than its own,
//!   to keep its connections when that one is removed.

use std::sync::Arc;

use rustls::{
    Error, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, UnixTime},
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
};

use crate::{CredentialsError, RootId, peer, provider};

/// The extended key usage that a peer's certificate needs.
#[derive(Clone, Copy)]
pub(crate) enum ExtendedKeyUsage {
    ClientAuth,
    ServerAuth,
}

pub(crate) struct Anchor {
    pub(crate) id: RootId,
    /// The start of the CA's validity, in seconds of Unix time.
    pub(crate) not_before: i64,
    /// webpki ignores the path length constraint of an anchor.
    issues_only_leaves: bool,
    store: Arc<RootCertStore>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

impl Anchor {
    /// A root of a mesh's trust bundle.
    pub(crate) fn root(der: &CertificateDer<'static>) -> Result<Self, CredentialsError> {
        let certificate = peer::parse(der).map_err(unusable)?;
        let mut store = RootCertStore::empty();
        store.add(der.clone()).map_err(unusable)?;
        let store = Arc::new(store);
        let client_verifier = WebPkiClientVerifier::builder_with_provider(store.clone(), provider()).build();
        Ok(Self {
            id: RootId::of_root(der).ok_or_else(no_key_identifier)?,
            not_before: certificate.validity().not_before.timestamp(),
            issues_only_leaves: peer::issues_only_leaves(&certificate),
            store,
            client_verifier: client_verifier.map_err(unusable)?,
        })
    }

    /// A CA that is trusted for the leaves that it signs itself, and not for other CAs.
    pub(crate) fn issuer(der: &CertificateDer<'static>) -> Result<Self, CredentialsError> {
        let certificate = peer::parse(der).map_err(unusable)?;
        if !certificate.is_ca() {
            return Err(unusable("it is not a CA certificate"));
        }
        let id = RootId::of_issuer(&certificate).ok_or_else(no_key_identifier)?;
        Ok(Self { id, issues_only_leaves: true, ..Self::root(der)? })
    }

    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: ExtendedKeyUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let intermediates = if self.issues_only_leaves { &[] } else { intermediates };
        match usage {
            ExtendedKeyUsage::ClientAuth => self.client_verifier.verify_client_cert(leaf, intermediates, now).map(drop),
            ExtendedKeyUsage::ServerAuth => {
                let leaf = ParsedCertificate::try_from(leaf)?;
                let algorithms = provider().signature_verification_algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&leaf, &self.store, intermediates, now, algorithms)
            }
        }
    }
}

fn unusable(problem: impl std::fmt::Display) -> CredentialsError {
    CredentialsError::Root(format!("{problem}"))
}

fn no_key_identifier() -> CredentialsError {
    unusable("it has no subject key identifier")
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose};

    use crate::{
        ClientAuth, Credentials, ExpectedPeer, H2, Svid, TrustBundle, client_config, server_config,
        testing::{TestCa, handshake, uri},
    };

    type Ca = CertifiedIssuer<'static, KeyPair>;
    const WORKLOAD: &str = "spiffe://east/ns/default/sa/a";

    /// The parameters of a test CA. All such CAs have the same subject.
    fn params(key_identifier: u8, constraints: BasicConstraints) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(constraints);
        params.key_identifier_method = KeyIdMethod::PreSpecified(vec![key_identifier]);
        params.subject_alt_names = vec![uri("spiffe://east")];
        params
    }

    fn issue(ca: &Ca, id: &str) -> Svid {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![uri(id)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().unwrap();
        let chain = params.signed_by(&key, ca).unwrap().pem() + &ca.pem();
        Svid::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes()).unwrap()
    }

    #[test]
    fn a_ca_cannot_impersonate_another_with_the_same_subject() {
        let anchor =
            |identifier, key| Ca::self_signed(params(identifier, BasicConstraints::Constrained(0)), key).unwrap();
        let [old, new] = [1, 2].map(|identifier| anchor(identifier, KeyPair::generate().unwrap()));
        let forged = anchor(2, KeyPair::from_pem(&old.key().serialize_pem()).unwrap());
        let bundle = TrustBundle::from_pem((new.pem() + &old.pem()).as_bytes()).unwrap();
        let is_valid = |ca| bundle.verify_chain(issue(ca, WORKLOAD).chain(), std::time::SystemTime::now()).is_ok();
        assert_eq!([&old, &new, &forged].map(is_valid), [true, true, false]);
    }

    #[test]
    fn an_external_ca_authenticates_only_its_own_workloads_where_they_are_expected() {
        let unconstrained = || params(1, BasicConstraints::Unconstrained);
        let external = Ca::self_signed(unconstrained(), KeyPair::generate().unwrap()).unwrap();
        let subordinate = Ca::signed_by(unconstrained(), KeyPair::generate().unwrap(), &external).unwrap();
        let ours = TestCa::new("east").credentials("client");
        ours.replace_external(&[TrustBundle::external(ours.trust_domain(), external.pem().as_bytes()).unwrap()]);
        let accepts = |expected: &ExpectedPeer, svid: Svid| {
            let theirs = Credentials::new(TestCa::new(svid.id().trust_domain().as_str()).bundle(), Some(svid)).unwrap();
            let server = server_config(&theirs, ClientAuth::None, ExpectedPeer::OwnTrustDomain, H2);
            handshake(server, client_config(&ours, expected.clone(), H2)).is_ok()
        };
        let expected = ExpectedPeer::OrExternal(ExpectedPeer::OwnTrustDomain.into());
        assert!(accepts(&expected, issue(&external, WORKLOAD)));
        assert!(!accepts(&ExpectedPeer::AnyTrustDomain, issue(&external, WORKLOAD)));
        assert!(!accepts(&expected, issue(&subordinate, WORKLOAD)));
        assert!(!accepts(&expected, issue(&external, "spiffe://west/ns/default/sa/a")));
        assert!(!accepts(&expected, issue(&external, &types::SpiffeId::server(ours.trust_domain()).to_string())));

        let open = ours.watch_revocation(issue(&external, WORKLOAD).chain()).unwrap();
        assert!(!open.is_revoked());
        ours.replace_external(&[]);
        assert!(open.is_revoked());
    }
}
