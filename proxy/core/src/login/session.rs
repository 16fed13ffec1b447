//! What the cookie of a login contains.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use filters::{LoggedIn, Login};
use http::HeaderMap;
use message::RequestHead;
use oidc::{Tokens, now};
use serde::{Deserialize, Serialize};

/// Identifies a session across its refreshes.
#[derive(Clone, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub(super) struct SessionId {
    /// See [`Login::pseudonym`].
    pub(super) user: String,
    /// Nanoseconds of Unix time.
    pub(super) issued: u64,
}

/// The session of one browser. A request has it in its extensions, so that an open stream can be checked again.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Session {
    pub(super) id: SessionId,
    /// The last login at the provider, in seconds of Unix time.
    pub(super) started: u64,
    /// When the cookie expires, in seconds of Unix time.
    pub(super) expires: u64,
    pub(super) tokens: Tokens,
}

impl Session {
    /// When the session ends at a route with this login, in seconds of Unix time. The route's lifetime may be shorter
    /// than the cookie's.
    pub(super) fn ends(&self, login: &Login) -> u64 {
        self.expires.min(self.started.saturating_add(login.session_seconds))
    }

    /// Whether a visit to the provider would bring what no refresh does: missing claims, or an ID token to forward.
    pub(crate) fn prefers_new_login(&self, login: &Login) -> bool {
        // With a wrong clock, an ID token has expired when it arrives. A new login would then loop.
        let has_expired = || (self.started.saturating_add(1)..=now()).contains(&self.tokens.id_token_expiry());
        let lacks_claims = self.tokens.needs_login_for_claims() && self.started < self.tokens.refresh_at;
        lacks_claims || (login.forwards_id_token && !self.tokens.is_due(now()) && has_expired())
    }

    /// Gives a request its user. `cookies`: the `Set-Cookie` headers for the response.
    pub(crate) fn attach(self, login: Arc<Login>, cookies: HeaderMap, head: &mut RequestHead) {
        let claims = Arc::new(self.tokens.claims().into());
        let ends = UNIX_EPOCH.checked_add(Duration::from_secs(self.ends(&login))).unwrap_or(UNIX_EPOCH);
        LoggedIn { login, claims, ends, id_token: self.tokens.id_token.clone(), cookies }.attach(head);
        head.extensions.insert(Arc::new(self));
    }
}
