//! A route that requires a login by OIDC.
//!
//! The proxy finds the user before any filter runs, so that the listener's policies see the claims. This filter then checks that the
//! user has logged in for the request's final route, and tells the endpoint who the user is.

use std::{sync::Arc, time::SystemTime};

use http::{
    Extensions, HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{AUTHORIZATION, CACHE_CONTROL, SET_COOKIE},
};
use message::{Headers, RequestHead};
use proto::route::{self as wire, OidcClient};
use serde_json::Value;
use sha2::{Digest, Sha256};
use types::names::LOGIN_HEADERS;

use crate::{
    CredentialExpiry, Decision, DenialReason, FilterRequest, LocalReply, Sanitizer, http_filters::HttpFilter,
    matcher::Claims,
};

/// The headers that name the user, each with its claim.
const USER_HEADERS: [(HeaderName, &str); 4] = [
    (HeaderName::from_static(LOGIN_HEADERS[0]), "sub"),
    (HeaderName::from_static(LOGIN_HEADERS[1]), "email"),
    (HeaderName::from_static(LOGIN_HEADERS[2]), "preferred_username"),
    (HeaderName::from_static(LOGIN_HEADERS[3]), "groups"),
];

/// The login of a route.
#[derive(derive_more::Debug)]
pub struct Login {
    /// The provider, and the gateway's client there.
    pub client: OidcClient,
    /// The key material of its cookies. Routes with the same issuer, client ID and cookie secret have the same, and share their sessions.
    #[debug(skip)]
    pub secret: [u8; 32],
    /// Names its cookies, without revealing the secret.
    pub name: String,
    /// The resource that requires the login, as `KIND NAMESPACE/NAME`.
    pub source: Option<String>,
    forwards_id_token: bool,
    is_untrusted: bool,
}

/// Stored in a request's extensions: its user has a session.
#[derive(Clone)]
pub struct LoggedIn {
    /// The login that the session belongs to.
    pub login: Arc<Login>,
    /// The user's verified claims.
    pub claims: Arc<Value>,
    /// The end of the session, which also ends its open streams.
    pub ends: SystemTime,
    /// A JWT.
    pub id_token: String,
    /// The `Set-Cookie` headers of a refreshed session.
    pub cookies: HeaderMap,
}

impl LoggedIn {
    /// Whether the gateway's policies see its claims.
    pub(crate) fn is_trusted(&self) -> bool {
        !self.login.is_untrusted
    }

    /// Gives the request its user.
    pub fn attach(self, head: &mut RequestHead) {
        if self.is_trusted() {
            head.extensions.insert(Claims(self.claims.clone()));
        }
        head.extensions.insert(CredentialExpiry(self.ends));
        head.extensions.insert(self);
    }
}

impl Login {
    pub(super) fn compile(
        wire::Login { client, cookie_secret, forwards_id_token, is_untrusted }: wire::Login,
        source: Option<String>,
    ) -> Arc<Self> {
        let client = client.unwrap_or_default();
        let context = format!("{:?} {:?}", client.issuer, client.client_id);
        let secret: [u8; 32] = Sha256::new().chain_update(context).chain_update(cookie_secret).finalize().into();
        let name = format!("{:016x}", crate::xxhash(0, &Sha256::digest(secret)));
        Arc::new(Self { client, secret, name, source, forwards_id_token, is_untrusted })
    }

    /// The response to a request without a session, if it is not redirected.
    pub fn denial(&self) -> LocalReply {
        let reply = LocalReply::new(StatusCode::UNAUTHORIZED, "Login required");
        reply.denying(DenialReason::LoginRequired, "login_required").with_source(self.source.clone())
    }
}

impl HttpFilter for Login {
    fn reserve_headers(&self, sanitizer: &mut Sanitizer) {
        for (name, _) in USER_HEADERS {
            sanitizer.reserve(name.as_str());
        }
    }

    fn request(&self, request: &mut FilterRequest<'_>) -> Decision {
        let RequestHead { headers, extensions, .. } = request.head;
        let is_valid = |user: &&LoggedIn| user.login.secret == self.secret && SystemTime::now() < user.ends;
        let Some(user) = extensions.get().filter(is_valid) else {
            return Decision::LocalReply(self.denial());
        };
        let token = self.forwards_id_token.then(|| (AUTHORIZATION, format!("Bearer {}", user.id_token)));
        for (name, text) in USER_HEADERS.map(|(name, claim)| (name, text(&user.claims[claim]))).into_iter().chain(token)
        {
            if let Some(value) = HeaderValue::try_from(text).ok().filter(|value| !value.is_empty()) {
                headers.insert(&name, value);
            }
        }
        Decision::Continue
    }

    fn response(&self, filter_state: &Extensions, headers: &mut Headers) {
        for cookie in filter_state.get::<LoggedIn>().into_iter().flat_map(|user| user.cookies.values()) {
            headers.append(SET_COOKIE, cookie);
            // A shared cache would give the session to other users.
            headers.insert(CACHE_CONTROL, "no-store");
        }
    }

    fn controls_access(&self) -> bool {
        true
    }
}

/// A list is joined by commas. An element with a comma is left out, since it would pass for several.
fn text(claim: &Value) -> String {
    let elements = claim.as_array().into_iter().flatten().filter_map(Value::as_str).filter(|one| !one.contains(','));
    claim.as_str().into_iter().chain(elements).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_do_not_see_the_claims_of_an_untrusted_login() {
        for is_untrusted in [false, true] {
            let mut head = RequestHead::from(http::Request::new(()).into_parts().0);
            let user = LoggedIn {
                login: Login::compile(wire::Login { is_untrusted, ..wire::Login::default() }, None),
                claims: Arc::default(),
                ends: SystemTime::now(),
                id_token: String::new(),
                cookies: HeaderMap::new(),
            };
            user.attach(&mut head);
            assert_eq!(head.extensions.get::<Claims>().is_none(), is_untrusted);
        }
    }
}
