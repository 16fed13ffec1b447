//! The values that the store keeps for resources. A resource is encrypted if the mesh API would redact any of its
//! values.

use std::sync::Arc;

use client::KeyValue;
use resources::{CipherError, Key, Record, Resource, Status, Version};

/// Transforms a value that belongs to a key of the store.
type Transform = dyn Fn(&str, &[u8]) -> Result<Vec<u8>, CipherError> + Send + Sync;

/// Encrypts resources that clients of the store may not read, such as private keys. The default rejects them.
#[derive(Clone, derive_more::Debug)]
#[debug("Cipher")]
pub struct Cipher {
    encrypt: Arc<Transform>,
    decrypt: Arc<Transform>,
}

impl Cipher {
    /// Both functions get the key in the store, to which an encrypted value must be bound, and the value. All members
    /// must be able to decrypt what one of them encrypted.
    pub fn new(
        encrypt: impl Fn(&str, &[u8]) -> Result<Vec<u8>, CipherError> + Send + Sync + 'static,
        decrypt: impl Fn(&str, &[u8]) -> Result<Vec<u8>, CipherError> + Send + Sync + 'static,
    ) -> Self {
        Self { encrypt: Arc::new(encrypt), decrypt: Arc::new(decrypt) }
    }

    /// Encrypts and authenticates a value, so that only members can decrypt or forge it. `purpose` gives domain
    /// separation from other kinds of values.
    ///
    /// # Errors
    /// The member has no key.
    pub fn encrypt(&self, purpose: &str, value: &[u8]) -> Result<Vec<u8>, CipherError> {
        (self.encrypt)(purpose, value)
    }

    /// The reverse of [`encrypt`](Self::encrypt).
    ///
    /// # Errors
    /// No member has encrypted this for that purpose.
    pub fn decrypt(&self, purpose: &str, value: &[u8]) -> Result<Vec<u8>, CipherError> {
        (self.decrypt)(purpose, value)
    }

    /// The value that the store keeps for a resource.
    pub(crate) fn write(&self, resource: &Resource, status: &Status) -> Result<Vec<u8>, CipherError> {
        let json = Record::encode(resource, status).into_bytes();
        let is_secret = resource.id.kind.is_encrypted_at_rest() || !resource.secrets().is_empty();
        if is_secret { (self.encrypt)(&resource.id.key(), &json) } else { Ok(json) }
    }

    /// Decodes a value of the store. `None` if its key is not that of a resource.
    pub(crate) fn read(&self, kv: &KeyValue) -> Option<Record> {
        let key = Key::parse(&kv.key)?;
        let version =
            Version { created: kv.create_revision, modified: kv.mod_revision, generation: kv.version, lease: kv.lease };
        // JSON is text. A ciphertext has over a hundred random bytes, so the chance that it is valid UTF-8 is below
        // 2^-80.
        if key.id().is_some_and(|id| id.kind.is_encrypted_at_rest()) || str::from_utf8(&kv.value).is_err() {
            let json = (self.decrypt)(&key.path(), &kv.value);
            return Some(Record::decode(key, version, json.as_deref().map_err(|error| error.clone().into())));
        }
        Some(Record::decode(key, version, Ok(&kv.value)))
    }
}

impl Default for Cipher {
    fn default() -> Self {
        let reject = |_: &str, _: &[u8]| Err(CipherError("this control plane has no key for secrets".to_owned()));
        Self::new(reject, reject)
    }
}
