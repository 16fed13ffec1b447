//! Reading and writing certificates and private keys as PEM.

use std::{
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::Path,
};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, SubjectPublicKeyInfoDer, pem::PemObject,
};
use zeroize::Zeroizing;

use crate::{CredentialsError, peer};

/// All certificates of `text`, in order; at least one. `origin` names the text in errors.
pub fn certificates(text: &[u8], origin: &str) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let problem = |problem| CredentialsError::Pem { origin: origin.to_owned(), problem };
    let certificates = CertificateDer::pem_slice_iter(text)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| problem("is not well-formed PEM"))?;
    if certificates.is_empty() { Err(problem("holds no CERTIFICATE")) } else { Ok(certificates) }
}

/// The one private key of `text`: PKCS#8, SEC1 or PKCS#1.
pub fn private_key(text: &[u8], origin: &str) -> Result<PrivateKeyDer<'static>, CredentialsError> {
    let problem = "holds no PRIVATE KEY";
    PrivateKeyDer::from_pem_slice(text).map_err(|_| CredentialsError::Pem { origin: origin.to_owned(), problem })
}

/// The certificates of a PEM file, in their order.
///
/// # Errors
/// See [`CredentialsError`].
pub fn certificates_in_file(path: &Path) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    certificates(&read_pem_file(path)?, &path.display().to_string())
}

pub(crate) fn private_key_file(path: &Path) -> Result<PrivateKeyDer<'static>, CredentialsError> {
    let text = Zeroizing::new(read_pem_file(path)?);
    private_key(&text, &path.display().to_string())
}

/// The certificate revocation lists of a file: any number in PEM, or one in DER.
pub(crate) fn crls_in_file(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, CredentialsError> {
    let content = read_pem_file(path)?;
    if !content.starts_with(b"-----") {
        return Ok(vec![content.into()]);
    }
    let lists = CertificateRevocationListDer::pem_slice_iter(&content).collect::<Result<Vec<_>, _>>();
    let origin = path.display().to_string();
    lists.map_err(|_| CredentialsError::Pem { origin, problem: "is not well-formed PEM" })
}

/// Rejects a key file that group or others have access to.
pub(crate) fn check_key_mode(path: &Path) -> Result<(), CredentialsError> {
    let metadata = fs::metadata(path).map_err(|source| CredentialsError::Read { path: path.to_owned(), source })?;
    let mode = metadata.mode() & 0o777;
    if mode & 0o077 != 0 { Err(CredentialsError::KeyMode { path: path.to_owned(), mode }) } else { Ok(()) }
}

/// The SHA-256 hash of the public key in a PEM file, which holds the key or a certificate for it. The hash is that of
/// the `SubjectPublicKeyInfo`.
pub fn spki_hash(path: &Path) -> Result<[u8; 32], CredentialsError> {
    let text = read_pem_file(path)?;
    let key = SubjectPublicKeyInfoDer::from_pem_slice(&text).ok().map(|key| key.to_vec());
    let of_certificate = || {
        let certificate = CertificateDer::from_pem_slice(&text).ok()?;
        peer::parse(&certificate).ok().map(|certificate| certificate.public_key().raw.to_vec())
    };
    let problem = "holds no PUBLIC KEY and no CERTIFICATE";
    let key = key.or_else(of_certificate);
    let key = key.ok_or_else(|| CredentialsError::Pem { origin: path.display().to_string(), problem })?;
    Ok(digest(&SHA256, &key).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// One revocation list as PEM. `der`: the list's bytes.
pub fn revocation_list_pem(der: &[u8]) -> String {
    encode("X509 CRL", der)
}

/// A certificate signing request as PEM. `der`: its bytes.
pub fn certificate_request_pem(der: &[u8]) -> String {
    encode("CERTIFICATE REQUEST", der)
}

/// One certificate as PEM. `der`: the certificate's bytes.
pub fn certificate_pem(der: &[u8]) -> String {
    encode("CERTIFICATE", der)
}

/// A private key as PEM. `pkcs8`: the key's bytes, in PKCS#8. The text is zeroed when it is dropped.
pub fn private_key_pem(pkcs8: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(encode("PRIVATE KEY", pkcs8))
}

/// Writes a file that only its owner can access. See [`write_public`].
///
/// # Errors
/// The system's error.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    durable::write(path, content, durable::PRIVATE_FILE)
}

/// Writes a file that is world-readable. It replaces an older one atomically and durably.
///
/// # Errors
/// The system's error.
pub fn write_public(path: &Path, content: &[u8]) -> io::Result<()> {
    durable::write(path, content, 0o644)
}

/// Source: RFC 7468, section 2. The text is built in one allocation, so that no copy of a key stays in memory.
fn encode(label: &str, bytes: &[u8]) -> String {
    const LINE_BYTES: usize = 48; // 64 characters
    let mut text = String::with_capacity(bytes.len() * 3 / 2 + 2 * label.len() + 64);
    text.extend(["-----BEGIN ", label, "-----\n"]);
    for line in bytes.chunks(LINE_BYTES) {
        STANDARD.encode_string(line, &mut text);
        text.push('\n');
    }
    text.extend(["-----END ", label, "-----\n"]);
    text
}

/// Reads a file of certificates, keys or CRLs that a command line names. That may be a pipe, so this can block forever.
/// A proxy must not call it for a path from xDS.
///
/// # Errors
/// It cannot be read, or has more than 16 MiB.
pub fn read_pem_file(path: &Path) -> Result<Vec<u8>, CredentialsError> {
    const BYTES_MAX: u64 = 16 << 20;
    let mut content = Vec::new();
    let read = fs::File::open(path).and_then(|file| {
        // A buffer that grows would leave parts of a key in freed memory.
        content.reserve_exact(usize::try_from(file.metadata()?.len().min(BYTES_MAX) + 1).unwrap_or_default());
        file.take(BYTES_MAX + 1).read_to_end(&mut content)
    });
    let source = match read {
        Ok(length) if length as u64 <= BYTES_MAX => return Ok(content),
        Ok(_) => io::Error::new(io::ErrorKind::FileTooLarge, "it has more than 16 MiB"),
        Err(error) => error,
    };
    Err(CredentialsError::Read { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_endless_file_is_an_error() {
        let error = read_pem_file(Path::new("/dev/zero")).expect_err("too long");
        assert!(matches!(error, CredentialsError::Read { source, .. } if source.kind() == io::ErrorKind::FileTooLarge));
    }

    proptest! {
        #[test]
        fn encoding_round_trips(der in prop::collection::vec(any::<u8>(), 1..2000)) {
            let text = certificate_pem(&der) + &certificate_pem(&der);
            let read = certificates(text.as_bytes(), "test").unwrap();
            prop_assert_eq!(read, vec![CertificateDer::from(der); 2]);
            prop_assert!(text.lines().all(|line| line.len() <= 64));
        }
    }

    #[test]
    fn a_private_key_round_trips() {
        let key = private_key(rcgen::KeyPair::generate().unwrap().serialize_pem().as_bytes(), "test").unwrap();
        let text = private_key_pem(key.secret_der());
        assert_eq!(private_key(text.as_bytes(), "test").unwrap(), key);
    }
}
