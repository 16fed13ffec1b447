//! Finds the user of a route that requires a login, or sends the browser to the identity provider.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    header::{CACHE_CONTROL, COOKIE, LOCATION},
};
use message::{Headers, RequestHead, known::HOST};
use oidc::{Cookies, LoginError, Origin};
use xds::{DenialReason, LocalReply, LoggedIn, Login, RequestView, is_preflight};

use crate::{
    http::{
        connection::HttpConnection,
        exchange::{Exchange, Flow},
        reply::Failure,
    },
    login::{Browser, CALLBACK_PATH, LOGOUT_PATH},
};

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
/// The response code details of a redirect to or from the identity provider.
const REDIRECT_DETAILS: &str = "login_redirect";

/// This step comes before the filters, so that authorization policies see the user's claims.
pub(in crate::http) fn authenticate(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, snapshot, routed, .. } = exchange;
    if [CALLBACK_PATH, LOGOUT_PATH].contains(&head.uri.path()) {
        let host = head.headers.get_str(HOST).unwrap_or_default();
        let logins = snapshot.route_table(&connection.config.routes, host).map(|table| table.logins(host));
        if let Some(logins) = logins.filter(|logins| !logins.is_empty()) {
            return Flow::Wait(Box::pin(serve_own_path(connection, head, logins)));
        }
    }
    let Some(routed) = routed.as_ref().filter(|routed| routed.route.host_has_login) else { return Flow::Continue };
    match routed.route.filters.login() {
        // A preflight request has no cookies. A CORS policy may respond to it, and otherwise the route's filter denies it.
        Some(login) if !is_preflight(head) => Flow::Wait(Box::pin(find_user(connection, head, login.clone()))),
        _ => {
            remove_own_cookies(&mut head.headers);
            Flow::Continue
        }
    }
}

/// Denies a request that a filter has moved from a route with a login to a route without one. The owner of the first route
/// chooses its provider and knows its cookie secret, so those claims prove nothing to another route.
pub(super) fn check_new_route(Exchange { head, routed, .. }: &Exchange) -> Result<(), Failure> {
    let has_login = routed.as_ref().is_none_or(|routed| routed.route.filters.login().is_some());
    match head.extensions.get::<LoggedIn>() {
        Some(user) if !has_login => Err(Failure::Filter(Box::new(user.login.denial()))),
        _ => Ok(()),
    }
}

async fn serve_own_path(
    connection: &HttpConnection,
    head: &RequestHead,
    logins: Vec<Arc<Login>>,
) -> Result<(), Failure> {
    let mut browser = browser(connection, head);
    let next = if head.uri.path() == CALLBACK_PATH {
        Some(browser.finish(&logins, head.uri.query().unwrap_or_default()).await?)
    } else {
        browser.log_out(&logins).await?
    };
    Err(with_cookies(next.map_or_else(|| LocalReply::new(StatusCode::OK, "You are logged out."), redirect), browser))
}

async fn find_user(connection: &HttpConnection, head: &mut RequestHead, login: Arc<Login>) -> Result<(), Failure> {
    let mut browser = browser(connection, head);
    if let Some((tokens, ends)) = browser.valid_session(&login).await.map_err(|error| failure(&error, Some(&login)))? {
        remove_own_cookies(&mut head.headers);
        let claims = Arc::new(tokens.claims().into());
        let ends = UNIX_EPOCH.checked_add(Duration::from_secs(ends)).unwrap_or(UNIX_EPOCH);
        LoggedIn { login, claims, ends, id_token: tokens.id_token, cookies: browser.cookies.changes }.attach(head);
        return Ok(());
    }
    // A script cannot show the provider's page, and a redirect would lose the body of a form.
    let is_navigation = [Method::GET, Method::HEAD].contains(&head.method)
        && head.headers.get_str(SEC_FETCH_MODE).is_none_or(|mode| mode == "navigate");
    if !is_navigation {
        return Err(Failure::Filter(Box::new(login.denial())));
    }
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    let url = Box::pin(browser.start(&login, target)).await.map_err(|error| failure(&error, Some(&login)))?;
    let reply = redirect(url).denying(DenialReason::LoginRequired, REDIRECT_DETAILS);
    Err(with_cookies(reply.with_source(login.source.clone()), browser))
}

fn browser<'a>(connection: &'a HttpConnection, head: &RequestHead) -> Browser<'a> {
    let RequestView { scheme, authority, .. } = RequestView::new(head, &connection.downstream.info);
    let origin = |authority: &str| Origin(format!("{scheme}://{}", authority.to_ascii_lowercase()));
    let cookies = Cookies::new(origin(xds::PublicAuthority::of(head)), head.headers.get_all(COOKIE));
    Browser { shared: &connection.shared.logins, cookies, routed_origin: origin(authority) }
}

/// An endpoint could replay them on another route, and many servers reject headers of their size.
fn remove_own_cookies(headers: &mut Headers) {
    let pairs = headers.get_all(COOKIE).flat_map(|header| header.split(|byte| *byte == b';'));
    let others =
        pairs.filter(|pair| !Cookies::is_own(pair)).map(<[u8]>::trim_ascii).collect::<Vec<_>>().join(&b"; "[..]);
    headers.remove(COOKIE);
    if !others.is_empty() {
        headers.insert(COOKIE, others);
    }
}

fn redirect(url: String) -> LocalReply {
    let headers = HeaderValue::try_from(url).into_iter().map(|url| (LOCATION, url)).collect();
    LocalReply { headers, details: Some(REDIRECT_DETAILS.into()), ..LocalReply::new(StatusCode::FOUND, "") }
}

fn with_cookies(mut reply: LocalReply, browser: Browser<'_>) -> Failure {
    reply.headers.extend(browser.cookies.changes);
    reply.headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Failure::Filter(Box::new(reply))
}

impl From<LoginError> for Failure {
    fn from(error: LoginError) -> Self {
        failure(&error, None)
    }
}

/// `login` is `None` on the gateway's own paths, which serve all logins of a host.
fn failure(error: &LoginError, login: Option<&Arc<Login>>) -> Failure {
    let details = format!("login_failed{{{}}}", error.to_string().replace(' ', "_"));
    // Only the access log says what the gateway has found in its network.
    let body = match error {
        LoginError::Unavailable(_) => "The identity provider is unavailable.".to_owned(),
        error => format!("Cannot log in: {error}."),
    };
    let reply = LocalReply { status: error.status(), body: body.into(), ..LocalReply::default() };
    let source = login.and_then(|login| login.source.clone());
    Failure::Filter(Box::new(reply.denying(DenialReason::LoginFailed, details).with_source(source)))
}
