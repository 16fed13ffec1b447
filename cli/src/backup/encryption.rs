//! Password-based encryption of a stream: scrypt (RFC 7914), and AES-256-GCM in the STREAM construction
//! (<https://eprint.iacr.org/2015/189>). `docs/operations/backup.md` specifies the format.
//!
//! - A random salt gives each file its own key, so the counter in the nonce never repeats under one key.
//! - [`Decryptor`] returns only authenticated bytes, and reports the end only after the last chunk.
//! - Each direction buffers one chunk, and zeroizes that buffer when it is dropped.

use std::{
    io::{self, BufRead, Read, Write},
    ops::Range,
};

use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    digest::{SHA256, SHA256_OUTPUT_LEN, digest},
    hmac,
};
use client::Password;
use zeroize::Zeroizing;

const MAGIC: &[u8] = b"meshstore backup";
/// The start of a file in the age format, in which earlier builds saved backups.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";
const VERSION: u8 = 1;

/// The logarithm of scrypt's cost N for a new file. It takes 256 MiB.
pub(super) const LOG_N: u8 = 18;
/// The highest cost that is accepted. It takes 1 GiB.
const LOG_N_MAX: u8 = 20;
const SCRYPT_R: u32 = 8;
const SCRYPT_P: u32 = 1;
const SALT_BYTES: usize = 16;
const KEY_BYTES: usize = 32;

// The header's fields, which follow the magic in this order.
const VERSION_OFFSET: usize = MAGIC.len();
const LOG_N_OFFSET: usize = VERSION_OFFSET + 1;
const SALT_OFFSET: usize = LOG_N_OFFSET + 1;
const MAC_OFFSET: usize = SALT_OFFSET + SALT_BYTES;
const CHECKSUM_OFFSET: usize = MAC_OFFSET + SHA256_OUTPUT_LEN;
const HEADER_BYTES: usize = CHECKSUM_OFFSET + SHA256_OUTPUT_LEN;

/// The plaintext of each chunk but the last, which is always shorter and may be empty.
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const SEALED_CHUNK_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

/// Why the header of a file was rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("it is not a backup")]
    ForeignFile,
    #[error("it has the age format")]
    AgeFile,
    #[error("its format has the unknown version {0}")]
    UnknownVersion(u8),
    #[error("its header is corrupt or incomplete")]
    Corrupt,
    #[error("its scrypt cost is 2^{0}, and at most 2^{LOG_N_MAX} is accepted")]
    CostTooHigh(u8),
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Encrypts what is written to it. The output is incomplete until [`Self::finish`].
pub(super) struct Encryptor<W> {
    output: W,
    cipher: ChunkCipher,
    chunk: Zeroizing<Vec<u8>>,
}

impl<W: Write> Encryptor<W> {
    /// Derives the keys at the cost 2^`log_n`, and writes the header.
    pub(super) fn new(mut output: W, passphrase: &Password, log_n: u8) -> io::Result<Self> {
        let mut salt = [0; SALT_BYTES];
        aws_lc_rs::rand::fill(&mut salt).map_err(|_| io::Error::other("cannot generate a random salt"))?;
        let (cipher, mac_key) = derive_keys(passphrase, &salt, log_n);
        let mut header = [MAGIC, &[VERSION, log_n], &salt].concat();
        header.extend_from_slice(hmac::sign(&mac_key, &header).as_ref());
        header.extend_from_slice(digest(&SHA256, &header).as_ref());
        output.write_all(&header)?;
        Ok(Self { output, cipher, chunk: chunk_buffer() })
    }

    /// Writes the last chunk, and returns the output.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.write_chunk()?;
        Ok(self.output)
    }

    fn write_chunk(&mut self) -> io::Result<()> {
        let written = self.cipher.seal(&mut self.chunk).and_then(|()| self.output.write_all(&self.chunk));
        self.chunk.clear();
        written
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(count)
    }

    /// A partial chunk stays buffered, since a short chunk ends the file.
    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Decrypts a file. A read fails with [`io::ErrorKind::InvalidData`] if chunks were changed, reordered, removed or added.
pub(super) struct Decryptor<R> {
    input: R,
    cipher: ChunkCipher,
    chunk: Zeroizing<Vec<u8>>,
    /// The authenticated plaintext in `chunk` that the caller has not consumed.
    unread: Range<usize>,
    has_read_last: bool,
}

impl<R: Read> Decryptor<R> {
    /// Reads the header, derives the keys, and verifies the passphrase.
    pub(super) fn new(mut input: R, passphrase: &Password) -> Result<Self, HeaderError> {
        let mut header = Vec::new();
        input.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut header)?;
        validate_header(&header)?;
        let (cipher, mac_key) = derive_keys(passphrase, &header[SALT_OFFSET..MAC_OFFSET], header[LOG_N_OFFSET]);
        hmac::verify(&mac_key, &header[..MAC_OFFSET], &header[MAC_OFFSET..CHECKSUM_OFFSET])
            .map_err(|_| HeaderError::WrongPassphrase)?;
        Ok(Self { input, cipher, chunk: chunk_buffer(), unread: 0..0, has_read_last: false })
    }
}

impl<R: Read> BufRead for Decryptor<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.unread.is_empty() && !self.has_read_last {
            self.chunk.clear();
            self.input.by_ref().take(SEALED_CHUNK_BYTES as u64).read_to_end(&mut self.chunk)?;
            self.unread = 0..self.cipher.open(&mut self.chunk)?;
            self.has_read_last = self.unread.len() < CHUNK_BYTES;
        }
        Ok(&self.chunk[self.unread.clone()])
    }

    fn consume(&mut self, count: usize) {
        self.unread.start += count;
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// Checks all that needs no key. The checksum distinguishes a corrupt header from a wrong passphrase.
fn validate_header(header: &[u8]) -> Result<(), HeaderError> {
    if header.starts_with(AGE_MAGIC) {
        return Err(HeaderError::AgeFile);
    }
    if !header.starts_with(MAGIC) {
        return Err(HeaderError::ForeignFile);
    }
    if let Some(&version) = header.get(VERSION_OFFSET).filter(|&&version| version != VERSION) {
        return Err(HeaderError::UnknownVersion(version));
    }
    let (fields, checksum) = header.split_at_checked(CHECKSUM_OFFSET).ok_or(HeaderError::Corrupt)?;
    if digest(&SHA256, fields).as_ref() != checksum {
        return Err(HeaderError::Corrupt);
    }
    match header[LOG_N_OFFSET] {
        0 => Err(HeaderError::Corrupt),
        1..=LOG_N_MAX => Ok(()),
        log_n => Err(HeaderError::CostTooHigh(log_n)),
    }
}

/// Returns the cipher of the chunks and the key of the header's MAC.
fn derive_keys(passphrase: &Password, salt: &[u8], log_n: u8) -> (ChunkCipher, hmac::Key) {
    let params = scrypt::Params::new(log_n, SCRYPT_R, SCRYPT_P).expect("the cost is at most LOG_N_MAX");
    let passphrase = Zeroizing::new(passphrase.expose_secret());
    let mut keys = Zeroizing::new([0; 2 * KEY_BYTES]);
    scrypt::scrypt(passphrase.as_bytes(), salt, &params, keys.as_mut_slice()).expect("scrypt can derive 64 bytes");
    let (chunk_key, mac_key) = keys.split_at(KEY_BYTES);
    let chunk_key = UnboundKey::new(&AES_256_GCM, chunk_key).expect("AES-256 has a key of 32 bytes");
    (ChunkCipher { key: LessSafeKey::new(chunk_key), index: 0 }, hmac::Key::new(hmac::HMAC_SHA256, mac_key))
}

/// The capacity includes the tag, because a reallocation would leave plaintext in freed memory.
fn chunk_buffer() -> Zeroizing<Vec<u8>> {
    Zeroizing::new(Vec::with_capacity(SEALED_CHUNK_BYTES))
}

/// Seals or opens the chunks of one file, in their order.
struct ChunkCipher {
    key: LessSafeKey,
    /// The index of the next chunk.
    index: u64,
}

impl ChunkCipher {
    /// Encrypts `chunk` in place, and appends the tag.
    fn seal(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        let nonce = self.nonce(chunk.len() < CHUNK_BYTES);
        self.index += 1;
        self.key.seal_in_place_append_tag(nonce, Aad::empty(), chunk).map_err(|_| io::Error::other("cannot encrypt"))
    }

    /// Decrypts `chunk` in place, and returns the length of the plaintext.
    fn open(&mut self, chunk: &mut [u8]) -> io::Result<usize> {
        let nonce = self.nonce(chunk.len() < SEALED_CHUNK_BYTES);
        let plaintext = self.key.open_in_place(nonce, Aad::empty(), chunk).map_err(|_| io::ErrorKind::InvalidData)?;
        self.index += 1;
        Ok(plaintext.len())
    }

    /// The index as an 11-byte big-endian number, and then the last-chunk flag.
    fn nonce(&self, is_last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[3..11].copy_from_slice(&self.index.to_be_bytes());
        nonce[11] = is_last.into();
        Nonce::assume_unique_for_key(nonce)
    }
}

#[cfg(test)]
mod tests;
