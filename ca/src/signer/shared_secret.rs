//! Encryption at rest of values that all members may read but no client of the store, such as the private keys of
//! gateways and of CAs.
//!
//! - The key is derived from a secret that all members share. A ciphertext starts with the secret's key ID.

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::{CaError, CaSigner, random};

/// Domain separation labels for the keys derived from the secret.
const ENCRYPTION: &[u8] = b"meshstore confidential values 2";
const IDENTIFIER: &[u8] = b"meshstore members' secret's name 1";

const ID_BYTES: usize = 20;
const NONCE_BYTES: usize = 12;

/// The secret that all members share. Zeroed when dropped, and never printed.
#[derive(derive_more::Debug)]
#[debug("SharedSecret([redacted])")]
pub(crate) struct SharedSecret(Zeroizing<[u8; SharedSecret::BYTES]>);

impl SharedSecret {
    pub(crate) const BYTES: usize = 32;

    /// Wraps the bytes of a secret. `None` if their length is wrong.
    pub(super) fn of(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0[..]
    }

    /// Identifies the secret without revealing it.
    fn id(&self) -> [u8; ID_BYTES] {
        let digest = Sha256::new().chain_update(IDENTIFIER).chain_update(self.as_bytes()).finalize();
        std::array::from_fn(|at| digest[at])
    }

    fn key(&self) -> Option<LessSafeKey> {
        let derived = Salt::new(HKDF_SHA256, &[]).extract(self.as_bytes());
        derived.expand(&[ENCRYPTION], &AES_256_GCM).ok().map(|key| LessSafeKey::new(UnboundKey::from(key)))
    }
}

impl CaSigner {
    /// Encrypts a value. `name` is the associated data (AAD), so that the value cannot be decrypted under another name.
    pub fn encrypt(&self, name: &str, plain: &[u8]) -> Result<Vec<u8>, CaError> {
        let failed = || CaError::Crypto("encrypt a value");
        let nonce: [u8; NONCE_BYTES] = random()?;
        let mut value = Zeroizing::new(plain.to_vec());
        let key = self.shared.key().ok_or_else(failed)?;
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), &mut *value)
            .map_err(|_| failed())?;
        Ok([&self.shared.id(), &nonce[..], &value].concat())
    }

    /// Decrypts what [`Self::encrypt`] returned on any member, for the same name.
    ///
    /// # Errors
    /// Another cluster encrypted the value, or it was tampered with.
    pub fn decrypt(&self, name: &str, encrypted: &[u8]) -> Result<Zeroizing<Vec<u8>>, CaError> {
        let (id, rest) = encrypted.split_at_checked(ID_BYTES).ok_or(CaError::Crypto("read a value"))?;
        if *id != self.shared.id() {
            return Err(CaError::Crypto("decrypt a value: another cluster encrypted it"));
        }
        let open = || {
            let (nonce, value) = rest.split_first_chunk::<NONCE_BYTES>()?;
            let mut value = Zeroizing::new(value.to_vec());
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let plain = self.shared.key()?.open_in_place(nonce, Aad::from(name), &mut value).ok()?.len();
            value.truncate(plain);
            Some(value)
        };
        open().ok_or(CaError::Crypto("decrypt a value: it is corrupt or was tampered with"))
    }
}
