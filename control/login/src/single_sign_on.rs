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

use axum::{
    Form, Json,
    extract::{
        Query, State,
        rejection::{FormRejection, JsonRejection, QueryRejection},
    },
    response::{Html, IntoResponse, Redirect, Response},
};
use client::{Get, Op, Put};
use compiler::Snapshot;
use control::{Login, store_status};
use http::{HeaderMap, StatusCode, Uri, header};
use oidc::{Claims, Cookies, LoginError, Origin, Seal, Tokens};
use proto::route::OidcClient;
use rcgen::{CertificateParams, KeyPair};
use resources::kinds::single_sign_on::SingleSignOn;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tls::PeerInfo;
use tonic::Status;

use super::{
    access::{cookie, cookie_name},
    error::ApiError,
};
use crate::{
    Observer,
    sessions::{SESSION_TTL, if_unchanged},
};

pub(crate) use refresh::refresh_logins;

pub(super) const CALLBACK_PATH: &str = "/v1/login/callback";
const TICKET_PURPOSE: &str = "login ticket";
const TICKET_SECONDS: u64 = 60;
const FORM_PURPOSE: &str = "login confirmation";
/// The key prefix of the tokens of logins whose ticket is not used yet.
const PENDING_PREFIX: &str = "/mesh/pending-logins/";
/// The time that a person has to type the code.
const PENDING_TTL: Duration = Duration::from_mins(10);

/// The query of `GET /v1/login`. It is empty for the dashboard.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Requester {
    /// The port of the command on loopback.
    port: Option<u16>,
    /// The [`csr_hash`] of the command.
    csr: String,
}

/// The body of `POST /v1/login/certificate`.
#[derive(Deserialize, Serialize)]
pub struct CertificateRequest {
    /// From the browser's request to the command.
    pub ticket: String,
    /// PEM.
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
pub(super) struct Confirmation {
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
    fn of(shared: &Observer) -> Result<Self, Status> {
        let missing = || Status::not_found("this mesh has no SingleSignOn");
        let snapshot = shared.clients.config_store.snapshot().ok_or_else(missing)?;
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

/// The URL that starts a login; null without single sign-on.
pub(super) async fn url(State(shared): State<Arc<Observer>>) -> Json<Option<String>> {
    Json(Settings::of(&shared).ok().map(|settings| format!("{}/v1/login", settings.origin)))
}

pub(super) async fn start(
    State(shared): State<Arc<Observer>>,
    headers: HeaderMap,
    requester: Result<Query<Requester>, QueryRejection>,
) -> Result<Response, ErrorPage> {
    let settings = Settings::of(&shared)?;
    let mut cookies = settings.cookies(&headers);
    let client = shared.identity_providers.client(&settings.client).await?;
    let url = client.start(CALLBACK_PATH, requester?.0, &mut cookies, &shared.sessions)?;
    Ok((cookies.changes, Redirect::to(&url)).into_response())
}

pub(super) async fn finish(
    State(shared): State<Arc<Observer>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorPage> {
    let settings = Settings::of(&shared)?;
    let mut cookies = settings.cookies(&headers);
    let redirect = oidc::Redirect::<Requester>::parse(uri.query().unwrap_or_default(), &cookies, &shared.sessions);
    let client = shared.identity_providers.client(&settings.client).await?;
    let finished = Box::pin(client.finish(&redirect)).await;
    let tokens = match finished {
        Err(error) if error.is_outdated_callback() => {
            let url = client.restart(CALLBACK_PATH, redirect, &mut cookies, &shared.sessions).ok_or(error)?;
            return Ok((cookies.changes, Redirect::to(&url)).into_response());
        }
        result => result?,
    };
    let login = settings.login(settings.person(&tokens.claims())?)?;
    if let Some(Requester { port: Some(port), csr }) = redirect.into_context() {
        let admitted = shared.login_rate.lock().take(&login.name, 1, Instant::now());
        admitted.map_err(|_| Status::resource_exhausted("you have logged in too often: try again in a minute"))?;
        let key = format!("{PENDING_PREFIX}{:032x}", rand::random::<u128>());
        store_sealed(&shared, &key, &tokens, PENDING_TTL).await?;
        let sealed = shared.sessions.seal(FORM_PURPOSE, &(key, port, csr), oidc::now() + PENDING_TTL.as_secs());
        return Ok(confirmation_page(StatusCode::OK, &sealed, ""));
    }
    let csr = KeyPair::generate().and_then(|key| CertificateParams::default().serialize_request(&key)?.pem());
    let csr = csr.map_err(|error| Status::internal(error.to_string()))?;
    let (_, peer) = issue(&shared, &login, csr, tokens).await?;
    let session = shared.sessions.begin(&peer, SESSION_TTL, false)?;
    let cookie =
        cookie(&cookie_name(&headers, &uri), &session, SESSION_TTL.as_secs(), settings.origin.starts_with("https://"));
    // Only the dashboard's own script can read the fragment.
    let page =
        format!("{}/dashboard/#csrf={}", settings.origin, shared.sessions.csrf_token(&session).unwrap_or_default());
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&page)).into_response())
}

/// `sealed` is in base64, so it needs no escaping.
fn confirmation_page(status: StatusCode, sealed: &str, error: &'static str) -> Response {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; frame-ancestors 'none'"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    let page = format!(include_str!("login/confirm.html"), login = sealed, error = error);
    (status, headers, Html(page)).into_response()
}

/// Sends the browser to the command with a ticket, if the person has typed the command's code.
pub(super) async fn confirm(
    State(shared): State<Arc<Observer>>,
    form: Result<Form<Confirmation>, FormRejection>,
) -> Result<Response, ErrorPage> {
    let Form(Confirmation { login, code }) = form.map_err(|_| LoginError::State)?;
    let (key, port, csr): (String, u16, String) =
        shared.sessions.open(FORM_PURPOSE, &login).ok_or(LoginError::State)?;
    if !code.replace(['-', ' '], "").eq_ignore_ascii_case(&confirmation_code(&csr).replace('-', "")) {
        return Ok(confirmation_page(StatusCode::FORBIDDEN, &login, "That is not the code of this login."));
    }
    let ticket = shared.sessions.seal(&format!("{TICKET_PURPOSE} {csr}"), &key, oidc::now() + TICKET_SECONDS);
    Ok(Redirect::to(&format!("http://127.0.0.1:{port}/?ticket={ticket}")).into_response())
}

/// Stores a value for `ttl`. It is encrypted with its key as the purpose.
async fn store_sealed(shared: &Observer, key: &str, value: &impl Serialize, ttl: Duration) -> Result<(), Status> {
    let store = &shared.clients.store;
    let put = Put::new(key.to_owned(), shared.sessions.seal(key, value, u64::MAX));
    let lease = store.lease_grant(ttl, None).await.map_err(|error| store_status(&error))?;
    store.put(Put { lease: Some(lease.id), ..put }).await.map(drop).map_err(|error| store_status(&error))
}

/// Takes the tokens of a ticket out of the store. Only one call gets them, whichever member serves it.
async fn redeem(shared: &Observer, ticket: &str, csr: &str) -> Result<Option<Tokens>, client::ClientError> {
    let store = &shared.clients.store;
    let purpose = format!("{TICKET_PURPOSE} {}", csr_hash(csr));
    let Some(key) = shared.sessions.open::<String>(&purpose, ticket) else { return Ok(None) };
    let Some(kv) = store.get(Get::key(key.clone())).await?.kvs.pop() else { return Ok(None) };
    let is_first = if_unchanged(store, &kv, Op::delete(key.clone())).await?;
    Ok(shared.sessions.open(&key, &String::from_utf8_lossy(&kv.value)).filter(|_| is_first))
}

/// Issues the certificate of a login. Returns its chain with the roots, and its description.
async fn issue(
    shared: &Observer,
    login: &Login,
    csr: String,
    tokens: Tokens,
) -> Result<(Vec<String>, PeerInfo), Status> {
    let chain = shared.ca_log.issue(login, csr).await?;
    let without_roots = chain[..chain.len().saturating_sub(1)].concat();
    let certificates = tls::certificates(without_roots.as_bytes(), "the new chain")
        .map_err(|error| Status::internal(error.to_string()))?;
    let peer = PeerInfo::in_mesh(([0; 4], 0).into(), &certificates);
    refresh::keep(shared, &peer, tokens).await?;
    Ok((chain, peer))
}

pub(super) async fn certificate(
    State(shared): State<Arc<Observer>>,
    body: Result<Json<CertificateRequest>, JsonRejection>,
) -> Result<Json<CertificateResponse>, ApiError> {
    let Json(CertificateRequest { ticket, csr }) = body?;
    let tokens = redeem(&shared, &ticket, &csr).await.map_err(|error| store_status(&error))?.ok_or_else(|| {
        ApiError::new(StatusCode::UNAUTHORIZED, "the ticket was already used, has expired, or is for another CSR")
    })?;
    let settings = Settings::of(&shared)?;
    let login = settings.login(settings.person(&tokens.claims())?)?;
    let (chain, _) = issue(&shared, &login, csr, tokens).await?;
    let servers = shared.directory.servers().into_values().map(|server| server.address).collect();
    Ok(Json(CertificateResponse { login, chain, servers }))
}

/// An error that a person reads in a browser.
pub(super) struct ErrorPage(ApiError);

impl<E: Into<ApiError>> From<E> for ErrorPage {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl From<LoginError> for ApiError {
    fn from(error: LoginError) -> Self {
        Self::new(error.status(), error.to_string())
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        (self.0.status, format!("Cannot log in: {}.\n", self.0.text)).into_response()
    }
}
