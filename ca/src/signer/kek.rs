//! Key-encryption keys (KEKs), which encrypt the CA's keys at rest with AES-256-GCM.
//!
//! - The first key encrypts, and each key decrypts. So a rotation gives the new key and then the old one.
//! - The name of a value is its associated data (AAD), so that encrypted values cannot be swapped.

use std::{fs::File, io::Read, path::Path, sync::Arc};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use base64::{Engine, engine::general_purpose::STANDARD};
use zeroize::Zeroizing;

use super::{CaError, random};

/// The magic number of every encrypted value; the digit is the version.
const MAGIC: &[u8] = b"meshstore-sealed-1\n";
const NONCE_BYTES: usize = 12;
const KEK_BYTES: usize = 32;
/// A key's file is read only this far, since it may be a pipe or a device.
const FILE_BYTES_MAX: usize = 128;

/// One key. It is zeroed when dropped, and never printed.
#[derive(Clone, derive_more::Debug)]
#[debug("Kek([redacted])")]
pub struct Kek(Arc<Zeroizing<[u8; KEK_BYTES]>>);

impl Kek {
    /// Reads a key that another program has delivered: 32 bytes, as they are or in base64. The file may be a pipe, a
    /// symbolic link or readable by a group, as the files of mounted volumes are.
    ///
    /// # Errors
    /// The file cannot be read, or has other content.
    pub fn read(path: &Path) -> Result<Self, CaError> {
        let mut content = Zeroizing::new(Vec::with_capacity(2 * FILE_BYTES_MAX));
        let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64).read_to_end(&mut content));
        read.map_err(|source| CaError::Io { path: path.to_owned(), source })?;
        Self::parse(&content, path)
    }

    /// Parses the content of a key file. `path` is only for the error message.
    pub(super) fn parse(content: &[u8], path: &Path) -> Result<Self, CaError> {
        let of = |bytes: &[u8]| bytes.try_into().ok().map(|key| Self(Arc::new(Zeroizing::new(key))));
        let decoded = || of(&Zeroizing::new(STANDARD.decode(content.trim_ascii()).ok()?));
        let expected = "a key of 32 bytes, raw or in base64, such as 'openssl rand -base64 32' prints";
        of(content).or_else(decoded).ok_or_else(|| CaError::Content { path: path.to_owned(), expected })
    }

    /// The content of a new key's file.
    pub(super) fn generate() -> Result<Zeroizing<[u8; KEK_BYTES]>, CaError> {
        random().map(Zeroizing::new)
    }

    pub(super) fn seal(&self, name: &str, plain: &[u8]) -> Result<Vec<u8>, CaError> {
        let nonce: [u8; NONCE_BYTES] = random()?;
        let mut sealed = Zeroizing::new(plain.to_vec());
        self.cipher()
            .and_then(|cipher| {
                let nonce = Nonce::assume_unique_for_key(nonce);
                cipher.seal_in_place_append_tag(nonce, Aad::from(name), &mut *sealed).ok()
            })
            .ok_or(CaError::Crypto("seal a key"))?;
        Ok([MAGIC, &nonce, &sealed].concat())
    }

    /// Decrypts a value. `None` unless this key has encrypted it under this name.
    pub(super) fn unseal(&self, name: &str, value: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (nonce, sealed) = value.strip_prefix(MAGIC)?.split_first_chunk::<NONCE_BYTES>()?;
        let mut plain = Zeroizing::new(sealed.to_vec());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.cipher()?.open_in_place(nonce, Aad::from(name), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, &self.0[..]).ok().map(LessSafeKey::new)
    }
}

/// The keys of `--kek-file`, in its order. The default has none.
#[derive(Clone, Debug, Default)]
pub struct ExternalKeks(pub Vec<Kek>);

impl ExternalKeks {
    /// Whether there are no keys, because `--kek-file` was not given.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Encrypts a value with the first key. Without `--kek-file`, it returns the value in plaintext.
    pub fn seal(&self, name: &str, plain: &[u8]) -> Result<Zeroizing<Vec<u8>>, CaError> {
        self.0.first().map_or_else(|| Ok(plain.to_vec()), |kek| kek.seal(name, plain)).map(Zeroizing::new)
    }

    /// Reverses [`Self::seal`]. A value that was stored without a key is returned as it is.
    ///
    /// # Errors
    /// [`CaError::Sealed`] if none of these keys has encrypted the value.
    pub fn unseal(&self, name: &str, value: &[u8]) -> Result<Zeroizing<Vec<u8>>, CaError> {
        if !value.starts_with(MAGIC) {
            return Ok(Zeroizing::new(value.to_vec()));
        }
        self.0.iter().find_map(|kek| kek.unseal(name, value)).ok_or_else(|| CaError::Sealed(name.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(content: &[u8]) -> Result<Kek, CaError> {
        Kek::parse(content, Path::new("kek"))
    }

    #[test]
    fn a_key_has_32_bytes_raw_or_in_base64() {
        let sealed = parse(&[7; 32]).unwrap().seal("a", b"secret").unwrap();
        let as_text = parse(format!("{}\n", STANDARD.encode([7; 32])).as_bytes()).unwrap();
        assert_eq!(as_text.unseal("a", &sealed).unwrap()[..], *b"secret");
        for wrong in [&[][..], &[7; 31], &[7; 33], STANDARD.encode([7; 16]).as_bytes(), &[b'a'; 64]] {
            assert!(parse(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn the_first_key_encrypts_and_each_key_decrypts() {
        let keks = |bytes: &[u8]| ExternalKeks(bytes.iter().map(|byte| parse(&[*byte; 32]).unwrap()).collect());
        let sealed = keks(&[1, 2]).seal("a", b"secret").unwrap();
        assert_eq!(keks(&[3, 1]).unseal("a", &sealed).unwrap()[..], *b"secret");
        for (others, name) in [(&[2][..], "a"), (&[], "a"), (&[1], "b")] {
            assert!(keks(others).unseal(name, &sealed).is_err(), "{others:?} {name}");
        }
        let plain = keks(&[]).seal("a", b"secret").unwrap();
        assert_eq!((&plain[..], &keks(&[1]).unseal("a", &plain).unwrap()[..]), (&b"secret"[..], &b"secret"[..]));
    }
}
