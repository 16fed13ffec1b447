//! Verifies a server's certificate against a CA bundle file.
//!
//! - A certificate is trusted if a CA in the file issued it.
//! - It is also trusted if it is in the file itself. `openssl req -x509` makes self-signed certificates that are marked
//!   as a CA's; webpki rejects those as end-entity certificates.

use std::sync::Arc;

use rustls::{
    CertificateError, Error,
    client::{
        WebPkiServerVerifier,
        danger::{ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Verifies servers against the CA bundle file.
#[derive(Debug)]
pub(super) struct CaFileVerifier {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// Verifies chains, with the certificates of the file as their CAs.
    pub(super) ca_verifier: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for CaFileVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.certificates.iter().any(|trusted| trusted == leaf) {
            check_validity(leaf, now)?;
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        self.ca_verifier.verify_server_cert(leaf, intermediates, name, ocsp, now)
    }

    crate::verify_handshake_signatures!();
}

/// Whether a certificate is valid at `now`.
pub(super) fn check_validity(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let not_before = parsed.validity.not_before.timestamp();
    let not_after = parsed.validity.not_after.timestamp();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < not_before {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > not_after { Err(CertificateError::Expired.into()) } else { Ok(()) }
}
