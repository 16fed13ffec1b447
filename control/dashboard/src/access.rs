//! Authentication and CSRF protection of the API.
//!
//! - A browser has the session's token in an `HttpOnly`, `SameSite=Strict` cookie. A script sends it as
//!   `Authorization: Bearer TOKEN`.
//! - A request with an unsafe method needs JSON or the header `x-requested-with`, which cross-site forms cannot send.

use std::sync::Arc;

use axum::{
    Json,
    extract::{Request, State, rejection::JsonRejection},
    middleware::Next,
    response::{IntoResponse, Response},
};
use control::{Caller, Namespaces};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header, request::Parts};
use serde::Deserialize;
use tls::PeerInfo;
use types::UserRole;

use super::error::ApiError;
use crate::metrics::{ALERT_METRICS, SLO_METRICS};
use crate::{
    Observer,
    sessions::{SESSION_TTL, SignOutError},
};

/// Whether the request arrived over TLS.
#[derive(Clone, Copy, Debug)]
pub(super) struct OverTls(pub(super) bool);

/// The user of a request, and the token of its session. Both are `None` where the dashboard allows anonymous access.
#[derive(Clone, Debug, Default)]
pub(super) struct SignedIn {
    pub(super) user: Option<Caller>,
    pub(super) session: Option<String>,
    /// Whether the request has the session's CSRF token, and its user is at least an editor.
    pub(super) may_write: bool,
}

impl SignedIn {
    pub(super) fn namespaces(&self) -> &Namespaces {
        self.user.as_ref().map_or(&Namespaces::All, Caller::namespaces)
    }

    /// The user, if the request may make changes.
    pub(super) fn writer(self) -> Result<Caller, ApiError> {
        let text = "this session is read-only: sign in as an editor or administrator, in a browser";
        self.user.filter(|_| self.may_write).ok_or_else(|| ApiError::new(StatusCode::FORBIDDEN, text))
    }
}

/// The header with a session's CSRF token: in the response to signing in, and in later requests.
const CSRF_TOKEN: HeaderName = HeaderName::from_static("x-csrf-token");

/// Allows Prometheus on the member's own host without a session. Elsewhere it needs the token of a session, since
/// metrics reveal the service graph.
pub(super) async fn require_loopback_or_session(
    shared: State<Arc<Observer>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    // A request on the port of the published dashboard has no peer.
    let is_open = shared.dashboard.open_alert_metrics
        && request.extensions().get::<PeerInfo>().is_some()
        && [ALERT_METRICS, SLO_METRICS].contains(&request.uri().path());
    if is_open || is_from_loopback(&request) {
        return Ok(next.run(request).await);
    }
    let (head, body) = request.into_parts();
    shared.signed_in(&head).await?.namespaces().require("")?;
    Ok(next.run(Request::from_parts(head, body)).await)
}

/// Rejects requests without a session, and adds [`SignedIn`] to the others.
pub(super) async fn require_session(
    State(shared): State<Arc<Observer>>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let is_open = shared.dashboard.open_on_loopback && is_from_loopback(&request);
    let (head, body) = request.into_parts();
    let signed_in = if is_open { SignedIn::default() } else { shared.signed_in(&head).await? };
    let mut request = Request::from_parts(head, body);
    request.extensions_mut().insert(signed_in);
    if !request.method().is_safe() && !is_csrf_safe(request.headers()) {
        let text = "send JSON, or the header 'x-requested-with: meshstore'";
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    Ok(next.run(request).await)
}

/// Whether the request cannot come from a cross-site form.
fn is_csrf_safe(headers: &HeaderMap) -> bool {
    let is_json = |content: &HeaderValue| content.as_bytes().starts_with(b"application/json");
    headers.contains_key("x-requested-with") || headers.get(header::CONTENT_TYPE).is_some_and(is_json)
}

impl Observer {
    async fn signed_in(&self, Parts { headers, uri, .. }: &Parts) -> Result<SignedIn, ApiError> {
        let session = session(headers, uri).unwrap_or_default().to_owned();
        let user = self.sessions.user(&session).await.ok_or_else(|| {
            let text = "sign in first: 'meshstore dashboard' prints a link, and 'meshstore dashboard --token' a token for scripts";
            ApiError::new(StatusCode::UNAUTHORIZED, text)
        })?;
        let may_write = user.user().is_some_and(|(role, _)| role >= UserRole::Editor)
            && headers.get(CSRF_TOKEN).is_some_and(|token| self.sessions.may_write(&session, token.as_bytes()));
        Ok(SignedIn { user: Some(user), session: Some(session), may_write })
    }
}

/// A gateway on this host forwards the requests of clients that may be anywhere.
fn is_from_loopback(request: &Request) -> bool {
    !request.headers().contains_key("x-forwarded-for")
        && request.extensions().get::<PeerInfo>().is_some_and(|peer| peer.addr.ip().to_canonical().is_loopback())
}

/// The token of a request.
fn session<'a>(headers: &'a HeaderMap, uri: &Uri) -> Option<&'a str> {
    let bearer = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let name = cookie_name(headers, uri);
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut cookies = cookies.flat_map(|value| value.split("; ")).filter_map(|cookie| cookie.split_once('='));
    bearer.or_else(|| cookies.find(|(one, _)| *one == name).map(|(_, token)| token))
}

/// Browsers send a cookie to all ports of a host. With the port in its name, the members on one host have one each.
pub(super) fn cookie_name(headers: &HeaderMap, uri: &Uri) -> String {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse::<http::uri::Authority>().ok());
    let port = uri.port_u16().or_else(|| host?.port_u16()).unwrap_or_default();
    format!("meshstore-{port}")
}

#[derive(Debug, Deserialize)]
pub(super) struct SignIn {
    token: String,
}

/// Exchanges the token of a link for a session.
pub(super) async fn sign_in(
    State(shared): State<Arc<Observer>>,
    axum::Extension(OverTls(secure)): axum::Extension<OverTls>,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Json<SignIn>, JsonRejection>,
) -> Result<Response, ApiError> {
    let Json(SignIn { token }) = body?;
    let accepted = shared.sessions.redeem(&token).await;
    let session = accepted.ok_or_else(|| {
        let text = "this link was already used or has expired: 'meshstore dashboard' prints a new one";
        ApiError::new(StatusCode::UNAUTHORIZED, text)
    })?;
    let cookie = cookie(&cookie_name(&headers, &uri), &session, SESSION_TTL.as_secs(), secure);
    let csrf_token = shared.sessions.csrf_token(&session).unwrap_or_default();
    let described = super::handlers::session(State(shared), axum::Extension(SignedIn::default())).await;
    Ok(([(header::SET_COOKIE, cookie), (CSRF_TOKEN, csrf_token)], described).into_response())
}

pub(super) async fn sign_out(
    State(shared): State<Arc<Observer>>,
    axum::Extension(OverTls(secure)): axum::Extension<OverTls>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let signed_out = match session(&headers, &uri) {
        Some(token) => shared.sessions.end(token).await,
        None => Ok(()),
    };
    let outcome = signed_out.map(|()| StatusCode::NO_CONTENT).map_err(|error| {
        let status = match error {
            SignOutError::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            SignOutError::Store(_) | SignOutError::Timeout => StatusCode::SERVICE_UNAVAILABLE,
        };
        ApiError::new(status, error.to_string())
    });
    // The browser deletes the cookie in any case.
    ([(header::SET_COOKIE, cookie(&cookie_name(&headers, &uri), "", 0, secure))], outcome).into_response()
}

pub(super) fn cookie(name: &str, token: &str, seconds: u64, secure: bool) -> String {
    let secure = if secure { "; Secure" } else { "" };
    format!("{name}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}")
}
