//! The tokens that users get when they log in.

use std::sync::Arc;

use store::{AuthRejection, Principal, TokenDigest, View};
use tonic::Status;

use crate::{
    auth::{
        jwt::{Jwt, KeyError},
        simple_tokens::{self, SimpleTokens},
    },
    config::auth::{AuthConfig, TokenConfig},
};

/// The configured kind of tokens.
#[derive(Debug)]
pub(crate) enum Tokens {
    /// Random strings that the members keep in memory: see [`SimpleTokens`].
    Simple(Arc<SimpleTokens>),
    /// Signed JWTs: see [`Jwt`].
    Jwt(Box<Jwt>),
}

/// A token before the login is in the log.
pub(crate) struct NewToken {
    prefix: Option<String>,
    /// The hash for the log; `None` for a JWT.
    pub(crate) digest: Option<TokenDigest>,
}

/// The result of authenticating by token.
pub(crate) enum TokenCheck {
    /// The token is valid.
    Valid(Principal),
    /// The token may belong to a login that this member has not applied yet.
    NotApplied,
}

impl Tokens {
    /// Creates the configured kind of tokens. `simple` has the simple tokens, which are updated as the log is applied.
    pub(crate) fn new(config: &AuthConfig, simple: Arc<SimpleTokens>) -> Result<Self, KeyError> {
        match &config.tokens {
            TokenConfig::Simple => Ok(Self::Simple(simple)),
            TokenConfig::Jwt(config) => Jwt::load(config).map(|jwt| Self::Jwt(Box::new(jwt))),
        }
    }

    pub(crate) fn new_token(&self) -> NewToken {
        match self {
            Self::Simple(_) => {
                let (prefix, digest) = simple_tokens::new_prefix();
                NewToken { prefix: Some(prefix), digest: Some(digest) }
            }
            Self::Jwt(_) => NewToken { prefix: None, digest: None },
        }
    }

    /// The token of a login that is in the log at `index`. `auth_revision`: the revision at which the password was
    /// checked.
    pub(crate) fn issue(
        &self,
        new_token: NewToken,
        user: &str,
        index: u64,
        auth_revision: u64,
    ) -> Result<String, Status> {
        match self {
            Self::Simple(_) => Ok(format!("{}.{index}", new_token.prefix.unwrap_or_default())),
            Self::Jwt(jwt) => jwt.sign(user, auth_revision),
        }
    }

    /// Authenticates a token. A simple token has its user's current permissions, a JWT those at the login.
    pub(crate) fn authenticate(&self, token: &str, view: &View, applied: u64) -> Result<TokenCheck, AuthRejection> {
        let tokens = match self {
            Self::Simple(tokens) => tokens,
            Self::Jwt(jwt) => return jwt.verify(token).map(TokenCheck::Valid).ok_or(AuthRejection::InvalidToken),
        };
        // The auth revision is read before the token is looked up, so that a concurrent change of users is noticed.
        let revision = view.auth_revision();
        match tokens.find(token) {
            simple_tokens::TokenLookup::Valid(name) => Ok(TokenCheck::Valid(Principal::User { name, revision })),
            simple_tokens::TokenLookup::Unknown { index } if index > applied => Ok(TokenCheck::NotApplied),
            simple_tokens::TokenLookup::Unknown { .. } | simple_tokens::TokenLookup::Malformed => {
                Err(AuthRejection::InvalidToken)
            }
        }
    }
}
