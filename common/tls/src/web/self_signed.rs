//! Self-signed certificates, for servers that shall speak TLS without a CA.
//!
//! - Clients must trust the certificate's file, or skip verification.
//! - The certificate is kept, so that clients can continue trusting its file. It is rotated in its last month, or when
//!   the server has a host name that it does not cover.
//! - The key is written before the certificate: a certificate without its key is regenerated.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
    time::{Duration, SystemTime},
};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};
use rustls::{
    client::verify_server_name,
    pki_types::{ServerName, UnixTime},
    server::ParsedCertificate,
};
use tracing::info;
use zeroize::Zeroizing;

use super::{CertificateFiles, ServerFiles, certified, trusted::check_validity};
use crate::{CredentialsError, pem};

/// The certificate is rotated this long before it expires.
const RENEWED_BEFORE: Duration = Duration::from_hours(30 * 24);

/// The files of a self-signed certificate, `cert.pem` and `key.pem` in `directory`. Generates them if they are missing
/// or no longer usable.
///
/// `hosts`: names and addresses at which the server is reached. `validity`: how long a new certificate is valid.
///
/// # Errors
/// If a host is neither a name nor an address, or the files cannot be written.
pub fn self_signed(directory: &Path, hosts: &[String], validity: Duration) -> Result<ServerFiles, CredentialsError> {
    let files = CertificateFiles { cert: directory.join("cert.pem"), key: directory.join("key.pem") };
    if is_usable(&files, hosts).unwrap_or(false) {
        return Ok(ServerFiles::new(files.cert, files.key));
    }
    let failed = |error: rcgen::Error| CredentialsError::SelfSigned(error.to_string());
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name.push(DnType::OrganizationName, "meshstore");
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    let now = SystemTime::now();
    (params.not_before, params.not_after) = (now.into(), (now + validity).into());
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let certificate = params.self_signed(&key).map_err(failed)?;

    let written = write(directory, &files, &certificate.pem(), &Zeroizing::new(key.serialize_pem()));
    written.map_err(|source| CredentialsError::Write { path: directory.to_owned(), source })?;
    info!(cert = %files.cert.display(), ?hosts, "generated a self-signed TLS certificate");
    Ok(ServerFiles::new(files.cert, files.key))
}

fn is_usable(files: &CertificateFiles, hosts: &[String]) -> Result<bool, CredentialsError> {
    certified(&files.cert, &files.key)?;
    let chain = pem::certificates_in_file(&files.cert)?;
    let Some(certificate) = chain.first() else { return Ok(false) };
    let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return Ok(false) };
    let covers = |host: &String| {
        ServerName::try_from(host.as_str()).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
    };
    let then = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + RENEWED_BEFORE);
    Ok(hosts.iter().all(covers) && check_validity(certificate, then).is_ok())
}

fn write(directory: &Path, files: &CertificateFiles, certificate: &str, key: &str) -> io::Result<()> {
    durable::create_dir(directory, durable::PRIVATE_DIR)?;
    match fs::remove_file(&files.cert) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    pem::write_private(&files.key, key.as_bytes())?;
    pem::write_private(&files.cert, certificate.as_bytes())?;
    // The certificate is world-readable, because clients may need it to verify the server.
    fs::set_permissions(&files.cert, Permissions::from_mode(0o644))
}
