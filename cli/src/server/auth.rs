//! The flags for authentication of users.

mod auth_token;

use std::time::Duration;

use member::{AuthConfig, TokenConfig};

/// Flags for authentication of users.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Users")]
pub(super) struct AuthFlags {
    /// Type of the token for a logged-in user: simple, or
    /// jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=TIME [default: simple]
    #[arg(long, value_name = "FORM", env = "ETCD_AUTH_TOKEN", value_parser = auth_token::parse)]
    auth_token: Option<TokenConfig>,
    /// Seconds until an unused simple token expires [default: 300]
    #[arg(long, value_name = "SECONDS", env = "ETCD_AUTH_TOKEN_TTL", value_parser = clap::value_parser!(u32).range(1..))]
    auth_token_ttl: Option<u32>,
    /// bcrypt cost of hashing passwords; each step doubles the time [default: 10]
    #[arg(long, value_name = "4-31", env = "ETCD_BCRYPT_COST", value_parser = clap::value_parser!(u32).range(4..=31))]
    bcrypt_cost: Option<u32>,
}

impl AuthFlags {
    /// Resolves the flags and their defaults. `client_cert_auth` is the value of `--client-cert-auth`.
    pub(super) fn resolve(self, client_cert_auth: bool) -> AuthConfig {
        let default = AuthConfig::default();
        let ttl = self.auth_token_ttl.map(|seconds| Duration::from_secs(seconds.into()));
        AuthConfig {
            tokens: self.auth_token.unwrap_or(default.tokens),
            token_ttl: ttl.unwrap_or(default.token_ttl),
            bcrypt_cost: self.bcrypt_cost.unwrap_or(default.bcrypt_cost),
            client_cert_auth,
        }
    }
}
