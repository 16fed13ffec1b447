//! TLS for a new member's first connection to its cluster, of which it knows only the hash of the CA's certificate.
//!
//! - The server's chain must contain the certificate with that hash, which must have issued the server's certificate.
//! - The server must have the expected service account.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use rustls::{
    CertificateError, ClientConfig, Error, OtherError, RootCertStore,
    client::{
        danger::{ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    version::TLS13,
};
use types::{Namespace, ServiceAccount};

use crate::{PeerError, config, peer, provider};

/// The SHA-256 hash of a CA's certificate in DER. Printed in lower-case hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display, derive_more::Debug)]
#[display("{}", const_hex::encode(_0))]
#[debug("{self}")]
pub struct CaCertHash([u8; 32]);

impl CaCertHash {
    /// The hash of a certificate, DER.
    pub fn of(certificate: &[u8]) -> Self {
        Self(digest(&SHA256, certificate).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Parses 64 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        const_hex::decode_to_array(text).ok().map(Self)
    }
}

/// For a client without a certificate. It accepts only servers with this service account, whose certificate the CA with
/// this hash has issued. The trust domain is not checked. `alpn`: as for [`crate::client_config`].
pub fn pinned_client_config(
    ca_cert_hash: CaCertHash,
    namespace: Namespace,
    service_account: ServiceAccount,
    alpn: &[&[u8]],
) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3 suites")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedCaVerifier { ca_cert_hash, namespace, service_account }));
    config::finish_client(builder.with_no_client_auth(), alpn)
}

#[derive(Debug)]
struct PinnedCaVerifier {
    ca_cert_hash: CaCertHash,
    namespace: Namespace,
    service_account: ServiceAccount,
}

impl PinnedCaVerifier {
    fn check_identity(&self, leaf: &CertificateDer<'_>) -> Result<(), PeerError> {
        let found = peer::leaf_id(&peer::parse(leaf)?)?;
        let is_expected = found.service_account() == Some((&self.namespace, &self.service_account));
        if is_expected { Ok(()) } else { Err(PeerError::Unexpected(found)) }
    }
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let pinned = intermediates.iter().find(|presented| CaCertHash::of(presented) == self.ca_cert_hash);
        let pinned = pinned.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let mut anchor = RootCertStore::empty();
        anchor.add(pinned.clone())?;
        let parsed = ParsedCertificate::try_from(leaf)?;
        let algorithms = provider();
        let algorithms = algorithms.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &anchor, &[], now, algorithms)?;
        let rejected = |error| Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))));
        self.check_identity(leaf).map_err(rejected)?;
        Ok(ServerCertVerified::assertion())
    }

    crate::verify_handshake_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ClientAuth, Credentials, ExpectedPeer, H2, Svid, server_config,
        testing::{TestCa, handshake, send_hello},
    };

    /// A server that presents its CA's certificate too, and that certificate's hash.
    fn server(test_ca: &TestCa, service_account: &str) -> (Credentials, CaCertHash) {
        let issued = test_ca.issue(service_account, |_| ());
        let svid = Svid::from_pem((issued.chain + &test_ca.pem()).as_bytes(), issued.key.as_bytes()).unwrap();
        let hash = CaCertHash::of(svid.chain().last().unwrap());
        (Credentials::new(test_ca.bundle(), Some(svid)).unwrap(), hash)
    }

    fn client(ca_cert_hash: CaCertHash, service_account: &str) -> Arc<ClientConfig> {
        let namespace = Namespace::parse("default").unwrap();
        pinned_client_config(ca_cert_hash, namespace, ServiceAccount::parse(service_account).unwrap(), H2)
    }

    #[test]
    fn only_the_expected_service_account_of_the_pinned_ca_is_accepted() {
        let ours = TestCa::new("cluster.local");
        let theirs = TestCa::new("cluster.local");
        let (credentials, hash) = server(&ours, "server");
        let (_, other) = server(&theirs, "server");
        let (workload, _) = server(&ours, "reviews");
        let config = |credentials| server_config(credentials, ClientAuth::Optional, ExpectedPeer::OwnTrustDomain, H2);
        let (mut one, mut two) = handshake(config(&credentials), client(hash, "server")).unwrap();
        send_hello(&mut one, &mut two);
        assert!(handshake(config(&credentials), client(other, "server")).is_err(), "another CA");
        assert!(handshake(config(&workload), client(hash, "server")).is_err(), "a workload");
        assert!(
            handshake(config(&ours.credentials("server")), client(hash, "server")).is_err(),
            "the CA is not presented"
        );
    }

    #[test]
    fn a_hash_round_trips() {
        let hash = CaCertHash::of(b"certificate");
        assert_eq!(CaCertHash::parse(&hash.to_string()), Some(hash));
        let text = hash.to_string();
        for wrong in ["", "00", &text[1..], &format!("{text}0"), &text.replace(&text[..1], "g"), &"é".repeat(32)] {
            assert_eq!(CaCertHash::parse(wrong), None, "{wrong}");
        }
    }
}
