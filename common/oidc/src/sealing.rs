//! Authenticated encryption of the values that a browser carries for us.

use aws_lc_rs::{
    aead::{AES_256_GCM_SIV, Aad, NONCE_LEN, Nonce, RandomizedNonceKey},
    hmac,
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use serde::{Serialize, de::DeserializeOwned};

/// A key that all replicas share. A value that is sealed for one `purpose` cannot be opened for another.
pub trait Seal {
    /// Encrypts a value for one purpose. `None` if the key is unusable.
    fn encrypt(&self, purpose: &str, plaintext: &[u8]) -> Option<Vec<u8>>;

    /// Decrypts a value. `None` if this key has not encrypted it for that purpose.
    fn decrypt(&self, purpose: &str, ciphertext: &[u8]) -> Option<Vec<u8>>;

    /// Encrypts a value, as text for a URL or a cookie. It can be opened until `expires`, in seconds of Unix time.
    /// An unusable key yields a text that cannot be opened.
    fn seal(&self, purpose: &str, value: &impl Serialize, expires: u64) -> String {
        let plaintext = serde_json::to_vec(&(expires, value)).unwrap_or_default();
        BASE64.encode(self.encrypt(purpose, &plaintext).unwrap_or_default())
    }

    /// The reverse of [`Self::seal`]. `None` if the text is forged or has expired.
    fn open<T: DeserializeOwned>(&self, purpose: &str, text: &str) -> Option<T> {
        let plaintext = self.decrypt(purpose, &BASE64.decode(text).ok()?)?;
        let (expires, value): (u64, T) = serde_json::from_slice(&plaintext).ok()?;
        (crate::now() < expires).then_some(value)
    }
}

/// A key that is derived from a configured secret.
///
/// Any client can make a gateway encrypt a `state`, so the number of messages has no bound. Unlike AES-GCM, AES-GCM-SIV
/// stays safe if a random nonce repeats.
pub struct CookieKey(RandomizedNonceKey);

impl CookieKey {
    /// Each `context` gets another key from the same secret.
    pub fn derive(secret: &[u8], context: &str) -> Self {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), context.as_bytes());
        Self(RandomizedNonceKey::new(&AES_256_GCM_SIV, derived.as_ref()).expect("SHA-256 has the length of the key"))
    }
}

impl Seal for CookieKey {
    fn encrypt(&self, purpose: &str, plaintext: &[u8]) -> Option<Vec<u8>> {
        let mut buffer = plaintext.to_vec();
        let nonce = self.0.seal_in_place_append_tag(Aad::from(purpose), &mut buffer).ok()?;
        Some([&nonce.as_ref()[..], &buffer].concat())
    }

    fn decrypt(&self, purpose: &str, ciphertext: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = ciphertext.split_first_chunk::<NONCE_LEN>()?;
        let mut buffer = rest.to_vec();
        Some(self.0.open_in_place(Nonce::from(nonce), Aad::from(purpose), &mut buffer).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_opens_only_with_its_key_and_purpose_until_it_expires() {
        let key = CookieKey::derive(b"secret", "shop");
        let sealed = key.seal("session", &7, u64::MAX);
        assert_eq!(CookieKey::derive(b"secret", "shop").open("session", &sealed), Some(7));
        assert_eq!(CookieKey::derive(b"secret", "bank").open::<u8>("session", &sealed), None);
        assert_eq!(key.open::<u8>("state", &sealed), None);
        assert_eq!(key.open::<u8>("session", &key.seal("session", &7, crate::now())), None);
        assert!((0..sealed.len()).all(|length| key.open::<u8>("session", &sealed[..length]).is_none()));
    }
}
