//! Join tokens: secrets with which a workload gets its first certificate. Each is single-use.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use crate::{
    ca_log::TokenId,
    signer::{CaError, random},
};

/// Marks the string as a secret, for people and for secret scanners.
const PREFIX: &str = "meshstore-join-";
/// The number of random bytes in a token: 256 bits.
const RANDOM_BYTES: usize = 32;
/// Longest accepted token, bytes.
const TOKEN_BYTES_MAX: usize = 256;

/// A join token; zeroized when dropped, and never printed by `Debug`.
#[derive(Clone, derive_more::Debug)]
#[debug("JoinToken([redacted])")]
pub struct JoinToken(Zeroizing<String>);

impl JoinToken {
    /// A new random token.
    pub(crate) fn random() -> Result<Self, CaError> {
        let bytes: Zeroizing<[u8; RANDOM_BYTES]> = Zeroizing::new(random()?);
        let mut text = Zeroizing::new(String::with_capacity(TOKEN_BYTES_MAX));
        text.push_str(PREFIX);
        URL_SAFE_NO_PAD.encode_string(&bytes[..], &mut text);
        Ok(Self(text))
    }

    /// Parses a caller's token; `None` if the text cannot be one.
    pub fn parse(text: &str) -> Option<Self> {
        let is_token = text.starts_with(PREFIX) && text.len() <= TOKEN_BYTES_MAX;
        is_token.then(|| Self(Zeroizing::new(text.to_owned())))
    }

    /// The secret.
    pub fn expose_secret(&self) -> &str {
        &self.0
    }

    /// The token's ID, which is not secret.
    pub fn id(&self) -> TokenId {
        TokenId::of(&self.hash())
    }

    /// The hash by which the CA log finds the token. A lookup by hash avoids a timing side channel on the secret.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(self.0.as_bytes()).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_long_random_and_redacted() {
        let one = JoinToken::random().unwrap();
        let other = JoinToken::random().unwrap();
        assert_ne!(one.expose_secret(), other.expose_secret());
        assert_eq!(one.expose_secret().len(), PREFIX.len() + 43);
        assert_eq!(JoinToken::parse(one.expose_secret()).unwrap().hash(), one.hash());
        assert!(!format!("{one:?}").contains(&one.expose_secret()[PREFIX.len()..]));
        assert!(JoinToken::parse("x").is_none());
        assert!(JoinToken::parse(&(PREFIX.to_owned() + &"a".repeat(TOKEN_BYTES_MAX))).is_none());
    }
}
