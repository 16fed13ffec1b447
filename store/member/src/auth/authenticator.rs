//! Authentication of users: tokens, passwords, certificates.

use std::sync::Arc;

use engine::ExecutionMode;

use crate::{
    auth::{jwt::KeyError, passwords::Passwords, simple_tokens::SimpleTokens, tokens::Tokens},
    config::auth::AuthConfig,
};

/// Authenticates users.
#[derive(Debug)]
pub(crate) struct Authenticator {
    pub(crate) tokens: Tokens,
    pub(crate) passwords: Passwords,
    pub(crate) client_cert_auth: bool,
}

impl Authenticator {
    /// Creates the authenticator. `execution_mode` decides on which threads passwords are hashed.
    pub(crate) fn new(
        config: &AuthConfig,
        simple: Arc<SimpleTokens>,
        execution_mode: ExecutionMode,
    ) -> Result<Self, KeyError> {
        Ok(Self {
            tokens: Tokens::new(config, simple)?,
            passwords: Passwords::new(config.bcrypt_cost, execution_mode),
            client_cert_auth: config.client_cert_auth,
        })
    }
}
