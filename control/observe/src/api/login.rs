//! Single sign-on: a login at the provider of the `SingleSignOn`, for the dashboard and for `meshstore login`.
//!
//! - Either login gets a certificate: see [`control::Login`]. For a browser, the member starts a session with that certificate, and
//!   discards its key.
//! - The command line uses the same client and redirect URI. The browser then carries a ticket to the command's port on loopback
//!   (RFC 8252). The ticket is valid only for the command's CSR.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    Json,
    extract::{
        Query, State,
        rejection::{JsonRejection, QueryRejection},
    },
    response::{IntoResponse, Redirect, Response},
};
use config::Snapshot;
use control::Login;
use http::{HeaderMap, StatusCode, Uri, header};
use oidc::{Claims, Cookies, LoginError, Origin, Seal};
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
use crate::{ObserveState, sessions::SESSION_TTL};

pub(super) const CALLBACK_PATH: &str = "/v1/login/callback";
const TICKET_PURPOSE: &str = "login ticket";
const TICKET_SECONDS: u64 = 60;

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

/// The current configuration.
struct Settings {
    snapshot: Snapshot,
    spec: SingleSignOn,
    client: OidcClient,
    origin: String,
}

impl Settings {
    fn of(shared: &ObserveState) -> Result<Self, Status> {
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
pub(super) async fn url(State(shared): State<Arc<ObserveState>>) -> Json<Option<String>> {
    Json(Settings::of(&shared).ok().map(|settings| format!("{}/v1/login", settings.origin)))
}

pub(super) async fn start(
    State(shared): State<Arc<ObserveState>>,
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
    State(shared): State<Arc<ObserveState>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorPage> {
    let settings = Settings::of(&shared)?;
    let redirect =
        oidc::Redirect::parse(uri.query().unwrap_or_default(), &settings.cookies(&headers), &shared.sessions);
    let redirect = redirect.ok_or(LoginError::State)?;
    let client = shared.identity_providers.client(&settings.client).await?;
    let (tokens, Requester { port, csr }) = Box::pin(client.finish(redirect)).await?;
    let login = settings.login(settings.person(&tokens.claims())?)?;
    if let Some(port) = port {
        let ticket = shared.sessions.seal(
            &format!("{TICKET_PURPOSE} {csr}"),
            &(login.name, login.groups),
            oidc::now() + TICKET_SECONDS,
        );
        return Ok(Redirect::to(&format!("http://127.0.0.1:{port}/?ticket={ticket}")).into_response());
    }
    let session = shared.sessions.begin(&issue_for_browser(&shared, &login).await?, SESSION_TTL, false)?;
    let cookie =
        cookie(&cookie_name(&headers, &uri), &session, SESSION_TTL.as_secs(), settings.origin.starts_with("https://"));
    // Only the dashboard's own script can read the fragment.
    let page =
        format!("{}/dashboard/#csrf={}", settings.origin, shared.sessions.csrf_token(&session).unwrap_or_default());
    Ok(([(header::SET_COOKIE, cookie)], Redirect::to(&page)).into_response())
}

async fn issue_for_browser(shared: &ObserveState, login: &Login) -> Result<PeerInfo, Status> {
    let csr = KeyPair::generate().and_then(|key| CertificateParams::default().serialize_request(&key)?.pem());
    let mut chain = shared.ca_log.issue(login, csr.map_err(|error| Status::internal(error.to_string()))?).await?;
    let _roots = chain.pop();
    let chain = tls::certificates(chain.concat().as_bytes(), "the new chain")
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(PeerInfo::in_mesh(([0; 4], 0).into(), &chain))
}

pub(super) async fn certificate(
    State(shared): State<Arc<ObserveState>>,
    body: Result<Json<CertificateRequest>, JsonRejection>,
) -> Result<Json<CertificateResponse>, ApiError> {
    let Json(CertificateRequest { ticket, csr }) = body?;
    let person = shared.sessions.open(&format!("{TICKET_PURPOSE} {}", csr_hash(&csr)), &ticket);
    let person = person
        .ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, "the ticket has expired, or is for another CSR"))?;
    let login = Settings::of(&shared)?.login(person)?;
    let chain = shared.ca_log.issue(&login, csr).await?;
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
