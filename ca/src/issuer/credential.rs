//! Issued certificates, with or without their private keys.

use bytes::Bytes;
use tls::{CredentialsError, Svid, TrustBundle};
use zeroize::Zeroizing;

use crate::ca_log::IssuedRecord;

/// An issued certificate and its chain, DER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The CA log's record of the certificate.
    pub record: IssuedRecord,
    /// The certificate itself.
    pub leaf: Bytes,
    /// The issuing certificate, which signed it.
    pub issuing: Bytes,
    /// The certificates above that of a plugged-in CA, up to the external root.
    pub parents: Vec<Bytes>,
    /// The roots of the mesh. The first one verifies this certificate. There are several during a CA rotation.
    pub roots: Vec<Bytes>,
}

impl Certificate {
    /// Each certificate of the chain as one PEM string, and then one with all roots to trust.
    pub fn chain_pem(&self) -> Vec<String> {
        self.presented().chain([self.roots_pem()]).collect()
    }

    /// The chain as one PEM string, as a TLS server or client sends it.
    pub fn presented_chain_pem(&self) -> String {
        self.presented().collect()
    }

    fn presented(&self) -> impl Iterator<Item = String> {
        [&self.leaf, &self.issuing].into_iter().chain(&self.parents).map(|der| tls::certificate_pem(der))
    }

    /// The roots, PEM, for the trust bundles of peers.
    pub fn roots_pem(&self) -> String {
        self.roots.iter().map(|root| tls::certificate_pem(root)).collect()
    }
}

/// A certificate with its private key. The key is zeroed when this is dropped, and never printed.
#[derive(derive_more::Debug)]
#[debug("Credential {{ spiffe_id: {:?}, .. }}", certificate.record.spiffe_id)]
pub struct Credential {
    certificate: Certificate,
    pkcs8: Zeroizing<Vec<u8>>,
}

impl Credential {
    pub(super) fn new(certificate: Certificate, pkcs8: &[u8]) -> Self {
        Self { certificate, pkcs8: Zeroizing::new(pkcs8.to_vec()) }
    }

    /// The certificate.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// The private key, PKCS#8 PEM; zeroed when dropped.
    pub fn key_pem(&self) -> Zeroizing<String> {
        tls::private_key_pem(&self.pkcs8)
    }

    /// The roots to trust and the certificate to present, for TLS in this process.
    pub fn for_tls(&self) -> Result<(TrustBundle, Svid), CredentialsError> {
        let bundle = TrustBundle::from_pem(self.certificate.roots_pem().as_bytes())?;
        let svid = Svid::from_pem(self.certificate.presented_chain_pem().as_bytes(), self.key_pem().as_bytes())?;
        Ok((bundle, svid))
    }
}
