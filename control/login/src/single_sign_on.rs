//! Single sign-on: a login at the provider of the `SingleSignOn`, for the dashboard and for `meshstore login`.
//!
//! - Either login gets a certificate: see [`control::Login`]. For a browser, the member starts a session with that
//!   certificate, and discards its key.
//! - The command line uses the same client and redirect URI. The browser then carries a ticket to the command's port on
//!   loopback (RFC 8252). The ticket is valid once, and only for the command's CSR.
//! - Another user of the machine could send a link with its own port and CSR. So the browser gets the ticket only after
//!   the person has typed the code that the command shows (RFC 8252, section 8.6).

mod refresh;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{Client, Get, Op, Put};
use compiler::Snapshot;
use control::{ConfigStore, Directory, Login, SharedCertificateLog, store_status};
use http::{HeaderMap, header};
use oidc::{Claims, Cookies, LoginError, Origin, Providers, Seal, Tokens};
use parking_lot::Mutex;
use proto::route::OidcClient;
use rcgen::{CertificateParams, KeyPair};
use resources::kinds::single_sign_on::SingleSignOn;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tls::PeerInfo;
use tonic::Status;
use types::{RateLimiter, TrustDomain};

use crate::{
    Config,
    sessions::{SESSION_TTL, Sessions, if_unchanged},
};

pub(crate) use refresh::refresh_logins;

/// The path of the redirect URI, below the URL of the dashboard.
pub const CALLBACK_PATH: &str = "/v1/login/callback";
const TICKET_PURPOSE: &str = "login ticket";
const TICKET_SECONDS: u64 = 60;
const FORM_PURPOSE: &str = "login confirmation";
/// The key prefix of the tokens of logins whose ticket is not used yet.
const PENDING_PREFIX: &str = "/mesh/pending-logins/";
/// The time that a person has to type the code.
const PENDING_TTL: Duration = Duration::from_mins(10);
/// How often a person can run `meshstore login` through one member. Each time is a write to the store.
const LOGINS_PER_MINUTE: u64 = 10;

/// A member as the OIDC client of the identity provider. Any member can continue a login that another one has
/// started.
pub struct RelyingParty {
    sessions: Arc<Sessions>,
    store: Client,
    config_store: ConfigStore,
    directory: Directory,
    ca_log: SharedCertificateLog,
    trust_domain: TrustDomain,
    providers: Providers,
    /// The logins of the command line that each person has begun.
    login_rate: Mutex<RateLimiter<String>>,
}

/// How the browser continues a login.
pub enum NextStep {
    /// The browser goes to the identity provider, or to the command on loopback.
    Redirect {
        /// The value of `Location`.
        url: String,
        /// The `Set-Cookie` headers, which bind the login to this browser.
        set_cookies: HeaderMap,
    },
    /// The browser shows the form for a [`Confirmation`].
    AskForCode {
        /// The form's hidden field, in base64.
        login: String,
        /// Whether the person has just typed another code.
        was_wrong: bool,
    },
    /// The person has signed in.
    OpenDashboard {
        /// The URL of the dashboard, without a path.
        origin: String,
        /// The token of the new session.
        session: String,
    },
}

/// Why a login cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum SignOnError {
    /// The identity provider has failed or refused, or the browser's state is invalid.
    #[error(transparent)]
    Oidc(#[from] LoginError),
    /// The mesh has refused the person, or its store or CA has failed.
    #[error(transparent)]
    Mesh(#[from] Status),
}

/// The query of `GET /v1/login`. It is empty for the dashboard.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Requester {
    /// The port of the command on loopback.
    port: Option<u16>,
    /// The [`csr_hash`] of the command.
    csr: String,
}

/// The body of `POST /v1/login/certificate`.
#[derive(Deserialize, Serialize)]
pub struct CertificateRequest {
    /// The ticket that the browser has passed to the command.
    pub ticket: String,
    /// The command's CSR, in PEM.
    pub csr: String,
}

/// The response to a [`CertificateRequest`].
#[derive(Deserialize, Serialize)]
pub struct CertificateResponse {
    /// The person, and its access.
    pub login: Login,
    /// Each certificate of the chain, and then all roots. All are PEM.
    pub chain: Vec<String>,
    /// `HOST:PORT` of the control plane port of each member.
    pub servers: Vec<String>,
}

/// Names a CSR in PEM, as the parameter `csr` of `GET /v1/login`.
pub fn csr_hash(csr: &str) -> String {
    const_hex::encode(Sha256::digest(csr))
}

/// The code that the command shows for its [`csr_hash`], such as `3F0A-91BC-77D2`. It has 48 bits, so that an attacker
/// finds no CSR with the same code while a login lasts.
pub fn confirmation_code(csr_hash: &str) -> String {
    let digits = const_hex::encode_upper(Sha256::digest(csr_hash));
    format!("{}-{}-{}", &digits[..4], &digits[4..8], &digits[8..12])
}

/// The body of `POST /v1/login/confirm`.
#[derive(Deserialize)]
pub struct Confirmation {
    /// The key of the tokens, the port and the CSR's hash, sealed. It is also the form's CSRF token.
    login: String,
    code: String,
}

/// The current configuration.
struct Settings {
    snapshot: Snapshot,
    spec: SingleSignOn,
    client: OidcClient,
    origin: String,
}

impl Settings {
    fn of(config_store: &ConfigStore) -> Result<Self, Status> {
        let missing = || Status::not_found("this mesh has no SingleSignOn");
        let snapshot = config_store.snapshot().ok_or_else(missing)?;
        let spec = snapshot
            .get(&SingleSignOn::id())
            .and_then(|stored| stored.spec::<SingleSignOn>())
            .ok_or_else(missing)?
            .clone();
        let client = spec.oidc.registration(spec.secret().and_then(|id| snapshot.get(&id)?.spec()));
        Ok(Self { origin: spec.dashboard_url.trim_end_matches('/').to_owned(), snapshot, spec, client })
    }

    fn cookies(&self, headers: &HeaderMap) -> Cookies {
        Cookies::new(
            Origin(self.origin.clone()),
            headers.get_all(header::COOKIE).iter().map(http::HeaderValue::as_bytes),
        )
    }

    /// The name and the groups in a person's claims.
    fn person(&self, claims: &Claims) -> Result<(String, BTreeSet<String>), Status> {
        let claim = self.spec.username_claim.as_deref().unwrap_or("email");
        let name = claims.get(claim).and_then(Value::as_str).filter(|name| !name.is_empty()).ok_or_else(|| {
            Status::permission_denied(format!("the provider has sent no verified claim {claim:?}: check the scopes and the usernameClaim of the SingleSignOn"))
        })?;
        // Without an `@`, the name could pass for that of a certificate or a controller in the history.
        let prefix = if name.contains('@') { "" } else { "oidc:" };
        let groups = claims.get(self.spec.groups_claim.as_deref().unwrap_or("groups")).unwrap_or(&Value::Null);
        let groups = groups.as_array().into_iter().flatten().chain([groups]).filter_map(Value::as_str);
        Ok((format!("{prefix}{:.256}", types::printable(name)), groups.map(str::to_owned).collect()))
    }

    fn login(&self, (name, groups): (String, BTreeSet<String>)) -> Result<Login, Status> {
        Login::of_groups(&self.snapshot, name.clone(), &groups).ok_or_else(|| {
            Status::permission_denied(format!("{name} has no role in this mesh: neither the SingleSignOn nor an EditorGrant names one of the groups {groups:?}"))
        })
    }
}

impl RelyingParty {
    pub(crate) fn new(config: Config, sessions: Arc<Sessions>) -> Self {
        let Config { store, config_store, directory, ca_log, credentials, limits, .. } = config;
        Self {
            sessions,
            store,
            config_store,
            directory,
            ca_log,
            trust_domain: credentials.trust_domain(),
            providers: Providers::default(),
            login_rate: Mutex::new(RateLimiter::new(LOGINS_PER_MINUTE, Duration::from_mins(1), limits.sessions_max)),
        }
    }

    /// The URL that starts a login; `None` without single sign-on.
    pub fn start_url(&self) -> Option<String> {
        Settings::of(&self.config_store).ok().map(|settings| format!("{}/v1/login", settings.origin))
    }

    /// Sends the browser to the identity provider. `headers`: those of the browser's request.
    pub async fn start(&self, requester: Requester, headers: &HeaderMap) -> Result<NextStep, SignOnError> {
        let settings = Settings::of(&self.config_store)?;
        let mut cookies = settings.cookies(headers);
        let client = self.providers.client("", &settings.client).await?;
        let url = client.start(CALLBACK_PATH, requester, &mut cookies, &*self.sessions)?;
        Ok(NextStep::Redirect { url, set_cookies: cookies.changes })
    }

    /// Continues a login when the provider has sent the browser back to [`CALLBACK_PATH`], with this query.
    pub async fn finish(&self, query: &str, headers: &HeaderMap) -> Result<NextStep, SignOnError> {
        let settings = Settings::of(&self.config_store)?;
        let mut cookies = settings.cookies(headers);
        let redirect = oidc::Redirect::<Requester>::parse(query, &cookies, &*self.sessions);
        let client = self.providers.client("", &settings.client).await?;
        let finished = Box::pin(client.finish(&redirect)).await;
        let tokens = match finished {
            Err(error) if error.is_outdated_callback() => {
                let url = client.restart(CALLBACK_PATH, redirect, &mut cookies, &*self.sessions).ok_or(error)?;
                return Ok(NextStep::Redirect { url, set_cookies: cookies.changes });
            }
            result => result?,
        };
        let login = settings.login(settings.person(&tokens.claims())?)?;
        if let Some(Requester { port: Some(port), csr }) = redirect.into_context() {
            let admitted = self.login_rate.lock().take(&login.name, 1, Instant::now());
            admitted.map_err(|_| Status::resource_exhausted("you have logged in too often: try again in a minute"))?;
            let key = format!("{PENDING_PREFIX}{:032x}", rand::random::<u128>());
            self.store_sealed(&key, &tokens, PENDING_TTL).await?;
            let login = self.sessions.seal(FORM_PURPOSE, &(key, port, csr), oidc::now() + PENDING_TTL.as_secs());
            return Ok(NextStep::AskForCode { login, was_wrong: false });
        }
        let csr = KeyPair::generate().and_then(|key| CertificateParams::default().serialize_request(&key)?.pem());
        let csr = csr.map_err(|error| Status::internal(error.to_string()))?;
        let (_, peer) = self.issue(&login, csr, tokens).await?;
        let session = self.sessions.begin(&peer, SESSION_TTL, false)?;
        Ok(NextStep::OpenDashboard { origin: settings.origin, session })
    }

    /// Sends the browser to the command with a ticket, if the person has typed the command's code.
    pub fn confirm(&self, Confirmation { login, code }: Confirmation) -> Result<NextStep, SignOnError> {
        let (key, port, csr): (String, u16, String) =
            self.sessions.open(FORM_PURPOSE, &login).ok_or(LoginError::State)?;
        if !code.replace(['-', ' '], "").eq_ignore_ascii_case(&confirmation_code(&csr).replace('-', "")) {
            return Ok(NextStep::AskForCode { login, was_wrong: true });
        }
        let ticket = self.sessions.seal(&format!("{TICKET_PURPOSE} {csr}"), &key, oidc::now() + TICKET_SECONDS);
        let url = format!("http://127.0.0.1:{port}/?ticket={ticket}");
        Ok(NextStep::Redirect { url, set_cookies: HeaderMap::new() })
    }

    /// Exchanges the command's ticket for a certificate, once.
    pub async fn certificate(&self, request: CertificateRequest) -> Result<CertificateResponse, Status> {
        let CertificateRequest { ticket, csr } = request;
        let tokens = self.redeem(&ticket, &csr).await.map_err(|error| store_status(&error))?;
        let tokens = tokens.ok_or_else(|| {
            Status::unauthenticated("the ticket was already used, has expired, or is for another CSR")
        })?;
        let settings = Settings::of(&self.config_store)?;
        let login = settings.login(settings.person(&tokens.claims())?)?;
        let (chain, _) = self.issue(&login, csr, tokens).await?;
        let servers = self.directory.servers().into_values().map(|server| server.address).collect();
        Ok(CertificateResponse { login, chain, servers })
    }

    /// Stores a value for `ttl`. It is encrypted with its key as the purpose.
    async fn store_sealed(&self, key: &str, value: &impl Serialize, ttl: Duration) -> Result<(), Status> {
        let store = &self.store;
        let put = Put::new(key.to_owned(), self.sessions.seal(key, value, u64::MAX));
        let lease = store.lease_grant(ttl, None).await.map_err(|error| store_status(&error))?;
        store.put(Put { lease: Some(lease.id), ..put }).await.map(drop).map_err(|error| store_status(&error))
    }

    /// Takes the tokens of a ticket out of the store. Only one call gets them, whichever member serves it.
    async fn redeem(&self, ticket: &str, csr: &str) -> Result<Option<Tokens>, client::ClientError> {
        let store = &self.store;
        let purpose = format!("{TICKET_PURPOSE} {}", csr_hash(csr));
        let Some(key) = self.sessions.open::<String>(&purpose, ticket) else { return Ok(None) };
        let Some(kv) = store.get(Get::key(key.clone())).await?.kvs.pop() else { return Ok(None) };
        let is_first = if_unchanged(store, &kv, Op::delete(key.clone())).await?;
        Ok(self.sessions.open(&key, &String::from_utf8_lossy(&kv.value)).filter(|_| is_first))
    }

    /// Issues the certificate of a login. Returns its chain with the roots, and its description.
    async fn issue(&self, login: &Login, csr: String, tokens: Tokens) -> Result<(Vec<String>, PeerInfo), Status> {
        let chain = self.ca_log.issue(login, csr).await?;
        let without_roots = chain[..chain.len().saturating_sub(1)].concat();
        let certificates = tls::certificates(without_roots.as_bytes(), "the new chain")
            .map_err(|error| Status::internal(error.to_string()))?;
        let peer = PeerInfo::in_mesh(([0; 4], 0).into(), &certificates);
        refresh::keep(self, &peer, tokens).await?;
        Ok((chain, peer))
    }
}
