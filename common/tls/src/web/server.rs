//! TLS servers outside the mesh.
//!
//! Owns: what the certificate files held when they were last read, and when that was.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::{
    CertificateError, DistinguishedName, Error, ServerConfig,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use tracing::{info, warn};

use super::{
    certificates::{CertificateFiles, Certificates},
    roots, server_names,
};
use crate::{CredentialsError, Policy, config, peer, pem, provider};

/// How often, at most, the files are checked for changes.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The PEM files of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerFiles {
    /// The server's certificates, at least one. The first that is valid for the client's SNI is
    /// presented, else the first of all.
    pub certificates: Vec<CertificateFiles>,
    /// The CAs of clients. If given, a client must present a certificate that one of them issued.
    pub client_ca: Option<PathBuf>,
    /// The CRL for client certificates, signed by their CAs.
    pub client_crl: Option<PathBuf>,
    /// A client's certificate must be valid for one of these host names or addresses; empty: any is accepted.
    pub allowed_hostnames: Vec<String>,
    /// A client's certificate must have one of these common names; empty: any is accepted.
    pub allowed_common_names: Vec<String>,
}

impl ServerFiles {
    /// The files of a server with one certificate, which requires none from its clients.
    pub fn new(cert: PathBuf, key: PathBuf) -> Self {
        Self { certificates: vec![CertificateFiles { cert, key }], ..Self::default() }
    }
}

/// For servers with certificates from files. `alpn`: protocols in order of preference.
///
/// # Errors
/// If a file cannot be used, or `policy` allows nothing.
pub fn server_config(
    files: ServerFiles,
    policy: &Policy,
    alpn: &[&[u8]],
) -> Result<Arc<ServerConfig>, CredentialsError> {
    let requires_certificates = files.client_ca.is_some();
    let loaded = Arc::new(ReloadingFiles::load(files)?);
    let builder = ServerConfig::builder_with_provider(policy.provider()?)
        .with_protocol_versions(&policy.versions()?)
        .map_err(|error| CredentialsError::Policy(error.to_string()))?;
    let builder = if requires_certificates {
        builder.with_client_cert_verifier(Arc::new(ClientCaVerifier::new(loaded.clone())?))
    } else {
        builder.with_no_client_auth()
    };
    Ok(config::finish_server(builder.with_cert_resolver(Arc::new(ServerCertResolver(loaded))), alpn))
}

/// The content of the files.
pub(super) struct LoadedFiles {
    pub(super) certificates: Certificates,
    clients: Option<Arc<dyn ClientCertVerifier>>,
}

impl LoadedFiles {
    fn load(files: &ServerFiles) -> Result<Self, CredentialsError> {
        let crl = files.client_crl.as_deref();
        let clients = files.client_ca.as_deref().map(|ca| client_verifier(ca, crl)).transpose()?;
        Ok(Self { certificates: Certificates::load(&files.certificates)?, clients })
    }
}

fn client_verifier(ca: &Path, crl: Option<&Path>) -> Result<Arc<dyn ClientCertVerifier>, CredentialsError> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots(ca)?, provider());
    let builder = match crl {
        None => builder,
        // As in etcd: the CRL is checked for leaf certificates only, and need not cover every CA.
        Some(crl) => builder
            .with_crls(pem::crls_in_file(crl)?)
            .only_check_end_entity_revocation()
            .allow_unknown_revocation_status(),
    };
    builder
        .build()
        .map(|verifier| verifier as Arc<dyn ClientCertVerifier>)
        .map_err(|error| CredentialsError::Root(format!("{}: {error}", ca.display())))
}

/// A file's modification time and length; it has changed when one of them has.
type FileVersion = (SystemTime, u64);

/// The files, what they held last, and when they were last checked.
#[derive(derive_more::Debug)]
#[debug("Reloading {{ files: {files:?}, .. }}")]
pub(super) struct ReloadingFiles {
    files: ServerFiles,
    current: ArcSwap<LoadedFiles>,
    pub(super) seen: Mutex<WatchedFiles>,
}

pub(super) struct WatchedFiles {
    pub(super) at: Instant,
    versions: Vec<Option<FileVersion>>,
}

impl ReloadingFiles {
    pub(super) fn load(files: ServerFiles) -> Result<Self, CredentialsError> {
        // The versions are taken before the files are read: a change in between is seen as one.
        let seen = WatchedFiles { at: Instant::now(), versions: versions(&files) };
        let loaded = LoadedFiles::load(&files)?;
        Ok(Self { files, current: ArcSwap::from_pointee(loaded), seen: Mutex::new(seen) })
    }

    pub(super) fn current(&self) -> Arc<LoadedFiles> {
        if self.has_changed() {
            match LoadedFiles::load(&self.files) {
                Ok(loaded) => {
                    info!(files = ?self.files.certificates, "certificate files changed, reloaded");
                    self.current.store(Arc::new(loaded));
                }
                Err(error) => warn!(%error, "certificate files changed but are unusable, keeping the last good"),
            }
        }
        self.current.load_full()
    }

    /// True once for each change, for the first caller after it.
    fn has_changed(&self) -> bool {
        let Some(mut seen) = self.seen.try_lock() else { return false };
        if seen.at.elapsed() < CHECK_INTERVAL {
            return false;
        }
        seen.at = Instant::now();
        let versions = versions(&self.files);
        std::mem::replace(&mut seen.versions, versions) != seen.versions
    }
}

fn versions(files: &ServerFiles) -> Vec<Option<FileVersion>> {
    let version = |path: &PathBuf| -> io::Result<FileVersion> {
        let metadata = fs::metadata(path)?;
        Ok((metadata.modified()?, metadata.len()))
    };
    let certificates = files.certificates.iter().flat_map(|one| [&one.cert, &one.key]);
    certificates.chain(&files.client_ca).chain(&files.client_crl).map(|path| version(path).ok()).collect()
}

/// Chooses the certificate to present.
#[derive(Debug)]
struct ServerCertResolver(Arc<ReloadingFiles>);

impl ResolvesServerCert for ServerCertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.current().certificates.choose(hello.server_name())
    }
}

/// Verifies client certificates.
#[derive(Debug)]
struct ClientCaVerifier {
    loaded: Arc<ReloadingFiles>,
    hosts: Vec<ServerName<'static>>,
}

impl ClientCaVerifier {
    fn new(loaded: Arc<ReloadingFiles>) -> Result<Self, CredentialsError> {
        let hosts = server_names(&loaded.files.allowed_hostnames)?;
        Ok(Self { loaded, hosts })
    }

    fn check_host(&self, leaf: &CertificateDer<'_>) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        let mut outcomes = self.hosts.iter().map(|host| verify_server_name(&leaf, host));
        if self.hosts.is_empty() || outcomes.any(|outcome| outcome.is_ok()) {
            return Ok(());
        }
        Err(CertificateError::NotValidForName.into())
    }

    fn check_name(&self, leaf: &CertificateDer<'_>) -> Result<(), Error> {
        let names = &self.loaded.files.allowed_common_names;
        let has_one = || peer::common_name(std::slice::from_ref(leaf)).is_some_and(|name| names.contains(&name));
        if names.is_empty() || has_one() { Ok(()) } else { Err(CertificateError::NotValidForName.into()) }
    }

    fn current(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let clients = self.loaded.current.load().clients.clone();
        clients.ok_or_else(|| Error::General("no client CA is loaded".to_owned()))
    }
}

impl ClientCertVerifier for ClientCaVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.current()?.verify_client_cert(leaf, intermediates, now)?;
        self.check_host(leaf)?;
        self.check_name(leaf)?;
        Ok(verified)
    }

    crate::verify_handshake_signatures!();
}
