//! Finds the user of a route that requires a login, or sends the browser to the identity provider.

use std::sync::{Arc, LazyLock};

use filters::{BearerLogin, DenialReason, LocalReply, LoggedIn, Login, RequestView, is_preflight};
use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    header::{ACCEPT, CACHE_CONTROL, LOCATION},
};
use memchr::memmem::Finder;
use message::{
    Headers, RequestHead,
    known::{COOKIE, HOST},
};
use oidc::{Cookies, LoginError, Origin};
use proto::mesh::Outcome;
use xds::Route;

use crate::{
    http::{
        connection::HttpConnection,
        exchange::{Exchange, Flow, Routed},
        failure::Failure,
    },
    login::{Browser, CALLBACK_PATH, LOGOUT_PATH},
    snapshot::Snapshot,
};

const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
/// The response code details of a redirect to or from the identity provider.
const REDIRECT_DETAILS: &str = "login_redirect";

/// Stored in a request's extensions: the cookies of logins that span a domain, as in a `Cookie` header.
#[derive(Clone)]
struct DomainCookies(Vec<u8>);

/// Removes the domain cookies of logins, before any route, log, mirror or authorization service can read them. A
/// browser sends the cookie of a domain to the hosts of other namespaces, too.
pub(in crate::http) fn take_domain_cookies(exchange: &mut Exchange) -> Flow<'_> {
    static PREFIX: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(Cookies::DOMAIN_PREFIX));
    let head = &mut exchange.head;
    if head.headers.get_all(COOKIE).any(|header| PREFIX.find(header).is_some()) {
        let taken = take_cookies(&mut head.headers, Cookies::is_of_domain);
        head.extensions.insert(DomainCookies(taken));
    }
    Flow::Continue
}

/// Authenticates the user of a route that requires a login, and serves the login's callback and logout paths. This step
/// comes before the filters, so that authorization policies see the user's claims.
pub(in crate::http) fn authenticate(exchange: &mut Exchange) -> Flow<'_> {
    let Exchange { connection, head, record, snapshot, routed, .. } = exchange;
    if [CALLBACK_PATH, LOGOUT_PATH].contains(&head.uri.path()) {
        let host = head.headers.get_str(HOST).unwrap_or_default();
        let logins = snapshot.route_table(&connection.config.routes, host).map(|table| table.logins(host));
        let mut logins = logins.unwrap_or_default();
        let route = routed.as_ref().map(|routed| &*routed.route);
        logins.retain(|login| may_serve_own_path(connection, head, login, route));
        if !logins.is_empty() {
            return Flow::Wait(Box::pin(record.await_provider(serve_own_path(connection, head, logins))));
        }
    }
    let has_login = |routed: &&Routed| routed.route.host_has_login || has_login_on_another_port(snapshot, head);
    let Some(routed) = routed.as_ref().filter(has_login) else { return Flow::Continue };
    match routed.route.filters.login() {
        // A preflight request has no cookies. A CORS policy may respond to it, and otherwise the route's filter denies
        // it.
        Some(login) if !is_preflight(head) => {
            Flow::Wait(Box::pin(record.await_provider(find_user(connection, head, login.clone()))))
        }
        _ => {
            remove_own_cookies(&mut head.headers);
            Flow::Continue
        }
    }
}

/// Whether the request has the cookie of a login that another route table has for its host. A browser sends a host's
/// cookies to all its ports. The cookie of an unknown login passes, because a later gateway may have that login.
fn has_login_on_another_port(snapshot: &Snapshot, head: &RequestHead) -> bool {
    let mut pairs = head.headers.get_all(COOKIE).flat_map(|header| header.split(|byte| *byte == b';'));
    let host = || head.headers.get_str(HOST).unwrap_or_default();
    pairs.any(Cookies::is_own) && snapshot.routes.values().any(|table| table.has_login(host()))
}

/// Denies a request that a filter has moved from a route with a login to a route without one. The owner of the first
/// route chooses its provider and knows its cookie secret, so those claims prove nothing to another route.
pub(super) fn check_new_route(Exchange { head, routed, .. }: &Exchange) -> Result<(), Failure> {
    let has_login = routed.as_ref().is_none_or(|routed| routed.route.filters.login().is_some());
    match head.extensions.get::<LoggedIn>() {
        Some(user) if !has_login => Err(Failure::Filter(Box::new(user.login.denial()))),
        _ => Ok(()),
    }
}

/// On a shared host, a login takes a request from another namespace's route only if the request is for that login.
fn may_serve_own_path(connection: &HttpConnection, head: &RequestHead, login: &Login, route: Option<&Route>) -> bool {
    let is_own = |route: &Route| {
        ["", login.namespace()].contains(&route.namespace())
            || route.filters.login().is_some_and(|own| own.secret == login.secret)
    };
    if route.is_none_or(is_own) {
        true
    } else if head.uri.path() == CALLBACK_PATH {
        browser(connection, head).is_callback_of(login, head.uri.query().unwrap_or_default())
    } else {
        browser(connection, head).session(login).is_some()
    }
}

async fn serve_own_path(
    connection: &HttpConnection,
    head: &RequestHead,
    logins: Vec<Arc<Login>>,
) -> Result<(), Failure> {
    let mut browser = browser(connection, head);
    let failed = |error| failure(&error, logins.first().filter(|_| logins.len() == 1));
    let next = if head.uri.path() == CALLBACK_PATH {
        Some(browser.finish(&logins, head.uri.query().unwrap_or_default()).await.map_err(failed)?)
    } else if matches!(head.headers.get_str(SEC_FETCH_DEST), None | Some("document" | "empty")) {
        browser.log_out(&logins).await.map_err(failed)?
    } else {
        // A request for a subresource must not log out. Otherwise an image in a user's post would log all its readers
        // out.
        let reply = LocalReply::new(Outcome::BadRequest, StatusCode::FORBIDDEN, "Follow a link to log out.");
        return Err(with_cookies(reply, browser));
    };
    let logged_out = || LocalReply::new(Outcome::Responded, StatusCode::OK, "You are logged out.");
    Err(with_cookies(next.map_or_else(logged_out, redirect), browser))
}

async fn find_user(connection: &HttpConnection, head: &mut RequestHead, login: Arc<Login>) -> Result<(), Failure> {
    let mut browser = browser(connection, head);
    let session = browser.valid_session(&login).await.map_err(|error| failure(&error, Some(&login)))?;
    remove_own_cookies(&mut head.headers);
    if session.is_none() && presents_jwt(connection, head, &login) {
        // The request presents a bearer JWT in place of a session. The route's filter denies it unless the listener's
        // filter has verified that JWT.
        head.extensions.insert(BearerLogin { restrict_claims: oidc::without_user_info, verified: None });
        return Ok(());
    }
    if is_navigation(head) && session.as_ref().is_none_or(|session| session.prefers_new_login(&login)) {
        let uri = filters::OriginalPath::target_of(head);
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        let started = Box::pin(browser.start(&login, target)).await;
        if started.is_ok() || session.is_none() {
            let url = started.map_err(|error| failure(&error, Some(&login)))?;
            return Err(with_cookies(LocalReply { denial: login.denial().denial, ..redirect(url) }, browser));
        }
    }
    let session = session.ok_or_else(|| Failure::Filter(Box::new(login.denial())))?;
    session.attach(login, browser.cookies.changes, head);
    Ok(())
}

/// Whether a browser loads a page by this request. No other request is redirected to the identity provider: a script
/// cannot show the provider's page, and a redirect would lose the body of a form.
fn is_navigation(head: &RequestHead) -> bool {
    // Browsers send `Sec-Fetch-Mode` only to HTTPS and to loopback, and programs such as curl and Git never send it.
    // Those programs accept `*/*`, whereas a browser names `text/html` for a page.
    let accepts_html = || {
        let mut ranges = head.headers.get_all(ACCEPT).flat_map(|header| header.split(|byte| b",;".contains(byte)));
        !head.headers.contains(ACCEPT) || ranges.any(|range| range.trim_ascii().eq_ignore_ascii_case(b"text/html"))
    };
    [Method::GET, Method::HEAD].contains(&head.method)
        && head.headers.get_str(SEC_FETCH_MODE).map_or_else(accepts_html, |mode| mode == "navigate")
}

fn presents_jwt(connection: &HttpConnection, head: &RequestHead, login: &Login) -> bool {
    let claims = connection.config.filters.of_route(None).find_map(|filter| filter.unverified_claims(head));
    claims.is_some_and(|claims| login.accepts_jwt(&claims))
}

fn browser<'a>(connection: &'a HttpConnection, head: &RequestHead) -> Browser<'a> {
    let RequestView { scheme, authority, .. } = RequestView::new(head, &connection.downstream.info);
    let origin = |authority: &str| Origin(format!("{scheme}://{}", authority.to_ascii_lowercase()));
    let of_domains = head.extensions.get::<DomainCookies>().map(|cookies| cookies.0.as_slice());
    let cookies =
        Cookies::new(origin(filters::PublicAuthority::of(head)), head.headers.get_all(COOKIE).chain(of_domains));
    Browser { shared: &connection.shared.logins, cookies, routed_origin: origin(authority) }
}

/// Removes the login's cookies from a request. An endpoint could replay them on another route, and many servers reject
/// headers of their size.
fn remove_own_cookies(headers: &mut Headers) {
    take_cookies(headers, Cookies::is_own);
}

/// Removes the cookies whose `NAME=VALUE` passes the test, and returns them.
fn take_cookies(headers: &mut Headers, is_taken: fn(&[u8]) -> bool) -> Vec<u8> {
    let pairs = headers.get_all(COOKIE).flat_map(|header| header.split(|byte| *byte == b';'));
    let (taken, others): (Vec<_>, Vec<_>) = pairs.map(<[u8]>::trim_ascii).partition(|pair| is_taken(pair));
    let taken = taken.join(&b"; "[..]);
    let others = others.join(&b"; "[..]);
    headers.remove(COOKIE);
    if !others.is_empty() {
        headers.insert(COOKIE, others);
    }
    taken
}

fn redirect(url: String) -> LocalReply {
    let headers = HeaderValue::try_from(url).into_iter().map(|url| (LOCATION, url)).collect();
    LocalReply {
        headers,
        details: Some(REDIRECT_DETAILS.into()),
        ..LocalReply::new(Outcome::Redirected, StatusCode::FOUND, "")
    }
}

fn with_cookies(mut reply: LocalReply, browser: Browser<'_>) -> Failure {
    reply.headers.extend(browser.cookies.changes);
    reply.headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Failure::Filter(Box::new(reply))
}

/// `login` is `None` if it is not known which of a host's logins has failed.
fn failure(error: &LoginError, login: Option<&Arc<Login>>) -> Failure {
    let details = format!("login_failed{{{}}}", error.to_string().replace(' ', "_"));
    // The client does not learn why the provider is unavailable, which would reveal the gateway's network. Only the
    // access log has the reason.
    let body = match error {
        LoginError::Unavailable(_) => "The identity provider is unavailable.".to_owned(),
        error => format!("Cannot log in: {error}."),
    };
    let outcome = if error.is_of_provider() { Outcome::ProviderFailed } else { Outcome::Unauthenticated };
    let reply = LocalReply::denying(DenialReason::LoginFailed, details, error.status(), "");
    let source = login.and_then(|login| login.source.clone());
    Failure::Filter(Box::new(LocalReply { outcome, body: body.into(), ..reply.with_source(source) }))
}

#[cfg(test)]
mod tests {
    use proto::{
        envoy::config::route::v3::{self as wire, route::Action, route_match::PathSpecifier},
        route::RouteFilters,
    };

    use super::{super::testing::*, *};

    /// A table with one route for all requests of the host `a`.
    fn table(login: Option<proto::route::Login>) -> Arc<xds::RouteTable> {
        let filters = pack(&RouteFilters { login, ..Default::default() });
        let route = wire::Route {
            r#match: Some(wire::RouteMatch {
                path_specifier: Some(PathSpecifier::Prefix("/".into())),
                ..Default::default()
            }),
            action: Some(Action::DirectResponse(wire::DirectResponseAction { status: 204, ..Default::default() })),
            typed_per_filter_config: [(filters::OwnFilters::NAME.to_owned(), filters)].into(),
            ..Default::default()
        };
        let host = wire::VirtualHost { domains: vec!["a".into()], routes: vec![route], ..Default::default() };
        let table = wire::RouteConfiguration {
            virtual_hosts: vec![host],
            ignore_port_in_host_matching: true,
            ..Default::default()
        };
        Arc::new(xds::RouteTable::compile(table, None).unwrap())
    }

    #[tokio::test]
    async fn the_cookie_of_a_host_reaches_no_backend_on_another_port() {
        for (login, expected) in
            [(Some(proto::route::Login::default()), "b=1"), (None, "b=1; __Host-meshstore-login-c-0=2")]
        {
            let head = "GET / HTTP/1.1\nhost: a:8443\ncookie: b=1; __Host-meshstore-login-c-0=2";
            let mut request = exchange(TestListener::gateway().connection(), head);
            let mut snapshot = Snapshot::default();
            snapshot.routes.insert("https.443".into(), table(login));
            request.snapshot = Arc::new(snapshot);
            pass(&mut request, &[super::super::route::find, authenticate]).await;
            assert_eq!(request.head.headers.get_str(COOKIE), Some(expected));
        }
    }

    #[tokio::test]
    async fn only_a_browser_that_loads_a_page_is_redirected() {
        for (method, headers, expected) in [
            ("GET", "\nsec-fetch-mode: navigate\naccept: */*", true),
            ("GET", "\nsec-fetch-mode: cors\naccept: text/html", false),
            ("POST", "\nsec-fetch-mode: navigate\naccept: text/html", false),
            ("GET", "", true),
            ("GET", "\naccept: application/xml;q=0.9, Text/HTML;q=0.8", true),
            ("GET", "\naccept: image/png\naccept: text/html", true),
            ("GET", "\naccept: */*", false),
            ("GET", "\naccept: application/json", false),
        ] {
            let head = format!("{method} / HTTP/1.1\nhost: a{headers}");
            let request = exchange(TestListener::gateway().connection(), &head);
            assert_eq!(is_navigation(&request.head), expected, "{head}");
        }
    }

    #[tokio::test]
    async fn only_the_login_sees_the_cookie_of_a_domain() {
        let head = "GET / HTTP/1.1\nhost: a\ncookie: b=1; meshstore-login-domain-c-0=2\n\
                    cookie: __Secure-meshstore-login-domain-d-0=3";
        let mut request = exchange(TestListener::gateway().connection(), head);
        pass(&mut request, &[take_domain_cookies]).await;
        assert_eq!(lines(&request.head.headers), "host: a|cookie: b=1");
        assert_eq!(browser(&request.connection, &request.head).cookies.get("c", Some("a")), "2");
    }
}
