//! A user's directory of credentials: its certificate, key and roots, and their renewal.
//!
//! - Any command with the administrator's certificate renews it after half of its lifetime. The key stays, so that a
//!   single file changes.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use client::{Client, Config};
use rcgen::{CertificateParams, KeyPair};
use tls::{Credentials, ExpectedPeer, Svid};
use types::SpiffeId;

use crate::failure::{Failure, unwritable};

/// The directory that 'meshstore cluster bootstrap' writes by default.
pub(crate) const CREDENTIALS: &str = "credentials";
/// From this long before the certificate expires, a failed renewal is reported.
const EXPIRY_WARNING: Duration = Duration::from_hours(30 * 24);

/// The user's directory for files that commands keep. Source: the XDG Base Directory Specification.
pub(crate) fn state_directory() -> Option<PathBuf> {
    let absolute = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?.join("meshstore"))
}

/// Reads a user's certificate, key and roots.
pub(crate) fn read_credentials(directory: &Path) -> Result<Credentials, Failure> {
    let file = |name| directory.join(name);
    let credentials = Credentials::from_files(&file("admin.crt"), &file("admin.key"), &file("ca.crt"));
    credentials.map_err(|error| Failure::bad_args(format!("--credentials: {error}")))
}

/// Writes a user's certificate, key and roots into a directory. Returns their paths.
pub(crate) fn write_credentials(directory: &Path, key: &KeyPair, chain: &[String]) -> Result<[PathBuf; 3], Failure> {
    let [certificate, key_file, roots] = ["admin.crt", "admin.key", "ca.crt"].map(|name| directory.join(name));
    let (chain_pem, root) = split(chain)?;
    let written = |path: &PathBuf, result: io::Result<()>| result.map_err(|error| unwritable(path, &error));
    written(&key_file, tls::write_private(&key_file, key.serialize_pem().as_bytes()))?;
    written(&certificate, tls::write_private(&certificate, chain_pem.as_bytes()))?;
    written(&roots, tls::write_public(&roots, root.as_bytes()))?;
    Ok([certificate, key_file, roots])
}

/// The configuration of a client that verifies the servers' SPIFFE ID, with the default endpoints.
pub(crate) fn control_plane_port_config(credentials: &Credentials) -> Config {
    let server = SpiffeId::server(credentials.trust_domain());
    Config {
        tls: Some(tls::client_config(credentials, ExpectedPeer::OneOf(vec![server]), tls::H2)),
        ..Config::default()
    }
}

/// Rejects an expired certificate, with which no server accepts a connection.
pub(crate) fn check_expiry(credentials: &Credentials, directory: &Path) -> Result<(), Failure> {
    let expires_at = credentials.svid().map(|svid| svid.validity().not_after);
    let Some(expires_at) = expires_at.filter(|expires_at| *expires_at <= SystemTime::now()) else { return Ok(()) };
    let file = directory.join("admin.crt");
    let expires_at = types::rfc3339(expires_at);
    if credentials.svid().is_some_and(|svid| svid.id().is_login()) {
        return Err(
            Failure::bad_args(format!("your login expired at {expires_at}")).hint("run 'meshstore login' again")
        );
    }
    let failure =
        Failure::bad_args(format!("the administrator's certificate in {} expired at {expires_at}", file.display()));
    Err(failure.hint(
        "create another on the host of a running member: meshstore cluster credential create NAME --data-dir DIR",
    ))
}

/// Renews the certificate in `directory` after half of its lifetime, and returns whether it did. A failure is reported
/// only if the certificate expires soon.
pub(crate) async fn renew_if_due(client: &Client, credentials: &Credentials, directory: &Path) -> bool {
    let Some(svid) = credentials.svid().filter(|svid| !svid.id().is_login()) else { return false };
    let now = SystemTime::now();
    let expires_at = svid.validity().not_after;
    if now < svid.validity().half_life() || now >= expires_at {
        return false;
    }
    match renew(client, directory).await {
        Ok(()) => true,
        Err(failure) => {
            if expires_at.duration_since(now).is_ok_and(|left| left < EXPIRY_WARNING) {
                let expires_at = types::rfc3339(expires_at);
                // An error is ignored, because standard error may be closed.
                drop(writeln!(
                    io::stderr(),
                    "The administrator's certificate expires at {expires_at}. Renewing it failed: {}",
                    failure.text
                ));
            }
            false
        }
    }
}

/// Rotates the certificate in `directory`, and the roots. The key is kept.
pub(crate) async fn renew(client: &Client, directory: &Path) -> Result<(), Failure> {
    let [certificate, key_file, roots_file] = ["admin.crt", "admin.key", "ca.crt"].map(|name| directory.join(name));
    let key = fs::read_to_string(&key_file)?;
    let pair = KeyPair::from_pem(&key).map_err(unusable_key)?;
    let chain = client.renew_credential(&csr(&pair)?).await?;
    let (chain_pem, roots) = split(&chain)?;
    Svid::from_pem(chain_pem.as_bytes(), key.as_bytes()).map_err(Failure::bad_args)?;
    // The roots are written before the certificate. They include the earlier roots, so the files are consistent after
    // an interruption.
    tls::write_public(&roots_file, roots.as_bytes()).map_err(|error| unwritable(&roots_file, &error))?;
    // In a server's pod, the server replaces these credentials too. Our certificate would not fit its new key.
    if fs::read_to_string(&key_file)? != key {
        return Ok(());
    }
    tls::write_private(&certificate, chain_pem.as_bytes()).map_err(|error| unwritable(&certificate, &error))
}

/// A CSR without SANs, PEM.
pub(crate) fn csr(key: &KeyPair) -> Result<String, Failure> {
    let request = CertificateParams::default().serialize_request(key).and_then(|request| request.pem());
    request.map_err(unusable_key)
}

/// Splits a chain into the PEM that is presented to peers, and the root.
pub(crate) fn split(chain: &[String]) -> Result<(String, &str), Failure> {
    match chain {
        [presented @ .., root] if !presented.is_empty() => Ok((presented.concat(), root)),
        _ => Err(Failure::error("the server sent no certificate")),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(crate) fn unusable_key(error: rcgen::Error) -> Failure {
    Failure::error(format!("cannot use the private key: {error}"))
}

/// Reads only the certificates of a PEM file, which may also hold a private key.
pub(crate) fn read_certificates(path: &Path) -> Result<String, Failure> {
    Ok(tls::certificates_in_file(path)
        .map_err(Failure::bad_args)?
        .iter()
        .map(|der| tls::certificate_pem(der))
        .collect())
}
