//! TLS clients of servers outside the mesh.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rustls::{
    CertificateError::{NotValidForName, NotValidForNameContext},
    ClientConfig, Error, RootCertStore,
    client::{
        WebPkiServerVerifier,
        danger::{ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime, pem::PemObject},
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};

use super::{certified, root_store, server_names, trusted::CaFileVerifier};
use crate::{CredentialsError, config, pem, provider};

/// How a client outside the mesh verifies a server's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ServerVerification {
    /// By this PEM file: the certificate is in it, or was issued by a CA in it. The host name must match.
    File(PathBuf),
    /// As [`Self::File`], by PEM text.
    Pem {
        /// The trusted certificates.
        ca_certificates: Vec<u8>,
        /// Revocation lists. If there are any, one must be of the issuer of the server's certificate.
        crls: Vec<u8>,
    },
    /// By the system trust store. The host name must match.
    System,
    /// Not at all. A man in the middle can read and change the traffic.
    Insecure,
}

/// For clients of servers outside the mesh. `identity`: PEM files of our chain and key, presented if the server
/// requests a certificate. The files are read once.
pub fn client_config(
    verification: &ServerVerification,
    identity: Option<(&Path, &Path)>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, CredentialsError> {
    client_config_for(&[], verification, identity, alpn)
}

/// As [`client_config`]. The server's certificate must have one of `names` as a SAN, if there are any, instead of the
/// name that the client requests. A name is a host name, an address or a URI.
pub fn client_config_for(
    names: &[String],
    verification: &ServerVerification,
    identity: Option<(&Path, &Path)>,
    alpn: &[&[u8]],
) -> Result<Arc<ClientConfig>, CredentialsError> {
    let (uris, hosts): (Vec<_>, Vec<_>) = names.iter().cloned().partition(|name| name.contains("://"));
    let hosts = server_names(&hosts)?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13, &TLS12])
        .expect("the provider has suites of both");
    let verifier: Arc<dyn ServerCertVerifier> = match verification {
        ServerVerification::File(ca) => {
            Arc::new(trusted(pem::certificates_in_file(ca)?, &[], &ca.display().to_string())?)
        }
        ServerVerification::Pem { ca_certificates, crls } => {
            let origin = "the CA certificates";
            Arc::new(trusted(pem::certificates(ca_certificates, origin)?, crls, origin)?)
        }
        ServerVerification::System => system()?,
        ServerVerification::Insecure => Arc::new(NoVerifier),
    };
    let verifier = if names.is_empty() { verifier } else { Arc::new(SanVerifier { hosts, uris, verifier }) };
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let config = match identity {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified(cert, key)?))),
    };
    Ok(config::finish_client(config, alpn))
}

fn trusted(
    certificates: Vec<CertificateDer<'static>>,
    crls: &[u8],
    origin: &str,
) -> Result<CaFileVerifier, CredentialsError> {
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(crls).collect();
    let lists = lists.ok().filter(|lists| lists.is_empty() == crls.is_empty());
    let lists = lists.ok_or_else(|| CredentialsError::Root(format!("{origin}: the revocation lists are not PEM")))?;
    let roots = Arc::new(root_store(certificates.clone(), origin)?);
    let builder = WebPkiServerVerifier::builder_with_provider(roots, provider());
    let ca_verifier = builder.with_crls(lists).only_check_end_entity_revocation().build();
    let ca_verifier = ca_verifier.map_err(|error| CredentialsError::Root(format!("{origin}: {error}")))?;
    Ok(CaFileVerifier { certificates, ca_verifier })
}

/// Verifies against the system trust store. Unparsable certificates are skipped, unless all are.
///
/// All callers share one verifier while the store stays the same. A tenant chooses how many clusters of a proxy need
/// it, and each copy would take about 100 KiB.
fn system() -> Result<Arc<WebPkiServerVerifier>, CredentialsError> {
    static LAST: Mutex<Option<(Vec<CertificateDer<'static>>, Arc<WebPkiServerVerifier>)>> = Mutex::new(None);
    let found = rustls_native_certs::load_native_certs();
    let mut last = LAST.lock();
    if let Some((_, verifier)) = last.as_ref().filter(|(certificates, _)| *certificates == found.certs) {
        return Ok(verifier.clone());
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs.clone());
    if roots.is_empty() {
        let why = found.errors.first().map_or_else(|| "none is installed".to_owned(), ToString::to_string);
        return Err(CredentialsError::Root(format!("this machine has no usable CA certificates: {why}")));
    }
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    let verifier = verifier.map_err(|error| CredentialsError::Root(error.to_string()))?;
    Ok(last.insert((found.certs, verifier)).1.clone())
}

/// Checks that a certificate has one of the expected SANs.
#[derive(Debug)]
struct SanVerifier {
    hosts: Vec<ServerName<'static>>,
    uris: Vec<String>,
    verifier: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for SanVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        requested: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let check = |name: &ServerName<'_>| self.verifier.verify_server_cert(leaf, intermediates, name, ocsp, now);
        if self.uris.iter().any(|uri| crate::peer::has_uri_san(leaf, uri)) {
            // Verifiers do not match URI SANs. They check the host name last, so with this error everything else is
            // valid.
            return match check(requested) {
                Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                    Ok(ServerCertVerified::assertion())
                }
                other => other,
            };
        }
        let valid = self.hosts.iter().find_map(|name| check(name).ok());
        // If the certificate is valid for none of the names, the error for the first name says why.
        valid.map_or_else(|| self.hosts.first().map_or(Err(NotValidForName.into()), check), Ok)
    }

    crate::verify_handshake_signatures!();
}

/// Accepts every certificate; only that the server holds its key is checked.
#[derive(Debug)]
struct NoVerifier;

impl ServerCertVerifier for NoVerifier {
    fn verify_server_cert(
        &self,
        _leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    crate::verify_handshake_signatures!();
}
