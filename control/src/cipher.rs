//! The values that the store keeps for resources. Those of confidential kinds are encrypted.

use std::{fmt, sync::Arc};

use resources::{CipherError, Id, Resource, UnreadableResource};

/// Transforms a value that belongs to a key of the store.
type Transform = dyn Fn(&str, &[u8]) -> Result<Vec<u8>, CipherError> + Send + Sync;

/// Encrypts resources that clients of the store may not read, such as private keys. The default refuses to store them.
#[derive(Clone)]
pub struct Cipher {
    encrypt: Arc<Transform>,
    decrypt: Arc<Transform>,
}

impl Cipher {
    /// Both functions get the key in the store, to which an encrypted value must be bound, and the value. All members must
    /// be able to decrypt what one of them encrypted.
    pub fn new(
        encrypt: impl Fn(&str, &[u8]) -> Result<Vec<u8>, CipherError> + Send + Sync + 'static,
        decrypt: impl Fn(&str, &[u8]) -> Result<Vec<u8>, CipherError> + Send + Sync + 'static,
    ) -> Self {
        Self { encrypt: Arc::new(encrypt), decrypt: Arc::new(decrypt) }
    }

    /// The value that the store keeps for a resource.
    pub(crate) fn write(&self, resource: &Resource) -> Result<Vec<u8>, CipherError> {
        let json = resource.to_json().into_bytes();
        if resource.id.kind.is_confidential() { (self.encrypt)(&resource.id.key(), &json) } else { Ok(json) }
    }

    /// Reads the value that the store holds for `id`.
    pub(crate) fn read(&self, id: &Id, value: &[u8]) -> Result<Resource, UnreadableResource> {
        if id.kind.is_confidential() {
            Resource::from_json(id, &(self.decrypt)(&id.key(), value)?)
        } else {
            Resource::from_json(id, value)
        }
    }
}

impl Default for Cipher {
    fn default() -> Self {
        let refuse = |_: &str, _: &[u8]| Err(CipherError("this control plane has no key for secrets".to_owned()));
        Self::new(refuse, refuse)
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cipher")
    }
}
