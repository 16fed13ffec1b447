//! Web PKI TLS, for clients and servers outside the mesh: certificates for host names, from files.
//!
//! It serves etcd's client and peer ports, and a gateway's HTTPS.
//!
//! - A server reloads its files when they change, at the next handshake. It keeps the last good certificates while
//!   the files are unusable.
//! - A server may have several certificates; the client's SNI chooses one.
//! - Clients check host names. A server may require client certificates of a given CA; they carry no trusted SPIFFE ID.

mod certificates;
mod client;
mod self_signed;
mod server;
mod trusted;

use std::{path::Path, sync::Arc};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, ServerName},
    sign::CertifiedKey,
};
use x509_parser::time::ASN1Time;

pub use self::{
    certificates::CertificateFiles,
    client::{ServerVerification, client_config, client_config_for},
    self_signed::self_signed,
    server::{ServerFiles, server_config},
};
use crate::{CredentialsError, peer, pem, svid};

fn roots(path: &Path) -> Result<Arc<RootCertStore>, CredentialsError> {
    root_store(pem::certificates_in_file(path)?, &path.display().to_string()).map(Arc::new)
}

fn root_store(certificates: Vec<CertificateDer<'static>>, origin: &str) -> Result<RootCertStore, CredentialsError> {
    let mut roots = RootCertStore::empty();
    for root in certificates {
        roots.add(root).map_err(|error| CredentialsError::Root(format!("{origin}: {error}")))?;
    }
    Ok(roots)
}

fn server_names(names: &[String]) -> Result<Vec<ServerName<'static>>, CredentialsError> {
    let invalid = |name: &String| CredentialsError::Policy(format!("{name:?} is neither a host name nor an address"));
    names.iter().map(|name| ServerName::try_from(name.clone()).map_err(|_| invalid(name))).collect()
}

fn certified(cert: &Path, key: &Path) -> Result<Arc<CertifiedKey>, CredentialsError> {
    let certified = svid::certified_key(pem::certificates_in_file(cert)?, pem::private_key_file(key)?);
    certified.map_err(|error| match error {
        CredentialsError::Key(problem) => CredentialsError::Pem { origin: key.display().to_string(), problem },
        other => other,
    })
}

/// Checks that a server can present a certificate. `chain` and `key`: PEM.
///
/// # Errors
/// They cannot be parsed, do not belong together, or the certificate has expired.
pub fn check_certificate(chain: &[u8], key: &[u8]) -> Result<(), CredentialsError> {
    let chain = pem::certificates(chain, "the certificate")?;
    let not_after = peer::parse(&chain[0])?.validity.not_after;
    svid::certified_key(chain, pem::private_key(key, "the private key")?)?;
    if not_after < ASN1Time::now() { Err(CredentialsError::Expired(not_after.to_string())) } else { Ok(()) }
}

/// The certificates of CAs, from PEM.
///
/// # Errors
/// There is none, or one cannot be used.
pub fn ca_certificates(text: &[u8]) -> Result<RootCertStore, CredentialsError> {
    root_store(pem::certificates(text, "the CA certificates")?, "the CA certificates")
}

#[cfg(test)]
mod tests;
