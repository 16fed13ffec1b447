//! The proxy's identity: its key and certificate.
//!
//! Owns: key and certificate, in memory and on disk, and their renewal.
//! In:   a join token or the host's credentials for the first certificate, then the current certificate.
//! Out:  [`Credentials`], which every TLS configuration of the proxy reads at each handshake.
//!
//! - The proxy generates the private key. The key is never sent or logged.
//! - Renewal starts at half of the certificate's lifetime: see [`schedule`].
//! - Each attempt chooses its credential: the certificate; once that has expired or its CA is removed, the host's
//!   credentials, else a new token of the [`TokenSource`](crate::TokenSource), else an unused token. With none left,
//!   the proxy exits.
//! - A certificate that has expired together with its CA is renewed by its key, as soon as the mesh has another CA.
//! - In a pod, each attempt sends the service account token instead, which the kubelet keeps fresh. With a token
//!   command, each attempt sends the OIDC token that it prints.
//! - A revoked certificate is reissued only with a token that an administrator gives to the proxy.
//! - With a valid certificate on disk, the proxy starts without a token and without the control plane.
//! - The state directory of another workload or of another mesh is rejected, and not changed.
//! - A proxy whose token is rejected exits, since no further attempt can succeed. It keeps its first key until it has a
//!   certificate: for a retried request, the control plane returns the certificate of the first.

mod host;
mod request;
mod schedule;
mod trust_store;

use std::{
    convert::Infallible,
    io,
    path::PathBuf,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant, SystemTime},
};

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use tasks::{Backoff, CommandError};
use tls::{Credentials, CredentialsError, Svid, TrustBundle, Validity};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tonic::Code;
use types::SpiffeId;

use self::request::{IssuedCertificate, request_reissue};
use crate::{
    counters::IssuanceCounters,
    servers::{Servers, ServersUnreachable},
    settings::{Config, JoinToken},
    state_dir::StateDir,
};

pub use self::{
    host::{host_credentials, keep_host_renewed, renew_host},
    trust_store::{CRL_FILE, ROOTS_FILE, TrustStore},
};
pub(crate) use self::{
    request::{Attestation, request, request_jwt_svid},
    schedule::RenewalSchedule,
};
pub use request::relay_csr;

/// Key and chain, PEM, in one file so that they change together.
pub const IDENTITY_FILE: &str = "identity.pem";
/// The key of the first certificate, PEM, until that has arrived.
const FIRST_KEY_FILE: &str = "first.key";
/// The longest backoff between attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// The backoff between attempts.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), BACKOFF_MAX);
/// Within this time, all workloads rotate the certificates of a previous CA.
const ROTATION_WINDOW: Duration = Duration::from_secs(10);

/// Why the proxy cannot get a certificate.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The trust bundle, or a file of the state directory, is invalid.
    #[error("invalid credentials: {0}")]
    Credentials(#[from] CredentialsError),
    /// The state directory cannot be read or written.
    #[error("cannot use the state directory: {0}")]
    State(#[from] io::Error),
    /// The state directory holds no valid certificate, and there is no join token.
    #[error(
        "{} holds no valid certificate: a join token is needed. Make one with 'meshstore cluster token create {}', and give \
         its file by --token-file", .dir.display(), short_identity(.id)
    )]
    NoToken {
        /// The state directory.
        dir: PathBuf,
        /// The proxy's identity.
        id: Box<SpiffeId>,
    },
    /// The state directory is another workload's.
    #[error(
        "{} holds the certificate of {found}, and this proxy is {expected}: give this one its own --state-dir",
        .dir.display()
    )]
    OtherWorkload {
        /// The state directory.
        dir: PathBuf,
        /// The identity in its certificate.
        found: Box<SpiffeId>,
        /// The proxy's identity.
        expected: Box<SpiffeId>,
    },
    /// The state directory was written in another mesh.
    #[error(
        "{} belongs to another mesh than --trust-bundle. Delete it if that mesh no longer exists (this proxy then needs a new join \
         token), or give another --state-dir", .0.display()
    )]
    OtherMesh(PathBuf),
    /// The key or the CSR could not be generated.
    #[error("cannot generate a CSR: {0}")]
    Request(#[from] rcgen::Error),
    /// The control plane is unreachable, or has presented another identity. Another attempt may succeed.
    #[error(transparent)]
    Connect(#[from] ServersUnreachable),
    /// The control plane rejected the request; its message says what to do.
    #[error("the CA refused to issue a certificate: {}", .0.message())]
    Rejected(Box<tonic::Status>),
    /// The join token was used, has expired or was revoked.
    #[error(
        "the token{} was used, has expired or was revoked; make another: meshstore cluster token create {} > {}",
        .file.as_ref().map_or_default(|file| format!(" in {}", file.display())),
        short_identity(.id), .file.as_ref().map_or("token".into(), |file| file.display().to_string())
    )]
    TokenRejected {
        /// The file that it was read from.
        file: Option<PathBuf>,
        /// The proxy's identity.
        id: Box<SpiffeId>,
    },
    /// The certificate was revoked while the proxy ran.
    #[error("the certificate of this workload was revoked")]
    Revoked,
    /// The certificate has expired, and no other credential attests the identity.
    #[error("the certificate of this proxy expired at {}, and it cannot get another: {cause}", types::rfc3339(*.at))]
    Expired {
        /// When it expired.
        at: SystemTime,
        /// Why the last credential has failed.
        cause: Box<IdentityError>,
    },
    /// The certificate's CA was removed from the trust bundle, and no other credential attests the identity.
    #[error("the CA of this proxy's certificate was removed from the mesh, and it cannot get another: {cause}")]
    CaRemoved {
        /// Why the last credential has failed.
        cause: Box<IdentityError>,
    },
    /// The CA of the host's certificate was removed from the trust bundle.
    #[error(
        "the CA of this host's certificate was removed from the mesh: it needs a new join token, by 'meshstore host add'"
    )]
    HostCaRemoved,
    /// The host's certificate was revoked.
    #[error("this host was removed from the mesh: it needs a new join token, by 'meshstore host add'")]
    HostRemoved,
    /// The host's certificate was not renewed in time.
    #[error("the certificate of this host has expired, because no workload has run here for weeks")]
    HostExpired,
    /// The projected volume has no token.
    #[error("cannot read the pod's service account token: {0}")]
    PodToken(#[source] io::Error),
    /// The token command has failed.
    #[error("--token-command has failed: {0}")]
    TokenCommand(#[source] CommandError),
    /// The token command has printed something else than one JWT.
    #[error("--token-command must print one JWT and nothing else, such as no JSON around it")]
    NoJwt,
    /// The node agent is down, or the CA has refused its request.
    #[error("cannot get a certificate through the node agent: {0}")]
    NodeAgent(#[source] io::Error),
    /// The token has characters that no token has.
    #[error("the join token is malformed")]
    Token,
    /// The CA issued a certificate for another identity.
    #[error("the CA issued a certificate for {issued}, not for {expected}")]
    OtherIdentity {
        /// The identity in the certificate.
        issued: Box<SpiffeId>,
        /// The proxy's identity.
        expected: Box<SpiffeId>,
    },
    /// The CA's response holds no certificate chain.
    #[error("the CA's response holds no certificate chain")]
    Empty,
}

impl IdentityError {
    /// Whether another attempt with the same credential cannot succeed.
    fn is_permanent(&self) -> bool {
        match self {
            Self::Rejected(status) => matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied),
            Self::TokenCommand(CommandError::Io(error)) => {
                matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
            }
            Self::NoToken { .. }
            | Self::TokenRejected { .. }
            | Self::HostExpired
            | Self::HostRemoved
            | Self::HostCaRemoved => true,
            _ => false,
        }
    }
}

impl From<tonic::Status> for IdentityError {
    fn from(status: tonic::Status) -> Self {
        Self::Rejected(Box::new(status))
    }
}

/// `NAMESPACE/SERVICE_ACCOUNT`, as commands name it.
pub(crate) fn short_identity(id: &SpiffeId) -> String {
    id.service_account()
        .map_or_else(String::new, |(namespace, service_account)| format!("{namespace}/{service_account}"))
}

/// The proxy's identity and its renewal.
pub struct Identity {
    credentials: Credentials,
    trust_store: TrustStore,
    dir: StateDir,
    config: Config,
}

impl Identity {
    /// Loads the trust bundle, and the certificate of an earlier run if it is still valid.
    pub fn load(config: &Config, dir: StateDir) -> Result<Self, IdentityError> {
        let bundle = match (trust_store::load(&config.trust_bundle, &dir), &config.host) {
            // The host has followed a CA rotation while this workload was stopped.
            (Err(IdentityError::OtherMesh(_)), Some(host)) => host.bundle(),
            (bundle, _) => bundle?,
        };
        Self::with_bundle(config, dir, bundle)
    }

    fn with_bundle(config: &Config, dir: StateDir, bundle: TrustBundle) -> Result<Self, IdentityError> {
        let expected = config.spiffe_id(bundle.trust_domain());
        let saved = dir.read(IDENTITY_FILE)?.as_deref().and_then(parse_certificate);
        if let Some(found) = saved.as_ref().map(Svid::id).filter(|found| **found != expected) {
            let dir = dir.path().to_owned();
            let found = Box::new(found.clone());
            return Err(IdentityError::OtherWorkload { dir, found, expected: Box::new(expected) });
        }
        let svid = saved.filter(|saved| saved.validity().not_after > SystemTime::now());
        let credentials = Credentials::new(bundle, svid)?;
        credentials.replace_revocations(&trust_store::load_revocations(&dir)?);
        if credentials.is_revoked() || (config.host.is_some() && credentials.is_ca_removed()) {
            credentials.clear_svid();
        }
        let trust_store =
            TrustStore::new(credentials.clone(), config.host.clone(), config.trust_bundle.clone(), dir.clone());
        Ok(Self { credentials, trust_store, dir, config: config.clone() })
    }

    /// The trust bundle, which the control plane rotates.
    pub fn trust_store(&self) -> TrustStore {
        self.trust_store.clone()
    }

    /// The SVID and the trust bundle. They follow each rotation.
    pub fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }

    fn id(&self) -> SpiffeId {
        self.config.spiffe_id(&self.credentials.trust_domain())
    }

    /// Requests the first certificate unless there is one, and retries until it succeeds.
    ///
    /// # Errors
    /// [`IdentityError`] if no further attempt can succeed.
    pub(crate) async fn ensure(&self, servers: &Servers, counters: &IssuanceCounters) -> Result<(), IdentityError> {
        if self.credentials.svid().is_some() {
            return Ok(());
        }
        self.obtain(servers, &self.first_key()?, counters).await?;
        Ok(self.dir.remove(FIRST_KEY_FILE)?)
    }

    /// The key for the first certificate. It survives a restart, since the control plane issues a token's certificate
    /// for one key.
    fn first_key(&self) -> Result<KeyPair, IdentityError> {
        let saved = self.dir.read(FIRST_KEY_FILE)?.and_then(|saved| String::from_utf8(saved).ok());
        if let Some(key) = saved.and_then(|saved| KeyPair::from_pem(&saved).ok()) {
            return Ok(key);
        }
        let key = new_key()?;
        self.dir.write(FIRST_KEY_FILE, key.serialize_pem().as_bytes())?;
        Ok(key)
    }

    /// Renews the certificate at half of its lifetime, and when the active CA changes.
    ///
    /// # Errors
    /// [`IdentityError`] if the certificate was revoked, has expired or has lost its CA, and no other credential is
    /// accepted.
    pub(crate) async fn renew(
        self,
        servers: &Servers,
        counters: &IssuanceCounters,
    ) -> Result<Infallible, IdentityError> {
        let mut schedule = RenewalSchedule::saved(self.validity()?, SystemTime::now());
        let mut is_warned = false;
        let mut rotated_for = None;
        loop {
            tokio::select! {
                () = self.until(Credentials::is_revoked) => {
                    self.replace_revoked(servers, counters).await?;
                    schedule = RenewalSchedule::saved(self.validity()?, SystemTime::now());
                    continue;
                }
                () = self.until(Credentials::is_ca_removed) => {}
                () = schedule.due() => {}
                // Only the certificate's record tells the control plane which pod or which entry this is.
                () = servers.certificate_unrecorded(), if self.config.attests_each_time() => {}
                root = self.ca_rotated(rotated_for.as_ref()) => rotated_for = Some(root),
            }
            match self.obtain(servers, &new_key()?, counters).await {
                Ok(()) => {}
                Err(_) if self.credentials.is_revoked() => continue,
                Err(error) if self.credentials.is_ca_removed() => {
                    return Err(IdentityError::CaRemoved { cause: error.into() });
                }
                Err(error) => {
                    return Err(IdentityError::Expired { at: self.validity()?.not_after, cause: error.into() });
                }
            }
            schedule = RenewalSchedule::arrived(self.validity()?, SystemTime::now(), Instant::now(), Some(&schedule));
            if schedule.is_clock_ahead() && !std::mem::replace(&mut is_warned, true) {
                tracing::warn!("this host's clock is hours ahead of the mesh's: check its time zone and NTP");
            }
        }
    }

    /// The validity of the certificate. Only a revocation removes the certificate.
    fn validity(&self) -> Result<Validity, IdentityError> {
        self.credentials.svid().map(|svid| svid.validity()).ok_or(IdentityError::Revoked)
    }

    /// Waits until the active CA is not this certificate's issuer, and then for a random jitter, so that not all
    /// workloads renew simultaneously. `known`: the root for which this has happened already.
    async fn ca_rotated(&self, known: Option<&CertificateDer<'static>>) -> CertificateDer<'static> {
        let mut rotations = self.credentials.rotations();
        loop {
            if let Some(root) = self.newer_ca().filter(|root| Some(root) != known) {
                tokio::time::sleep(ROTATION_WINDOW.mul_f64(rand::random())).await;
                return root;
            }
            rotations.changed().await;
        }
    }

    /// Waits until `condition` holds for the credentials.
    async fn until(&self, condition: fn(&Credentials) -> bool) {
        let mut rotations = self.credentials.rotations();
        while !condition(&self.credentials) {
            rotations.changed().await;
        }
    }

    /// Rotates the revoked certificate. That takes a new join token.
    async fn replace_revoked(&self, servers: &Servers, counters: &IssuanceCounters) -> Result<(), IdentityError> {
        if !self.config.attests_each_time() {
            tracing::error!("the certificate of this proxy was revoked, so it needs a new join token");
        }
        // The control plane would reject a connection that presents the revoked certificate.
        self.credentials.clear_svid();
        self.dir.remove(IDENTITY_FILE)?;
        if self.config.host.is_some() || self.config.token_source.is_some() || self.config.attests_each_time() {
            // Each of these credentials would get another certificate immediately, and the revocation would have no
            // effect.
            return Err(IdentityError::Revoked);
        }
        self.ensure(servers, counters).await
    }

    /// The root of the active CA, if another one has issued this certificate. The control plane sends this root first.
    fn newer_ca(&self) -> Option<CertificateDer<'static>> {
        let bundle = self.credentials.bundle();
        let svid = self.credentials.svid()?;
        bundle.roots().first().filter(|root| !svid.is_issued_under(root)).cloned()
    }

    /// Requests a certificate until there is one.
    ///
    /// # Errors
    /// [`IdentityError`] if no credential is left, or if the certificate is revoked.
    async fn obtain(&self, servers: &Servers, key: &KeyPair, counters: &IssuanceCounters) -> Result<(), IdentityError> {
        let mut backoff = BACKOFF;
        loop {
            let can_renew =
                self.credentials.svid().is_some_and(|svid| !has_expired(&svid)) && !self.credentials.is_ca_removed();
            let issued = if can_renew && !self.config.attests_each_time() {
                request(servers, &self.id(), key, Attestation::Certificate).await
            } else {
                self.reattest(servers, key).await
            };
            let installed = match issued {
                Ok(issued) => self.install(issued).await,
                Err(error) => Err(error),
            };
            let Err(error) = installed else {
                counters.certificates.fetch_add(1, Relaxed);
                return Ok(());
            };
            counters.failures.fetch_add(1, Relaxed);
            if self.credentials.is_revoked() || (!can_renew && error.is_permanent()) {
                return Err(error);
            }
            tracing::warn!(%error, "no certificate, trying again");
            *self.config.last_error.lock() = Some(format!("no certificate: {error}"));
            backoff.sleep().await;
        }
    }

    /// Renews the saved certificate by its key, if that certificate has expired together with its CA. `None` if it has
    /// not, or if the control plane refuses.
    async fn renew_after_ca_expiry(&self) -> Result<Option<IssuedCertificate>, IdentityError> {
        let saved = self.dir.read(IDENTITY_FILE)?.as_deref().and_then(parse_certificate);
        let Some(expired) = saved.filter(has_expired_with_ca) else { return Ok(None) };
        let anonymous = Credentials::new(self.credentials.bundle(), None)?;
        let servers = Servers::load(&self.config.servers, &anonymous, self.dir.clone(), None)?;
        let key = KeyPair::try_from(expired.private_key())?;
        match request_reissue(Some(&expired), &servers, &self.id(), &key, Attestation::Certificate).await {
            Err(error) if error.is_permanent() => Ok(None),
            issued => issued.map(Some),
        }
    }

    /// Requests a certificate without a valid one, with the best other credential.
    async fn reattest(&self, servers: &Servers, key: &KeyPair) -> Result<IssuedCertificate, IdentityError> {
        if !self.config.attests_each_time()
            && let Some(issued) = self.renew_after_ca_expiry().await?
        {
            return Ok(issued);
        }
        let id = self.id();
        let expired = self.credentials.svid();
        // The control plane rejects a connection that presents the expired certificate.
        let presenting = |svid| {
            let credentials = Credentials::new(self.credentials.bundle(), svid)?;
            Ok::<_, IdentityError>((Servers::load(&servers.all(), &credentials, self.dir.clone(), None)?, credentials))
        };
        if let Some(host) = &self.config.host {
            let own = host.svid().filter(|svid| !has_expired(svid)).ok_or(IdentityError::HostExpired)?;
            let (servers, host) = presenting(Some(own))?;
            let issued = request_reissue(expired.as_ref(), &servers, &id, key, Attestation::Workload(&[])).await;
            return match issued {
                _ if host.is_revoked() => Err(IdentityError::HostRemoved),
                Err(_) if host.is_ca_removed() => Err(IdentityError::HostCaRemoved),
                issued => issued,
            };
        }
        if let Some(node_agent) = &self.config.node_agent {
            return request::request_by_node_agent(node_agent, &id, key).await;
        }
        let (servers, _) = presenting(None)?;
        if let Some(file) = &self.config.pod_token {
            let token = JoinToken::from_file(file).map_err(IdentityError::PodToken)?;
            return request(&servers, &id, key, Attestation::Token(&token)).await;
        }
        if let Some(command) = &self.config.token_command {
            let token = request::token_of_command(command, id.trust_domain()).await?;
            return request(&servers, &id, key, Attestation::Token(&token)).await;
        }
        if let (Some(source), Some(_)) = (&self.config.token_source, &expired) {
            return request_reissue(expired.as_ref(), &servers, &id, key, Attestation::Token(&source.create().await?))
                .await;
        }
        let Some(given) = &self.config.token else {
            return Err(IdentityError::NoToken { dir: self.dir.path().to_owned(), id: Box::new(id) });
        };
        // An administrator may have put a new token into the file.
        let token = given
            .file()
            .filter(|file| file.is_file())
            .and_then(|file| JoinToken::from_file(file).ok())
            .filter(|new| !new.expose_secret().is_empty());
        match request(&servers, &id, key, Attestation::Token(token.as_ref().unwrap_or(given))).await {
            Err(IdentityError::Rejected(status)) if status.code() == Code::Unauthenticated => {
                Err(IdentityError::TokenRejected { file: given.file().map(ToOwned::to_owned), id: Box::new(id) })
            }
            issued => issued,
        }
    }

    async fn install(&self, issued: IssuedCertificate) -> Result<(), IdentityError> {
        let not_after = types::rfc3339(issued.svid.validity().not_after);
        self.trust_store.add(issued.root.as_bytes())?;
        self.credentials.replace_svid(&issued.svid)?;
        self.save(issued).await?;
        tracing::info!(spiffe_id = %self.id(), not_after, "certificate issued");
        Ok(())
    }

    async fn save(&self, issued: IssuedCertificate) -> io::Result<()> {
        let dir = self.dir.clone();
        let trust_store = self.trust_store.clone();
        let saved = tokio::task::spawn_blocking(move || {
            trust_store.save()?;
            dir.write(IDENTITY_FILE, issued.pem.as_bytes())
        });
        saved.await.map_err(io::Error::other)?
    }
}

pub(crate) fn has_expired(svid: &Svid) -> bool {
    svid.validity().not_after <= SystemTime::now()
}

fn has_expired_with_ca(svid: &Svid) -> bool {
    has_expired(svid) && svid.chain().chunks(1).skip(1).any(|ca| tls::not_after(ca) == Some(svid.validity().not_after))
}

pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn parse_certificate(saved: &[u8]) -> Option<Svid> {
    let read = Svid::from_pem(saved, saved);
    read.inspect_err(|error| tracing::warn!(%error, "ignoring the saved certificate: it cannot be parsed")).ok()
}
