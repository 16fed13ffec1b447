//! Encrypts a stream with a passphrase, in the age format. Source: <https://c2sp.org/age>.
//!
//! - Only the recipient type `scrypt` is implemented. The crate `age` has all types, and would add 67 packages to the
//!   build.
//! - A header holds a random file key, which is encrypted under the passphrase. The payload follows in authenticated
//!   chunks.
//! - [`Decryptor`] returns only authenticated bytes, and reports the end only after the last chunk.
//! - Each direction buffers one chunk, and zeroizes that buffer when it is dropped.

use std::{
    io::{self, BufRead, Read, Write},
    ops::Range,
};

use aws_lc_rs::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf, hmac,
};
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD as BASE64};
use client::Password;
use zeroize::Zeroizing;

const VERSION_LINE: &str = "age-encryption.org/v1";
const SCRYPT_LABEL: &[u8] = b"age-encryption.org/v1/scrypt";
/// The header of a file with a passphrase has four lines, and about 150 bytes.
const HEADER_LINES: usize = 4;
const HEADER_BYTES_MAX: u64 = 256;

/// The logarithm of scrypt's cost N for a new file, as in the `age` command. It takes 256 MiB.
pub const LOG_N: u8 = 18;
/// The highest cost that is accepted. It takes 1 GiB.
const LOG_N_MAX: u8 = 20;

/// The plaintext of each chunk. The last one may be shorter.
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const SEALED_CHUNK_BYTES: usize = CHUNK_BYTES + TAG_BYTES;

/// Why the header of a file was rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    #[error("it is not encrypted with a passphrase in the age format")]
    ForeignFile,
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
    /// Derives a key at the cost 2^`log_n`, and writes the header.
    pub(super) fn new(mut output: W, passphrase: &Password, log_n: u8) -> io::Result<Self> {
        let file_key = Zeroizing::new(random()?);
        let mut stanza = Stanza { salt: random()?, log_n, wrapped_key: [0; 32] };
        let (wrapped, tag) = stanza.wrapped_key.split_at_mut(file_key.len());
        wrapped.copy_from_slice(&*file_key);
        let sealed = wrapping_key(passphrase, &stanza.salt, log_n).seal_in_place_separate_tag(
            zero_nonce(),
            Aad::empty(),
            wrapped,
        );
        tag.copy_from_slice(sealed.map_err(|_| io::Error::other("cannot encrypt"))?.as_ref());
        let header = stanza.authenticated_text();
        writeln!(output, "{header} {}", BASE64.encode(hmac::sign(&header_key(&*file_key), header.as_bytes())))?;
        let nonce = random()?;
        output.write_all(&nonce)?;
        Ok(Self { output, cipher: ChunkCipher::new(&*file_key, &nonce), chunk: chunk_buffer() })
    }

    /// Writes the last chunk, and returns the output.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.write_chunk(true)?;
        Ok(self.output)
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let written = self.cipher.seal(&mut self.chunk, is_last).and_then(|()| self.output.write_all(&self.chunk));
        self.chunk.clear();
        written
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A full chunk waits for the next byte, because only that byte shows that the chunk is not the last one.
        if self.chunk.len() == CHUNK_BYTES && !bytes.is_empty() {
            self.write_chunk(false)?;
        }
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// The current chunk stays buffered, since only the last chunk may be short.
    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Decrypts a file. A read fails with [`io::ErrorKind::InvalidData`] if chunks were changed, reordered, removed or
/// added.
pub(super) struct Decryptor<R> {
    input: R,
    cipher: ChunkCipher,
    chunk: Zeroizing<Vec<u8>>,
    /// The authenticated plaintext in `chunk` that the caller has not consumed.
    unread: Range<usize>,
    has_read_last: bool,
}

impl<R: BufRead> Decryptor<R> {
    /// Reads the header, and decrypts the file key.
    pub(super) fn new(mut input: R, passphrase: &Password) -> Result<Self, HeaderError> {
        let (stanza, mac) = read_header(&mut input)?;
        if stanza.log_n > LOG_N_MAX {
            return Err(HeaderError::CostTooHigh(stanza.log_n));
        }
        let mut buffer = Zeroizing::new(stanza.wrapped_key);
        let file_key = wrapping_key(passphrase, &stanza.salt, stanza.log_n)
            .open_in_place(zero_nonce(), Aad::empty(), &mut *buffer)
            .map_err(|_| HeaderError::WrongPassphrase)?;
        hmac::verify(&header_key(file_key), stanza.authenticated_text().as_bytes(), &mac)
            .map_err(|_| HeaderError::Corrupt)?;
        let mut nonce = [0; 16];
        input.read_exact(&mut nonce).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => HeaderError::Corrupt,
            _ => error.into(),
        })?;
        let cipher = ChunkCipher::new(file_key, &nonce);
        Ok(Self { input, cipher, chunk: chunk_buffer(), unread: 0..0, has_read_last: false })
    }
}

impl<R: BufRead> BufRead for Decryptor<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.unread.is_empty() && !self.has_read_last {
            self.unread = 0..0;
            self.chunk.clear();
            self.input.by_ref().take(SEALED_CHUNK_BYTES as u64).read_to_end(&mut self.chunk)?;
            let is_last = self.input.fill_buf()?.is_empty();
            self.unread = 0..self.cipher.open(&mut self.chunk, is_last)?;
            self.has_read_last = is_last;
        }
        Ok(&self.chunk[self.unread.clone()])
    }

    fn consume(&mut self, count: usize) {
        self.unread.start += count;
    }
}

impl<R: BufRead> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// The part of the header that holds the file key.
struct Stanza {
    salt: [u8; 16],
    log_n: u8,
    /// The encrypted file key, and its tag.
    wrapped_key: [u8; 32],
}

impl Stanza {
    /// The header up to its MAC.
    fn authenticated_text(&self) -> String {
        let [salt, wrapped_key] = [&self.salt[..], &self.wrapped_key].map(|bytes| BASE64.encode(bytes));
        format!("{VERSION_LINE}\n-> scrypt {salt} {}\n{wrapped_key}\n---", self.log_n)
    }
}

/// Returns the stanza and the MAC.
fn read_header(input: &mut impl BufRead) -> Result<(Stanza, [u8; 32]), HeaderError> {
    let mut input = input.take(HEADER_BYTES_MAX);
    let mut header = Vec::new();
    for _ in 0..HEADER_LINES {
        input.read_until(b'\n', &mut header)?;
    }
    let fields =
        header.strip_prefix(format!("{VERSION_LINE}\n-> scrypt ").as_bytes()).ok_or(HeaderError::ForeignFile)?;
    parse_fields(fields).ok_or(HeaderError::Corrupt)
}

fn parse_fields(fields: &[u8]) -> Option<(Stanza, [u8; 32])> {
    let (salt, rest) = str::from_utf8(fields).ok()?.split_once(' ')?;
    let (log_n, rest) = rest.split_once('\n')?;
    let (wrapped_key, mac) = rest.strip_suffix('\n')?.split_once("\n--- ")?;
    // The format allows neither a sign, nor a leading zero, nor the cost 0.
    let log_n = log_n.parse().ok().filter(|_| !log_n.starts_with(['+', '0']))?;
    Some((Stanza { salt: decode(salt)?, log_n, wrapped_key: decode(wrapped_key)? }, decode(mac)?))
}

fn decode<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    BASE64.decode(text).ok()?.try_into().ok()
}

fn random() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| io::Error::other("cannot generate random bytes"))?;
    Ok(bytes)
}

/// The key that encrypts the file key.
fn wrapping_key(passphrase: &Password, salt: &[u8], log_n: u8) -> LessSafeKey {
    let params = scrypt::Params::new(log_n, 8, 1).expect("the cost is at most LOG_N_MAX");
    let passphrase = Zeroizing::new(passphrase.expose_secret());
    let mut key = Zeroizing::new([0; 32]);
    scrypt::scrypt(passphrase.as_bytes(), &[SCRYPT_LABEL, salt].concat(), &params, key.as_mut_slice())
        .expect("scrypt can derive 32 bytes");
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.as_slice()).expect("ChaCha20 has a key of 32 bytes"))
}

/// The nonce for encrypting the file key. It may be fixed, because the wrapping key has a random salt and encrypts only
/// one message.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn header_key(file_key: &[u8]) -> hmac::Key {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(file_key);
    extracted.expand(&[b"header"], hmac::HMAC_SHA256).expect("HKDF can derive 32 bytes").into()
}

/// Allocates the buffer of a chunk. Its capacity includes the tag, because a reallocation would leave plaintext in
/// freed memory.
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
    fn new(file_key: &[u8], nonce: &[u8]) -> Self {
        let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, nonce).extract(file_key);
        let key = extracted.expand(&[b"payload"], &CHACHA20_POLY1305).expect("HKDF can derive 32 bytes");
        Self { key: LessSafeKey::new(key.into()), index: 0 }
    }

    /// Encrypts `chunk` in place, and appends the tag.
    fn seal(&mut self, chunk: &mut Vec<u8>, is_last: bool) -> io::Result<()> {
        let nonce = self.nonce(is_last);
        self.index += 1;
        self.key.seal_in_place_append_tag(nonce, Aad::empty(), chunk).map_err(|_| io::Error::other("cannot encrypt"))
    }

    /// Decrypts `chunk` in place, and returns the length of the plaintext.
    fn open(&mut self, chunk: &mut [u8], is_last: bool) -> io::Result<usize> {
        let nonce = self.nonce(is_last);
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
