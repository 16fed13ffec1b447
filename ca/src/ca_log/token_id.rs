//! The public ID of a join token, by which commands and records name the token.

/// The ID of a join token: the first half of the hash of its secret. It is not secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", const_hex::encode(_0))]
pub struct TokenId([u8; 16]);

impl TokenId {
    /// The ID of the token with this hash.
    pub fn of(token_hash: &[u8; 32]) -> Self {
        let [first, _] = token_hash.as_chunks().0 else { unreachable!("32 bytes are two halves") };
        Self(*first)
    }

    pub(super) fn bytes(&self) -> &[u8; 16] {
        &self.0
    }

    pub(super) fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        crate::profile::decode_hex(text).map(Self)
    }
}
