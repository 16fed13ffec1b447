//! The OIDC client (relying party) of the dashboard and of gateways. Source: OIDC Core 1.0, section 3.1, and RFC 7636.
//!
//! Owns: the cached metadata of providers.
//! In:   the query of a browser's callback; the provider's responses.
//! Out:  the URL of the provider's login page; the verified claims of a user.
//!
//! - The crate `oauth2` speaks the protocol, and `jsonwebtoken` verifies ID tokens.
//! - A login needs no state on the server, so another replica can finish it. Its `state` parameter is the encrypted
//!   PKCE verifier and nonce, and only the browser with the cookie from the start of that login can use it.
//! - No error quotes a token or a secret.

mod cookies;
mod flow;
mod id_token;
mod provider;
mod sealing;
mod sign_outs;
mod tokens;

use std::time::SystemTime;

use http::StatusCode;

pub use self::{
    cookies::{Cookies, Origin},
    flow::{Client, Redirect},
    provider::Providers,
    sealing::{CookieKey, Seal},
    sign_outs::{SignOutList, SignOuts, logout_token},
    tokens::{Tokens, without_user_info},
};

/// The claims about a user, by name.
pub type Claims = serde_json::Map<String, serde_json::Value>;

/// Why a login or a refresh has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoginError {
    /// The `state` is forged or too old, or it belongs to another browser.
    #[error("this login has expired, or it was not started in this browser: allow cookies, and try again")]
    State,
    /// The redirect says that the provider has refused the user or this client. It has the error code, which the
    /// browser can forge.
    #[error("the identity provider has refused the login: {0}")]
    Refused(String),
    /// The provider's token endpoint has refused the code or this client. It has the provider's error code.
    #[error("the identity provider has refused the login: {0}")]
    NoToken(String),
    /// The provider's ID token fails a check.
    #[error("the ID token is invalid: {0}")]
    IdToken(String),
    /// The provider cannot be reached, or its response is malformed. Another attempt may succeed.
    #[error("the identity provider is unavailable: {0}")]
    Unavailable(String),
    /// The session exceeds what browsers store.
    #[error("the user's tokens are too large for cookies: configure the provider to send fewer groups")]
    TooLarge,
}

impl LoginError {
    /// Whether a new login may succeed at once, because only the `state` or the code of a callback was outdated.
    pub fn is_outdated_callback(&self) -> bool {
        matches!(self, Self::State) || matches!(self, Self::NoToken(code) if code == "invalid_grant")
    }

    /// Whether the provider or the settings of this client are at fault, so that no user can cause or avoid it.
    pub fn is_of_provider(&self) -> bool {
        match self {
            // These two codes are not the provider's fault, because any client can cause them by a forged callback.
            Self::NoToken(code) => code != "invalid_grant" && code != "invalid_request",
            _ => matches!(self, Self::IdToken(_) | Self::Unavailable(_)),
        }
    }

    /// The status of the response that reports it.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::State => StatusCode::BAD_REQUEST,
            Self::Refused(_) | Self::NoToken(_) | Self::IdToken(_) | Self::TooLarge => StatusCode::FORBIDDEN,
            Self::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Seconds of Unix time.
pub fn now() -> u64 {
    types::unix_seconds(SystemTime::now())
}

/// Nanoseconds of Unix time.
pub fn now_nanos() -> u64 {
    types::unix_nanos(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_client_secret_is_a_fault_of_the_provider_and_a_forged_redirect_is_not() {
        assert!(LoginError::NoToken("invalid_client".to_owned()).is_of_provider());
        assert!(!LoginError::NoToken("invalid_grant".to_owned()).is_of_provider());
        assert!(!LoginError::NoToken("invalid_request".to_owned()).is_of_provider());
        assert!(!LoginError::Refused("invalid_client".to_owned()).is_of_provider());
    }
}
