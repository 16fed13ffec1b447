//! The sessions of routes that require a login by OIDC.
//!
//! Owns: the providers' metadata, the newest tokens of sessions, and the lists of logouts.
//!
//! - A session is an encrypted cookie, so each replica of a gateway accepts it. The gateway calls the provider itself,
//!   and needs the control plane only to spread logouts.
//! - A session is valid at one origin, or in its cookie domain.
//! - A session ends after its lifetime, by a logout, or when the provider refuses to refresh it. So do its streams.

mod logouts;
mod refreshes;
mod session;

use std::{sync::Arc, time::Duration};

use agent::ServerConnections;
use filters::{LoggedIn, Login};
use http::HeaderMap;
use message::RequestHead;
use net::ConnectionTable;
use oidc::{CookieKey, Cookies, LoginError, Origin, Providers, Redirect, Seal, now, now_nanos};

pub(crate) use self::session::Session;
use self::{logouts::Logouts, refreshes::Refreshes, session::SessionId};

/// These paths belong to the gateway at each host that has a route with a login, whichever route matches them.
pub(crate) const CALLBACK_PATH: &str = "/.login/callback";
pub(crate) const LOGOUT_PATH: &str = "/.login/logout";

/// How often the session of an open stream is checked.
pub(crate) const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest [`Login::pseudonym`]. A tenant can forge a cookie with a longer one, which the lists must not keep.
const USER_BYTES_MAX: usize = 32;
/// The longest request target to which a user returns. It is a part of the `state` parameter, whose length providers
/// limit.
const TARGET_BYTES_MAX: usize = 1024;

/// What all logins of a gateway share.
#[derive(Default)]
pub(crate) struct Logins {
    providers: Providers,
    refreshes: Refreshes,
    logouts: Logouts,
}

impl Logins {
    /// Refreshes sessions, and exchanges logouts. `configured` returns the logins of the current routes. The
    /// refreshes count in the budget of `table`.
    pub(crate) async fn run(
        &self,
        connections: ServerConnections,
        table: &Arc<ConnectionTable>,
        configured: impl Fn() -> Vec<Arc<Login>>,
    ) {
        let cookie_secrets = || {
            let logins = configured();
            self.providers.keep_only(logins.iter().map(|login| (login.namespace(), &login.client)));
            self.refreshes.keep_only(&logins);
            logins.iter().map(|login| login.cookie_secret.clone()).collect()
        };
        tokio::join!(self.refreshes.run(&self.providers, table), self.logouts.run(connections, cookie_secrets));
    }

    /// Gives the head of an open stream the current claims of its user, or removes the user if the session has ended.
    /// Returns whether the head has changed, so that it has to pass the filters again.
    pub(crate) fn update_stream(&self, head: &mut RequestHead) -> bool {
        let (Some(user), Some(old)) = (head.extensions.get::<LoggedIn>(), head.extensions.get::<Arc<Session>>()) else {
            return false;
        };
        let login = user.login.clone();
        let mut session = Session::clone(old);
        if self.logouts.contains(&login, &session) || !self.refreshes.check_stream(&login, &mut session) {
            head.extensions.remove::<LoggedIn>();
            return true;
        }
        let is_refreshed = session.tokens.obtained != old.tokens.obtained;
        if is_refreshed {
            session.attach(login, HeaderMap::new(), head);
        }
        is_refreshed
    }
}

/// The browser of one request.
pub(crate) struct Browser<'a> {
    pub(crate) shared: &'a Logins,
    pub(crate) cookies: Cookies,
    /// The origin by the `Host` header. Keys depend on it, because a client may have forged the forwarded host.
    pub(crate) routed_origin: Origin,
}

impl Browser<'_> {
    /// The browser's session, whose tokens are refreshed if necessary. `None` if the user has to log in.
    pub(crate) async fn valid_session(&mut self, login: &Arc<Login>) -> Result<Option<Session>, LoginError> {
        self.shared.logouts.loaded(login).await;
        let Some(mut session) = self.session(login).filter(|session| now() < session.ends(login)) else {
            return Ok(None);
        };
        let of_cookie = session.tokens.obtained;
        if !self.shared.refreshes.check_request(login, &mut session).await {
            return Ok(None);
        }
        if session.tokens.obtained != of_cookie {
            self.store(login, &session)?;
        }
        Ok(Some(session))
    }

    /// The URL of the provider's login page. Afterwards the user returns to `target`.
    pub(crate) async fn start(&mut self, login: &Login, target: &str) -> Result<String, LoginError> {
        let target = if target.starts_with('/') && target.len() <= TARGET_BYTES_MAX { target } else { "/" };
        let key = self.key(login);
        self.shared.providers.client(login.namespace(), &login.client).await?.start(
            CALLBACK_PATH,
            target,
            &mut self.cookies,
            &key,
        )
    }

    /// Whether the query of a callback has a `state` of this login.
    pub(crate) fn is_callback_of(&self, login: &Login, query: &str) -> bool {
        Redirect::<String>::parse(query, &self.cookies, &self.key(login)).into_context().is_some()
    }

    /// Starts the session of the login that this callback belongs to. Returns the URL that the user has requested at
    /// first. For an outdated callback, it returns the provider's login page instead, once.
    pub(crate) async fn finish(&mut self, logins: &[Arc<Login>], query: &str) -> Result<String, LoginError> {
        let login = logins.iter().find(|login| self.is_callback_of(login, query));
        let login = login.or(logins.first()).ok_or(LoginError::State)?;
        let client = self.shared.providers.client(login.namespace(), &login.client).await?;
        let redirect = Redirect::<String>::parse(query, &self.cookies, &self.key(login));
        let finished = Box::pin(client.finish(&redirect)).await;
        let tokens = match finished {
            Err(error) if error.is_outdated_callback() => {
                let key = self.key(login);
                return client.restart(CALLBACK_PATH, redirect, &mut self.cookies, &key).ok_or(error);
            }
            result => result?,
        };
        let user = login.pseudonym(&tokens.subject().to_string());
        // The session keeps the ID of the one that it replaces, so that a logout also ends copies of the older cookie.
        let replaced = self.session(login).map(|session| session.id).filter(|id| id.user == user);
        let id = replaced.unwrap_or_else(|| SessionId { user, issued: now_nanos() });
        let started = now();
        self.store(login, &Session { id, started, expires: started.saturating_add(login.session_seconds), tokens })?;
        let target = redirect.into_context().filter(|target| target.starts_with('/')).unwrap_or_else(|| "/".to_owned());
        // With the origin in front, a target such as `//evil.example` stays on this host.
        Ok(format!("{}{target}", self.cookies.origin.0))
    }

    /// Ends all sessions of the browser, even if a provider is down. Returns the URL of a provider's logout page, if
    /// there is one.
    pub(crate) async fn log_out(&mut self, logins: &[Arc<Login>]) -> Result<Option<String>, LoginError> {
        // All sessions end before the first call, during which the browser may cancel the request.
        let mut ended = Vec::new();
        for login in logins {
            let domain = self.domain(login);
            self.cookies.set(&login.name, domain, "", 0)?;
            let Some(mut session) = self.session(login) else { continue };
            self.shared.logouts.add(login, &session);
            self.shared.refreshes.update(login, &mut session);
            ended.push((login, session.tokens));
        }
        let mut url = None;
        for (login, tokens) in ended {
            let revoked = async {
                let client = self.shared.providers.client(login.namespace(), &login.client).await?;
                url = client.logout_url(&tokens);
                client.revoke(&tokens).await
            };
            if let Err(error) = revoked.await {
                tracing::warn!(issuer = login.client.issuer, %error, "cannot revoke the refresh token of a logout");
            }
        }
        Ok(url)
    }

    /// The session in the browser's cookie, unless it has expired or the user has logged out.
    pub(crate) fn session(&self, login: &Login) -> Option<Session> {
        let session: Session = self.key(login).open("session", &self.cookies.get(&login.name, self.domain(login)))?;
        (session.id.user.len() <= USER_BYTES_MAX && !self.shared.logouts.contains(login, &session)).then_some(session)
    }

    fn store(&mut self, login: &Login, session: &Session) -> Result<(), LoginError> {
        let sealed = self.key(login).seal("session", session, session.expires);
        let domain = self.domain(login);
        self.cookies.set(&login.name, domain, &sealed, session.expires.saturating_sub(now()))
    }

    fn domain<'a>(&self, login: &'a Login) -> Option<&'a str> {
        login.cookie_domain(&self.routed_origin.0)
    }

    /// The key depends on the scheme, so that a cookie which was sent in plaintext opens no site with HTTPS.
    fn key(&self, login: &Login) -> CookieKey {
        let scope = match self.domain(login) {
            Some(_) if self.cookies.is_secure() => "domain with HTTPS",
            Some(_) => "domain with HTTP",
            None => self.routed_origin.0.as_str(),
        };
        CookieKey::derive(&login.secret, scope)
    }
}
