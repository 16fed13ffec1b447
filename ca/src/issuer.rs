//! Issues certificates and join tokens: takes requests, records them in the log, and signs.
//!
//! Owns: the time and the random numbers in CA log commands, and the limits on concurrent requests.
//!
//! - A request gets its response only after this member has applied its CA log entry.
//! - A request with an unknown token is rejected without a log entry.
//! - Each identity is rate limited; see [`rate_limits`].
//! - When too many requests are in flight, further ones are rejected immediately. Signing runs on the blocking thread
//!   pool, on at most as many threads as there are cores.

mod admin;
mod bundle_clients;
mod bundle_publisher;
mod ca_log_clock;
mod credential;
mod jwt_svids;
mod logins;
mod member_tokens;
mod oidc_discovery;
mod plugged_in;
mod proofs;
mod rate_limits;
mod revocation;
mod rotation;
mod server_identity;
mod trust_bundle;
mod workloads;

use std::{net::IpAddr, num::NonZero, sync::Arc, thread, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::info;
use types::{AttestedJwt, Namespace, ServiceAccount, SpiffeId, TrustDomain, UserRole};

pub use bundle_publisher::publish_trust_bundle;
pub use ca_log_clock::keep_ca_log_time;
pub use credential::{Certificate, Credential};
pub use oidc_discovery::OidcDocument;
pub(crate) use proofs::{Proof, Verifier};
pub use revocation::RevocationCounts;
pub use rotation::{CaStatus, LaggingProxies, LaggingProxiesError, run_rotation};
pub use server_identity::{ServerIdentity, ServerIdentityError};
pub use trust_bundle::TrustBundleSnapshot;

use self::rate_limits::IssueRateLimits;
use crate::{
    ca_log::{
        CaInit, CaLogCommand, CaLogError, CaLogResponse, CaLogView, Caller, CreateToken, Issue, IssuedRecord, Labels,
        LeafIndex, Rejection, TrustedCa, as_unrenewable, in_lineage_of, is_server, is_unrenewable,
    },
    csr::{self, CsrError},
    log::{Log, LogError},
    signer::{CaError, CaSigner, PlugInError, SignError, SigningKey, random_serial},
    time::Time,
    token::JoinToken,
};

/// Attempts to generate an unused serial number. A collision of 64 random bits or more means a broken RNG.
const SERIAL_ATTEMPTS: usize = 3;

types::limits! {
    /// Limits of issuing.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Limits {
        /// Lifetime of workload certificates (X.509-SVIDs). A request may specify a shorter one.
        pub svid_ttl: Duration = Duration::from_hours(24),
        /// Shortest certificate lifetime that a client may request.
        pub svid_ttl_min: Duration = Duration::from_mins(1),
        /// Lifetime of JWT-SVIDs.
        pub jwt_svid_ttl: Duration = Duration::from_mins(5),
        /// Lifetime of the certificates of administrators, editors and viewers.
        pub admin_ttl: Duration = Duration::from_hours(365 * 24),
        /// Lifetime of a login by single sign-on or by Kubernetes' RBAC.
        pub login_ttl: Duration = Duration::from_hours(12),
        /// Lifetime of hosts' certificates. A host that runs no workload for this long has to join again.
        pub host_ttl: Duration = Duration::from_hours(30 * 24),
        /// How long a self-signed CA issues certificates before it is rotated automatically.
        pub ca_ttl: Duration = Duration::from_hours(365 * 24),
        /// How long a CA rotation waits for connected proxies that do not acknowledge the new root.
        pub ca_acknowledgement_timeout: Duration = Duration::from_hours(1),
        /// Default lifetime of join tokens.
        pub token_ttl: Duration = Duration::from_hours(1),
        /// Maximum lifetime of a join token.
        pub token_ttl_max: Duration = Duration::from_hours(7 * 24),
        /// Concurrent certificate requests; further requests are rejected.
        pub certificate_requests_max: usize = 256,
        /// Certificates that one service account, one host with its workloads, one subject of an OIDC token, or one
        /// address with tokens, can request from a server within a minute.
        pub certificates_per_minute: u64 = 1000,
        /// Unexpired full-lifetime certificates that one service account, or one host with its workloads, can get from
        /// a server. One subject of an OIDC token can get half of them. The CA log keeps each for an hour after it
        /// expires.
        pub account_certificates_max: u64 = 10_000,
    }
}

/// Why no certificate or token was issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The certificate signing request is unusable. Do not retry it.
    #[error(transparent)]
    Csr(#[from] CsrError),
    /// The caller's credential is not a join token.
    #[error("this is not a join token: send the text that 'meshstore cluster token create' printed")]
    Unauthenticated,
    /// The join token is for another identity than the request names. The token can still be used.
    #[error(
        "this join token is for {token}, not for {requested}: use it with the service account that it was created for"
    )]
    SpiffeIdMismatch {
        /// The token's identity.
        token: Box<SpiffeId>,
        /// The identity in the request.
        requested: Box<SpiffeId>,
    },
    /// The files of a plugged-in CA are unusable.
    #[error(transparent)]
    PlugIn(#[from] PlugInError),
    /// The CA log rejected the request.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A value in the request is out of bounds.
    #[error("{0}")]
    Invalid(String),
    /// The CA log does not have what the request names.
    #[error("{0}")]
    NotFound(String),
    /// The caller has reached a rate limit. Retry later.
    #[error("{what}: try again in {seconds}s, or start the server with a greater --limit {limit}")]
    RateLimited {
        /// The caller, and what it requested too often.
        what: String,
        /// How long to wait.
        seconds: u64,
        /// The limit's name.
        limit: &'static str,
    },
    /// Too many requests are in flight. Try later.
    #[error("the server is overloaded: too many certificate requests are in flight")]
    Busy,
    /// There is no leader now. Try again; the request is idempotent.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The certificate is recorded in the CA log, but this member could not sign it.
    #[error(transparent)]
    Sign(#[from] SignError),
    /// The CA log cannot be read.
    #[error(transparent)]
    CaLog(#[from] CaLogError),
    /// A key or random bytes could not be generated.
    #[error(transparent)]
    CaSigner(#[from] CaError),
    /// An internal task exited early.
    #[error("the request was interrupted: the server is stopping")]
    Interrupted,
}

/// Issues certificates and join tokens.
#[derive(derive_more::Debug)]
#[debug("Issuer {{ signer: {ca:?}, .. }}")]
pub struct Issuer {
    log: Arc<dyn Log>,
    ca_log: CaLogView,
    ca: Arc<CaSigner>,
    limits: Limits,
    rate_limits: IssueRateLimits,
    requests: Semaphore,
    crypto: Semaphore,
    /// When this member's SPIFFE bundle endpoint was last fetched.
    bundle_fetched: Mutex<Option<Time>>,
    /// Whether the servers hold the identity `admin` themselves: see [`Self::with_admin_of_servers`].
    is_admin_of_servers: bool,
    /// The OIDC issuer URL of JWT-SVIDs: see [`Self::with_jwt_issuer`].
    discovery_url: Option<String>,
}

/// A request for a certificate whose caller is authenticated.
struct IssueRequest {
    caller: Caller,
    spiffe_id: SpiffeId,
    dns: Vec<String>,
    ips: Vec<IpAddr>,
    spki: Bytes,
    ttl: Duration,
}

impl Issuer {
    /// Creates an issuer. `ca_log` must be a view of the CA log that `log` writes to.
    pub fn new(log: Arc<dyn Log>, ca_log: CaLogView, ca: Arc<CaSigner>, limits: Limits) -> Self {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let requests = Semaphore::new(limits.certificate_requests_max);
        let rate_limits = IssueRateLimits::new(&limits);
        Self {
            log,
            ca_log,
            ca,
            limits,
            rate_limits,
            requests,
            crypto: Semaphore::new(cores),
            bundle_fetched: Mutex::default(),
            is_admin_of_servers: false,
            discovery_url: None,
        }
    }

    /// Says whether the servers hold the identity `admin` themselves and keep reissuing it, as their pods do. Its
    /// certificates then last only as long as those of workloads, and no rotation waits for them.
    #[must_use]
    pub fn with_admin_of_servers(self, is_admin_of_servers: bool) -> Self {
        Self { is_admin_of_servers, ..self }
    }

    fn is_held_by_servers(&self, id: &SpiffeId) -> bool {
        self.is_admin_of_servers && *id == SpiffeId::admin(id.trust_domain().clone())
    }

    /// The CA log.
    pub fn ca_log(&self) -> &CaLogView {
        &self.ca_log
    }

    /// Reads the CA log on the blocking thread pool, as a linearizable read.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&CaLogView) -> Result<T, CaLogError> + Send + 'static,
    ) -> Result<T, IssueError> {
        self.log.read_barrier().await?;
        let ca_log = self.ca_log.clone();
        let found = tokio::task::spawn_blocking(move || read(&ca_log)).await;
        Ok(found.map_err(|_| IssueError::Interrupted)??)
    }

    /// The record of the certificate with this serial number, even if another member has issued it a moment ago.
    ///
    /// # Errors
    /// The CA log cannot be read, or this member lacks the record and the cluster has no leader.
    pub async fn record(&self, serial: &[u8; 16]) -> Result<Option<IssuedRecord>, IssueError> {
        if let Some(record) = self.ca_log.record(serial)? {
            return Ok(Some(record));
        }
        self.log.read_barrier().await?;
        Ok(self.ca_log.record(serial)?)
    }

    /// The valid certificates of joined hosts, and those that descend from them.
    ///
    /// # Errors
    /// The CA log cannot be read, or the cluster has no leader.
    pub async fn certificates_of_hosts(&self) -> Result<Vec<IssuedRecord>, IssueError> {
        self.read(|ca_log| ca_log.valid_certificates(|record| record.host().is_some())).await
    }

    /// The valid certificates that were obtained by OIDC tokens, each with its token.
    ///
    /// # Errors
    /// The CA log cannot be read, or the cluster has no leader.
    pub async fn certificates_of_jwts(&self) -> Result<Vec<(IssuedRecord, AttestedJwt)>, IssueError> {
        self.read(|ca_log| {
            let mut found = Vec::new();
            for record in ca_log.valid_certificates(|record| !record.lineage.is_renewable)? {
                found.extend(ca_log.attested_jwt(&record)?.map(|jwt| (record, jwt)));
            }
            Ok(found)
        })
        .await
    }

    /// The identity whose limits a caller uses: the host that its certificate descends from, else its own. A host can
    /// use arbitrary service accounts.
    pub(crate) async fn quota_identity(&self, id: &SpiffeId, serial: Option<[u8; 16]>) -> Result<SpiffeId, IssueError> {
        let Some(serial) = serial else { return Ok(id.clone()) };
        Ok(self.record(&serial).await?.as_ref().and_then(IssuedRecord::host).unwrap_or(id).clone())
    }

    /// The trust domain of the issued certificates.
    pub fn trust_domain(&self) -> Result<TrustDomain, IssueError> {
        self.ca_init().map(|ca_init| ca_init.trust_domain)
    }

    /// Issues a certificate to the bearer of a join token. `from`: the bearer's address; `csr`: PEM; `ttl`: the longest
    /// allowed if `None`.
    pub async fn join(
        &self,
        token: &JoinToken,
        from: IpAddr,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        self.rate_limits.check_token(from)?;
        let _permit = self.acquire_permit()?;
        let hash = token.hash();
        let spiffe_id = if let Some(id) = self.ca_log.token_identity(&hash, Time::now())? {
            id
        } else {
            // The token may be so new that this member has not applied it yet.
            self.log.read_barrier().await?;
            self.ca_log.token_identity(&hash, Time::now())?.ok_or(Rejection::TokenUnknown)?
        };
        if let Some(requested) = csr::spiffe_id(&csr)
            && requested != spiffe_id
        {
            return Err(IssueError::SpiffeIdMismatch { token: Box::new(spiffe_id), requested: Box::new(requested) });
        }
        self.sign_csr(Caller::Token(hash), spiffe_id, csr, ttl).await
    }

    /// Issues a new certificate to a workload or an administrator that proved its identity `id` by mTLS, with the
    /// certificate `serial`. `csr`: PEM; `ttl`: the longest allowed if `None`.
    pub async fn renew(
        &self,
        id: SpiffeId,
        serial: Option<[u8; 16]>,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        // The CA log records service accounts only.
        if id.service_account().is_none() {
            return Err(Rejection::IdentityNotAllowed(id).into());
        }
        if serial.as_ref().is_some_and(is_unrenewable) {
            return Err(Rejection::NotRenewable.into());
        }
        self.rate_limits.check_renewal(&self.quota_identity(&id, serial).await?, None, self.ttl_for(&id, ttl))?;
        let _permit = self.acquire_permit()?;
        let caller = match serial {
            Some(serial) => Caller::Certificate(id.clone(), serial),
            None => Caller::Svid(id.clone()),
        };
        self.sign_csr(caller, id, csr, ttl).await
    }

    /// Issues a certificate to a user, at the request of the administrator `by`. `name`: a DNS label;
    /// `csr`: PEM.
    pub async fn create_user(
        &self,
        by: SpiffeId,
        role: UserRole,
        name: &str,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        let _permit = self.acquire_permit()?;
        let service_account =
            ServiceAccount::parse(&format!("{}-{name}", role.service_account_prefix())).map_err(|_| {
                IssueError::Invalid(format!(
                    "{name:?} is not a valid user name: use lower-case letters, digits and hyphens"
                ))
            })?;
        let id = SpiffeId::new(self.trust_domain()?, Namespace::system(), service_account);
        self.sign_csr(Caller::Administrator(by), id, csr, ttl).await
    }

    /// Issues a certificate with a key that is generated here: for the administrator at bootstrap, or for this member.
    /// `ttl`: at most 366 days. The certificate never outlives the issuing certificate.
    pub async fn issue_internal(
        &self,
        spiffe_id: SpiffeId,
        dns: Vec<String>,
        ips: Vec<IpAddr>,
        ttl: Duration,
    ) -> Result<Credential, IssueError> {
        let key = SigningKey::generate()?;
        let spki = key.spki.into();
        let certificate =
            self.record_and_sign(IssueRequest { caller: Caller::Internal, spiffe_id, dns, ips, spki, ttl }).await?;
        Ok(Credential::new(certificate, &key.pkcs8))
    }

    /// Creates a join token for a service account. `labels`: those that a workload with the token must have. `ttl`: as
    /// configured if `None`. Returns the token, the identity that it is for, and when it expires.
    pub async fn create_token(
        &self,
        namespace: Namespace,
        service_account: ServiceAccount,
        labels: Labels,
        ttl: Option<Duration>,
    ) -> Result<(JoinToken, SpiffeId, Time), IssueError> {
        let ttl = self.token_ttl(ttl)?;
        let spiffe_id = SpiffeId::new(self.trust_domain()?, namespace, service_account);
        let token = JoinToken::random()?;
        let time = Time::now();
        let expires = time.saturating_add(ttl);
        let command = CreateToken { time, token_hash: token.hash(), spiffe_id: spiffe_id.clone(), expires, labels };
        self.log.propose(CaLogCommand::CreateToken(command)).await??;
        info!(%spiffe_id, %expires, "join token created");
        Ok((token, spiffe_id, expires))
    }

    fn token_ttl(&self, requested: Option<Duration>) -> Result<Duration, IssueError> {
        let ttl = requested.unwrap_or(self.limits.token_ttl);
        if ttl.is_zero() || ttl > self.limits.token_ttl_max {
            let most = self.limits.token_ttl_max.as_secs();
            return Err(IssueError::Invalid(format!("a join token must be valid for 1 to {most} seconds")));
        }
        Ok(ttl)
    }

    async fn sign_csr(
        &self,
        caller: Caller,
        spiffe_id: SpiffeId,
        csr: String,
        ttl: Option<Duration>,
    ) -> Result<Certificate, IssueError> {
        let ttl = self.ttl_for(&spiffe_id, ttl);
        let spki = self.run_blocking(move || csr::public_key(&csr)).await??;
        self.record_and_sign(IssueRequest { caller, spiffe_id, dns: Vec::new(), ips: Vec::new(), spki, ttl }).await
    }

    /// The lifetime of a certificate for `id`. `requested`: the requested one.
    fn ttl_for(&self, id: &SpiffeId, requested: Option<Duration>) -> Duration {
        let longest = if id.is_login() {
            self.limits.login_ttl
        } else if id.user().is_some() && !self.is_held_by_servers(id) {
            self.limits.admin_ttl
        } else if id.host().is_some() {
            self.limits.host_ttl
        } else {
            self.limits.svid_ttl
        };
        requested.map_or(longest, |requested| requested.clamp(self.limits.svid_ttl_min.min(longest), longest))
    }

    /// Records the request in the CA log, then signs the entry.
    async fn record_and_sign(&self, request: IssueRequest) -> Result<Certificate, IssueError> {
        let leaf_index = self.commit(request).await?;
        let ca = self.ca.clone();
        let leaf = self.run_blocking(move || ca.sign(leaf_index)).await??;
        let record = self.ca_log.issued(leaf_index)?.ok_or(SignError::NotIssued(leaf_index))?;
        let serial = const_hex::encode(record.serial);
        info!(spiffe_id = %record.spiffe_id, serial, %leaf_index, index = record.log_index, "certificate issued");
        let mut roots: Vec<_> = self.ca_log.trusted_cas()?;
        // The root of the signing CA comes first.
        roots.sort_by_key(|one| one.issuer_key_id != record.issuer_key_id);
        let issuing =
            roots.first().filter(|one| one.issuer_key_id == record.issuer_key_id).ok_or(SignError::NotOurKey)?;
        let parents = issuing.parents().to_vec();
        let issuing = issuing.issuing.clone();
        Ok(Certificate { record, leaf, issuing, parents, roots: roots.into_iter().map(|one| one.root).collect() })
    }

    async fn commit(&self, request: IssueRequest) -> Result<LeafIndex, IssueError> {
        // The oldest CA signs a server's certificate, because an administrator or a stopped proxy may trust only that
        // CA's root.
        let by_oldest = is_server(&request.spiffe_id);
        let renewed = if let Caller::Certificate(_, serial) = request.caller { Some(serial) } else { None };
        let is_renewable = request.caller.gets_renewable(&request.spiffe_id);
        let new_serial = || {
            random_serial().map(|random| match &renewed {
                Some(renewed) => in_lineage_of(renewed, random),
                None if is_renewable => random,
                None => as_unrenewable(random),
            })
        };
        let mut issue = Issue {
            time: Time::now(),
            issuer_key_id: self.issuer_key_id(by_oldest)?,
            caller: request.caller,
            spiffe_id: request.spiffe_id,
            dns: request.dns,
            ips: request.ips,
            spki: request.spki,
            serial: new_serial()?,
            ttl_seconds: u32::try_from(request.ttl.as_secs()).unwrap_or(u32::MAX),
        };
        for _ in 1..SERIAL_ATTEMPTS {
            match self.propose(issue.clone()).await {
                Err(IssueError::Rejected(Rejection::SerialTaken)) => issue.serial = new_serial()?,
                // Another CA has become active in the meantime.
                Err(IssueError::Rejected(Rejection::WrongIssuer))
                    if self.issuer_key_id(by_oldest)? != issue.issuer_key_id =>
                {
                    issue.issuer_key_id = self.issuer_key_id(by_oldest)?;
                }
                result => return result,
            }
        }
        self.propose(issue).await
    }

    fn issuer_key_id(&self, by_oldest: bool) -> Result<[u8; 20], IssueError> {
        if by_oldest { self.oldest_ca().map(|one| one.issuer_key_id) } else { Ok(self.ca_init()?.issuer_key_id) }
    }

    /// The CA whose root all clients trust. It signs the certificates of the servers.
    ///
    /// # Errors
    /// [`Rejection::NoCa`] before the CA is initialized, or the CA log's error.
    pub fn oldest_ca(&self) -> Result<TrustedCa, IssueError> {
        self.ca_log.trusted_cas()?.into_iter().next().ok_or(IssueError::Rejected(Rejection::NoCa))
    }

    async fn propose(&self, issue: Issue) -> Result<LeafIndex, IssueError> {
        match self.log.propose(CaLogCommand::Issue(issue)).await?? {
            CaLogResponse::Issued(leaf_index) => Ok(leaf_index),
            _ => Err(IssueError::Interrupted),
        }
    }

    fn ca_init(&self) -> Result<CaInit, IssueError> {
        self.ca_log.ca_init()?.ok_or(IssueError::Rejected(Rejection::NoCa))
    }

    fn acquire_permit(&self) -> Result<SemaphorePermit<'_>, IssueError> {
        self.requests.try_acquire().map_err(|_| IssueError::Busy)
    }

    /// Runs cryptography on the blocking thread pool.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, IssueError> {
        let _core = self.crypto.acquire().await.map_err(|_| IssueError::Interrupted)?;
        tokio::task::spawn_blocking(work).await.map_err(|_| IssueError::Interrupted)
    }
}

#[cfg(test)]
mod tests;
