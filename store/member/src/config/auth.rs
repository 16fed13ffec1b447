//! Authentication settings: tokens, passwords and client certificates.

use std::{path::PathBuf, str::FromStr, time::Duration};

/// Settings of authentication. `Default` alone holds the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthConfig {
    /// The tokens that a login returns. Default simple tokens.
    pub tokens: TokenConfig,
    /// How long a simple token is valid after its last use. Default 300 s.
    pub token_ttl: Duration,
    /// The bcrypt cost: the number of rounds is 2 to the power of this, 4 to 31. Default 10.
    pub bcrypt_cost: u32,
    /// Take the common name of a verified client certificate as the user name. Default off.
    pub client_cert_auth: bool,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            tokens: TokenConfig::Simple,
            token_ttl: Duration::from_mins(5),
            bcrypt_cost: 10,
            client_cert_auth: false,
        }
    }
}

/// The tokens that a login returns. Source: etcd `--auth-token`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenConfig {
    /// Random strings that the members keep in memory.
    Simple,
    /// JWTs.
    Jwt(JwtConfig),
}

/// Keys and lifetime of JWTs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtConfig {
    /// How tokens are signed. Tokens with any other signature are rejected.
    pub sign_method: SignMethod,
    /// PEM file of the public key. With this key alone, the member verifies tokens but cannot issue any.
    pub public_key: Option<PathBuf>,
    /// PEM file of the private key, or the secret itself for HMAC.
    pub private_key: Option<PathBuf>,
    /// How long a token is valid. Default 5 min.
    pub ttl: Duration,
}

impl JwtConfig {
    /// Creates settings without keys, and with the default lifetime.
    pub fn new(sign_method: SignMethod) -> Self {
        Self { sign_method, public_key: None, private_key: None, ttl: Duration::from_mins(5) }
    }
}

/// How a JWT is signed. Source: RFC 7518, section 3.1; RFC 8037.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[expect(missing_docs, reason = "the names are the standard's")]
pub enum SignMethod {
    HS256,
    HS384,
    HS512,
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    ES512,
    EdDSA,
}

impl SignMethod {
    /// All methods by which a JWT can be signed.
    pub const ALL: [Self; 13] = [
        Self::HS256,
        Self::HS384,
        Self::HS512,
        Self::RS256,
        Self::RS384,
        Self::RS512,
        Self::PS256,
        Self::PS384,
        Self::PS512,
        Self::ES256,
        Self::ES384,
        Self::ES512,
        Self::EdDSA,
    ];
}

impl FromStr for SignMethod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|method| method.to_string() == text);
        known.ok_or_else(|| {
            format!(
                "{text:?} is not a valid sign-method, use one of {}",
                Self::ALL.map(|method| method.to_string()).join(", ")
            )
        })
    }
}
