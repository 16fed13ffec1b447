//! The sessions of routes that require a login by OIDC.
//!
//! Owns: the providers' metadata, and the results of recent refreshes.
//!
//! - A session is an encrypted cookie, so each replica of a gateway accepts it. The gateway calls the provider itself, and needs no control plane.
//! - A session is valid at one origin. It ends when its tokens expire and cannot be refreshed, or after [`SESSION_SECONDS`].

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use oidc::{CookieKey, Cookies, LoginError, Origin, Providers, Redirect, Seal, Tokens, now};
use quick_cache::sync::Cache;
use xds::Login;

/// These paths belong to the gateway at each host that has a route with a login, whichever route matches them.
pub(crate) const CALLBACK_PATH: &str = "/.login/callback";
pub(crate) const LOGOUT_PATH: &str = "/.login/logout";

const SESSION_SECONDS: u64 = 12 * 3600;
/// The longest request target to which a user returns. It is a part of the `state` parameter, whose length providers limit.
const TARGET_BYTES_MAX: usize = 1024;
const REFRESHES_MAX: usize = 1_000;
/// For this long, requests with the old cookie get the result of its refresh.
const REFRESH_TTL: Duration = Duration::from_secs(10);

/// The tokens, and the end of the session in seconds of Unix time.
type Session = (Tokens, u64);
/// The result of a refresh, and its time.
type Refresh = (Result<Tokens, LoginError>, Instant);

/// What all logins of a gateway share.
pub(crate) struct Logins {
    providers: Providers,
    /// By the old cookie. The requests of a page arrive together, and a provider may end a session whose refresh token is used twice.
    refreshes: Cache<String, Refresh>,
}

impl Default for Logins {
    fn default() -> Self {
        Self { providers: Providers::default(), refreshes: Cache::new(REFRESHES_MAX) }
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
    /// Its session, whose tokens are refreshed if necessary. `None` if the user has to log in.
    pub(crate) async fn valid_session(&mut self, login: &Login) -> Result<Option<Session>, LoginError> {
        let Some((tokens, ends)) = self.session(login) else { return Ok(None) };
        if now() < tokens.expires {
            return Ok(Some((tokens, ends)));
        }
        let Logins { providers, refreshes } = self.shared;
        let cookie = self.cookies.get(&login.name);
        refreshes.remove_if(&cookie, |(_, time)| time.elapsed() > REFRESH_TTL);
        let refresh = Box::pin(async {
            let client = providers.client(&login.client).await?;
            Ok((client.refresh(&tokens).await, Instant::now()))
        });
        match refreshes.get_or_insert_async(&cookie, refresh).await?.0 {
            Ok(tokens) => self.store(login, &tokens, ends).map(|()| Some((tokens, ends))),
            Err(error @ LoginError::Unavailable(_)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// The URL of the provider's login page. Afterwards the user returns to `target`.
    pub(crate) async fn start(&mut self, login: &Login, target: &str) -> Result<String, LoginError> {
        let target = if target.starts_with('/') && target.len() <= TARGET_BYTES_MAX { target } else { "/" };
        let key = self.key(login);
        self.shared.providers.client(&login.client).await?.start(CALLBACK_PATH, target, &mut self.cookies, &key)
    }

    /// Starts the session of the login that this callback belongs to. Returns the URL that the user has requested at first.
    pub(crate) async fn finish(&mut self, logins: &[Arc<Login>], query: &str) -> Result<String, LoginError> {
        let found = logins
            .iter()
            .find_map(|login| Some((login, Redirect::<String>::parse(query, &self.cookies, &self.key(login))?)));
        let (login, redirect) = found.ok_or(LoginError::State)?;
        let (tokens, target) = self.shared.providers.client(&login.client).await?.finish(redirect).await?;
        self.store(login, &tokens, now() + SESSION_SECONDS)?;
        // With the origin in front, a target such as `//evil.example` stays on this host.
        Ok(format!("{}{target}", self.cookies.origin.0))
    }

    /// Ends all its sessions, even if a provider is down. Returns the URL of a provider's logout page, if there is one.
    pub(crate) async fn log_out(&mut self, logins: &[Arc<Login>]) -> Result<Option<String>, LoginError> {
        let mut url = None;
        for login in logins {
            self.cookies.set(&login.name, "", 0)?;
            let Some((tokens, _)) = self.session(login) else { continue };
            let revoked = async {
                let client = self.shared.providers.client(&login.client).await?;
                url = client.logout_url(&tokens);
                client.revoke(&tokens).await
            };
            if let Err(error) = revoked.await {
                tracing::warn!(issuer = login.client.issuer, %error, "cannot revoke the refresh token of a logout");
            }
        }
        Ok(url)
    }

    fn session(&self, login: &Login) -> Option<Session> {
        self.key(login).open("session", &self.cookies.get(&login.name))
    }

    fn store(&mut self, login: &Login, tokens: &Tokens, ends: u64) -> Result<(), LoginError> {
        let sealed = self.key(login).seal("session", &(tokens, ends), ends);
        self.cookies.set(&login.name, &sealed, ends.saturating_sub(now()))
    }

    fn key(&self, login: &Login) -> CookieKey {
        let Origin(origin) = &self.routed_origin;
        CookieKey::derive(&login.secret, origin)
    }
}
