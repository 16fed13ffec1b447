//! The CA's keys on disk.
//!
//! Owns: a directory with the certificates, and with the issuing key and the members' shared secret, both encrypted.
//! Without an external key-encryption key, it also owns a local one in a file beside that directory.
//!
//! - The directory is created atomically: written under another name, synced, and renamed.
//! - No key is overwritten by another. When another CA becomes active, its keys get a directory of their own, and those
//!   of earlier ones are deleted. Files have mode 0600, directories 0700; other modes are rejected.
//! - The root key signs only the issuing certificate, which is valid as long as the root. So the root key is not kept.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use types::TrustDomain;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};
use zeroize::Zeroizing;

use super::{
    CaError, SigningKey,
    kek::{ExternalKeks, Kek},
    random, random_serial,
    shared_secret::SharedSecret,
};
use crate::{
    ca_log::{CaInit, TrustedCa},
    profile::{self, CaCertificate, CaTier, IssuerFields, KeyId},
    time::Time,
};

const DAY: Duration = Duration::from_hours(24);
/// Lifetime of both certificates. CAs are rotated much earlier; a cluster that was shut down for years still
/// starts.
pub(super) const LIFETIME: Duration = DAY.saturating_mul(3650);
/// How far `notBefore` is backdated, to tolerate clock skew.
pub(super) const BACKDATE: Duration = Duration::from_mins(3);

/// The file in which release 0.4.0 kept the root key.
const ROOT_KEY: &str = "root.key.sealed";
const ISSUING_KEY: &str = "issuing.key.sealed";
/// The secret that all members share.
const SHARED_SECRET: &str = "shared.key.sealed";
/// Names the directory of the CA that is active, unless that is the first one.
const ACTIVE: &str = "active";
const ROOT_CERTIFICATE: &str = "root.der";
const ISSUING_CERTIFICATE: &str = "issuing.der";
/// The certificates above a plugged-in CA, if there are any.
const PARENTS: &str = "parents.pem";
/// The roots of all trusted CAs, from the first rotation on. A server presents a certificate of the oldest one.
const TRUSTED_ROOTS: &str = "trusted-roots.pem";

/// Longest file that is read, bytes.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The issuing key, the CA's certificates and the shared secret, as a new member receives them. Send
/// it only over an authenticated and encrypted connection. The secrets are zeroed when this is dropped,
/// and never printed.
#[derive(Clone, derive_more::Debug)]
#[debug("CaKeys([redacted])")]
pub struct CaKeys {
    /// The root's certificate, DER.
    pub root: Bytes,
    /// The issuing certificate, DER.
    pub issuing: Bytes,
    /// The issuing key, PKCS#8.
    pub issuing_key: Zeroizing<Vec<u8>>,
    /// The secret that all members share.
    pub shared_secret: Zeroizing<Vec<u8>>,
}

/// A directory with the encrypted keys of a CA.
#[derive(Clone, Debug)]
pub struct KeyStore {
    dir: PathBuf,
    local_kek: PathBuf,
    external: ExternalKeks,
}

impl KeyStore {
    /// Creates a key store in `dir`, the directory of the encrypted keys. `local_kek` is the file of the local
    /// key-encryption key.
    pub fn new(dir: PathBuf, local_kek: PathBuf) -> Self {
        Self { dir, local_kek, external: ExternalKeks::default() }
    }

    /// If there are `external` keys, the store encrypts with the first of them, and never creates a local key.
    #[must_use]
    pub fn with_external(self, external: ExternalKeks) -> Self {
        Self { external, ..self }
    }

    /// Checks that the keys can be decrypted, and that the certificates are intact, if there are any. It changes
    /// nothing.
    ///
    /// # Errors
    /// [`CaError::Sealed`] if the key-encryption key is missing or wrong, [`CaError::Content`] for a damaged
    /// certificate; otherwise the disk's error.
    pub fn check(&self) -> Result<(), CaError> {
        if !self.exists() {
            return Ok(());
        }
        let key = self.issuing_key()?;
        self.shared_secret()?;
        self.trusted_roots()?;
        let CaInit { root, issuing, issuer_key_id, .. } = self.ca_init()?;
        let (Ok((_, root)), Ok((_, issuing))) = (X509Certificate::from_der(&root), X509Certificate::from_der(&issuing))
        else {
            return Err(CaError::Content { path: self.current()?, expected: "a directory with our certificates" });
        };
        // The root of a plugged-in CA has the issuing key, and has not signed the issuing certificate.
        let is_plugged_in = root.public_key() == issuing.public_key();
        let damaged = if root.verify_signature(None).is_err() {
            ROOT_CERTIFICATE
        } else if issuer_key_id != key.id
            || !is_plugged_in && issuing.verify_signature(Some(root.public_key())).is_err()
        {
            ISSUING_CERTIFICATE
        } else {
            return Ok(());
        };
        Err(CaError::Content { path: self.current()?.join(damaged), expected: "our certificate" })
    }

    /// Encrypts all keys with the first external key. Each file is replaced atomically, so the same key-encryption keys
    /// open the directory after a crash. Idempotent. The caller must be the only user of the directory.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub fn reseal(&self) -> Result<(), CaError> {
        let Some(kek) = self.external.0.first().filter(|_| self.exists()) else { return Ok(()) };
        let current = self.current()?;
        for (directory, name) in [(&self.dir, SHARED_SECRET), (&current, ISSUING_KEY)] {
            let path = directory.join(name);
            if kek.unseal(name, &read_private(&path)?).is_none() {
                write_private(&path, &kek.seal(name, &self.unseal(directory, name)?)?)?;
            }
        }
        // The directories of other CAs are deleted, because `store_active` would reuse one that an interrupted call has
        // left. The CA log has that CA's key, too.
        self.remove_entries(|name, path| name == ROOT_KEY || (path.is_dir() && path != current))
    }

    /// Deletes the files and directories that `is_obsolete` selects by their name and path.
    fn remove_entries(&self, is_obsolete: impl Fn(&str, &Path) -> bool) -> Result<(), CaError> {
        for entry in fs::read_dir(&self.dir).map_err(io_error(&self.dir))? {
            let entry = entry.map_err(io_error(&self.dir))?;
            let path = entry.path();
            if is_obsolete(&entry.file_name().to_string_lossy(), &path) {
                let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
                removed.map_err(io_error(&path))?;
            }
        }
        durable::sync_dir(&self.dir).map_err(io_error(&self.dir))
    }

    /// Whether the directory exists.
    pub fn exists(&self) -> bool {
        self.dir.symlink_metadata().is_ok()
    }

    /// The trust domain that the keys were generated for; `None` if there are no keys.
    pub fn trust_domain(&self) -> Result<Option<TrustDomain>, CaError> {
        if self.exists() { self.ca_init().map(|ca_init| Some(ca_init.trust_domain)) } else { Ok(None) }
    }

    /// Generates the keys and certificates of a new trust domain, and returns its `CaInit` for the CA log. If they
    /// exist already, as after an interrupted bootstrap, returns their `CaInit` again.
    ///
    /// # Errors
    /// [`CaError::TrustDomain`] if the existing keys belong to another trust domain; otherwise the disk's error.
    pub fn create(&self, trust_domain: &TrustDomain, now: Time) -> Result<CaInit, CaError> {
        if !self.exists() {
            self.generate(trust_domain, now)?;
        }
        let ca_init = self.ca_init()?;
        if ca_init.trust_domain == *trust_domain {
            return Ok(ca_init);
        }
        let found = ca_init.trust_domain;
        let requested = trust_domain.clone();
        Err(CaError::TrustDomain { path: self.dir.clone(), found, requested })
    }

    /// Stores the key of the active CA, and deletes those of all earlier ones. `pkcs8`: its
    /// issuing key. Idempotent.
    ///
    /// # Errors
    /// The disk's error. The keys of the earlier CA are still there then.
    pub(crate) fn store_active(&self, active: &TrustedCa, pkcs8: &[u8]) -> Result<(), CaError> {
        // The shared secret must be readable first. If the local key-encryption key were missing, a new one would be
        // generated below, and could not decrypt that secret.
        self.shared_secret()?;
        let kek = self.sealing_kek()?;
        let directory = self.dir.join(const_hex::encode(active.issuer_key_id));
        if self.current()? != directory {
            if directory.symlink_metadata().is_err() {
                create_dir_atomically(&directory, |staging| {
                    write_private(&staging.join(ROOT_CERTIFICATE), &active.root)?;
                    write_private(&staging.join(ISSUING_CERTIFICATE), &active.issuing)?;
                    if !active.parents().is_empty() {
                        let parents: String =
                            active.parents().iter().map(|parent| tls::certificate_pem(parent)).collect();
                        write_private(&staging.join(PARENTS), parents.as_bytes())?;
                    }
                    write_private(&staging.join(ISSUING_KEY), &kek.seal(ISSUING_KEY, pkcs8)?)
                })?;
            }
            let path = self.dir.join(ACTIVE);
            write_private(&path, const_hex::encode(active.issuer_key_id).as_bytes())?;
        }
        self.remove_entries(|name, path| ![ACTIVE, SHARED_SECRET, TRUSTED_ROOTS].contains(&name) && path != directory)
    }

    pub(super) fn store_trusted_roots(&self, trusted: &[TrustedCa]) -> Result<(), CaError> {
        let path = self.dir.join(TRUSTED_ROOTS);
        let roots: String = trusted.iter().map(|ca| tls::certificate_pem(&ca.root)).collect();
        write_private(&path, roots.as_bytes())
    }

    /// The roots of all trusted CAs, as saved on disk. `None` before the first rotation.
    pub(super) fn trusted_roots(&self) -> Result<Option<tls::TrustBundle>, CaError> {
        let path = self.dir.join(TRUSTED_ROOTS);
        if path.symlink_metadata().is_err() {
            return Ok(None);
        }
        let roots = tls::TrustBundle::from_pem(&read_private(&path)?);
        roots.map(Some).map_err(|_| CaError::Content { path, expected: "root certificates" })
    }

    /// The directory with the keys of the active CA: a later one has its own.
    fn current(&self) -> Result<PathBuf, CaError> {
        check_dir(&self.dir)?;
        let path = self.dir.join(ACTIVE);
        if path.symlink_metadata().is_err() {
            return Ok(self.dir.clone());
        }
        let name = read_private(&path)?;
        let name = std::str::from_utf8(&name).ok().filter(|name| name.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let directory = name.filter(|name| !name.is_empty()).map(|name| self.dir.join(name));
        directory.ok_or(CaError::Content { path, expected: "the ID of an issuing key" })
    }

    /// The secret that all members share.
    pub(super) fn shared_secret(&self) -> Result<SharedSecret, CaError> {
        check_dir(&self.dir)?;
        let path = self.dir.join(SHARED_SECRET);
        let bytes = self.unseal(&self.dir, SHARED_SECRET)?;
        SharedSecret::of(&bytes).ok_or(CaError::Content { path, expected: "the members' shared secret" })
    }

    /// Decrypts the issuing key.
    pub(super) fn issuing_key(&self) -> Result<SigningKey, CaError> {
        let pkcs8 = self.issuing_pkcs8()?;
        SigningKey::parse(&pkcs8)
            .ok_or_else(|| CaError::Content { path: self.dir.join(ISSUING_KEY), expected: "a private key" })
    }

    /// The certificates above the active CA, if it is plugged in.
    pub(super) fn parents(&self) -> Result<Vec<Bytes>, CaError> {
        let path = self.current()?.join(PARENTS);
        if path.symlink_metadata().is_err() {
            return Ok(Vec::new());
        }
        let parents = tls::certificates(&read_private(&path)?, PARENTS);
        let parents = parents.map_err(|_| CaError::Content { path, expected: "a certificate chain" })?;
        Ok(parents.iter().map(|parent| Bytes::copy_from_slice(parent)).collect())
    }

    fn issuing_pkcs8(&self) -> Result<Zeroizing<Vec<u8>>, CaError> {
        self.unseal(&self.current()?, ISSUING_KEY)
    }

    /// The keys and certificates that a new member needs.
    pub fn export(&self) -> Result<CaKeys, CaError> {
        let CaInit { root, issuing, .. } = self.ca_init()?;
        let shared_secret = Zeroizing::new(self.shared_secret()?.as_bytes().to_vec());
        Ok(CaKeys { root, issuing, issuing_key: self.issuing_pkcs8()?, shared_secret })
    }

    /// Stores the keys that another member has exported. Leftovers of an interrupted attempt are replaced; existing
    /// keys are not.
    ///
    /// # Errors
    /// [`CaError::Content`] if key and certificates do not belong together; otherwise the disk's error.
    pub fn import(&self, given: &CaKeys) -> Result<(), CaError> {
        let malformed = || CaError::Content { path: self.dir.clone(), expected: "a CA's keys" };
        let key = SigningKey::parse(&given.issuing_key).ok_or_else(malformed)?;
        if IssuerInfo::of(&given.issuing).is_none_or(|info| info.key != key.id) {
            return Err(malformed());
        }
        let shared = SharedSecret::of(&given.shared_secret).ok_or_else(malformed)?;
        let kek = self.sealing_kek()?;
        create_dir_atomically(&self.dir, |staging| {
            write_private(&staging.join(ROOT_CERTIFICATE), &given.root)?;
            write_private(&staging.join(ISSUING_CERTIFICATE), &given.issuing)?;
            write_private(&staging.join(SHARED_SECRET), &kek.seal(SHARED_SECRET, shared.as_bytes())?)?;
            write_private(&staging.join(ISSUING_KEY), &kek.seal(ISSUING_KEY, &given.issuing_key)?)
        })
    }

    /// The content of the certificates, as the CA log records it.
    pub(super) fn ca_init(&self) -> Result<CaInit, CaError> {
        let directory = self.current()?;
        let read = |name| read_private(&directory.join(name)).map(|bytes| Bytes::copy_from_slice(&bytes));
        let root = read(ROOT_CERTIFICATE)?;
        let issuing = read(ISSUING_CERTIFICATE)?;
        let malformed = |name| CaError::Content { path: self.dir.join(name), expected: "our certificate" };
        let issuer = IssuerInfo::of(&issuing).ok_or_else(|| malformed(ISSUING_CERTIFICATE))?;
        let bundle = tls::TrustBundle::from_pem(tls::certificate_pem(&root).as_bytes());
        let trust_domain = bundle.map_err(|_| malformed(ROOT_CERTIFICATE))?.trust_domain().clone();
        Ok(CaInit {
            time: issuer.not_before.saturating_add(BACKDATE),
            trust_domain,
            root,
            issuing,
            issuer_key_id: issuer.key,
            issuer_not_after: chain_not_after(issuer.not_after, &self.parents()?),
        })
    }

    fn generate(&self, trust_domain: &TrustDomain, now: Time) -> Result<(), CaError> {
        let kek = self.sealing_kek()?;
        let root_key = SigningKey::generate()?;
        let issuing_key = SigningKey::generate()?;
        let certificate = |tier| ca_certificate(tier, trust_domain, now, &root_key, &issuing_key);
        create_dir_atomically(&self.dir, |staging| {
            write_private(&staging.join(ROOT_CERTIFICATE), &certificate(CaTier::Root)?)?;
            write_private(&staging.join(ISSUING_CERTIFICATE), &certificate(CaTier::Issuing)?)?;
            write_private(&staging.join(ISSUING_KEY), &kek.seal(ISSUING_KEY, &issuing_key.pkcs8)?)?;
            let shared: Zeroizing<[u8; SharedSecret::BYTES]> = Zeroizing::new(random()?);
            write_private(&staging.join(SHARED_SECRET), &kek.seal(SHARED_SECRET, &shared[..])?)
        })
    }

    /// The key that encrypts. Without an external one, that is the local one, which is generated if it is missing.
    fn sealing_kek(&self) -> Result<Kek, CaError> {
        if let Some(kek) = self.external.0.first() {
            return Ok(kek.clone());
        }
        if self.local_kek.symlink_metadata().is_err() {
            // A crash must not leave an empty file, which every later start would reject.
            write_private(&self.local_kek, &Kek::generate()?[..])?;
        }
        self.read_local_kek()
    }

    fn read_local_kek(&self) -> Result<Kek, CaError> {
        Kek::parse(&read_private(&self.local_kek)?, &self.local_kek)
    }

    /// Decrypts a file with any of the keys.
    fn unseal(&self, directory: &Path, name: &str) -> Result<Zeroizing<Vec<u8>>, CaError> {
        let path = directory.join(name);
        let sealed = read_private(&path)?;
        if let Some(plain) = self.external.0.iter().find_map(|kek| kek.unseal(name, &sealed)) {
            return Ok(plain);
        }
        let local = self.local_kek.symlink_metadata().is_ok().then(|| self.read_local_kek()).transpose()?;
        local.and_then(|kek| kek.unseal(name, &sealed)).ok_or(CaError::Sealed(path))
    }
}

/// When the first certificate of a chain expires. `issuing`: the expiry of the one below `parents`.
pub(super) fn chain_not_after(issuing: Time, parents: &[Bytes]) -> Time {
    let not_after = |der: &Bytes| {
        let ([], certificate) = X509Certificate::from_der(der).ok()? else { return None };
        Time::new(certificate.validity.not_after.timestamp().try_into().ok()?)
    };
    parents.iter().filter_map(not_after).fold(issuing, Time::min)
}

/// The fields of the issuing certificate that the CA log needs.
pub(super) struct IssuerInfo {
    pub(super) key: KeyId,
    pub(super) fields: IssuerFields,
    pub(super) not_before: Time,
    pub(super) not_after: Time,
}

impl IssuerInfo {
    pub(super) fn of(der: &[u8]) -> Option<Self> {
        let ([], certificate) = X509Certificate::from_der(der).ok()? else { return None };
        let time = |timestamp| u64::try_from(timestamp).ok().and_then(Time::new);
        Some(Self {
            key: profile::key_id(certificate.public_key().raw)?,
            fields: IssuerFields::of(&certificate)?,
            not_before: time(certificate.validity.not_before.timestamp())?,
            not_after: time(certificate.validity.not_after.timestamp())?,
        })
    }
}

/// Creates the directory atomically, with the files that `fill` writes.
fn create_dir_atomically(directory: &Path, fill: impl FnOnce(&Path) -> Result<(), CaError>) -> Result<(), CaError> {
    let staging = directory.with_extension("new");
    remove_leftover(&staging)?;
    durable::create_dir(&staging, durable::PRIVATE_DIR).map_err(io_error(&staging))?;
    fill(&staging)?;
    durable::rename(&staging, directory).map_err(io_error(directory))
}

pub(super) fn ca_certificate(
    tier: CaTier,
    trust_domain: &TrustDomain,
    now: Time,
    root: &SigningKey,
    issuing: &SigningKey,
) -> Result<Vec<u8>, CaError> {
    let subject = match tier {
        CaTier::Root => root,
        CaTier::Issuing => issuing,
    };
    let tbs = profile::ca_tbs(&CaCertificate {
        tier,
        serial: &random_serial()?,
        trust_domain,
        not_before: now.saturating_sub(BACKDATE),
        not_after: now.saturating_add(LIFETIME),
        spki: &subject.spki,
        subject_key: &subject.id,
        root_key: &root.id,
    });
    root.sign_x509(&tbs).ok_or(CaError::Crypto("sign a CA certificate"))
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> CaError {
    let path = path.to_owned();
    move |source| CaError::Io { path, source }
}

/// Removes the leftovers of an interrupted bootstrap. No CA log refers to them.
fn remove_leftover(path: &Path) -> Result<(), CaError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error(path)(error)),
        _ => Ok(()),
    }
}

fn write_private(path: &Path, bytes: &[u8]) -> Result<(), CaError> {
    tls::write_private(path, bytes).map_err(io_error(path))
}

fn check_dir(path: &Path) -> Result<(), CaError> {
    let metadata = path.symlink_metadata().map_err(io_error(path))?;
    check_mode(path, &metadata, metadata.is_dir(), "a directory with mode 700")
}

/// Reads a small file that only its owner can access. Checks the opened file itself, and follows no symbolic link.
fn read_private(path: &Path) -> Result<Zeroizing<Vec<u8>>, CaError> {
    const EXPECTED: &str = "a regular file with mode 600";
    let named = path.symlink_metadata().map_err(io_error(path))?;
    check_mode(path, &named, named.is_file(), EXPECTED)?;
    let file = File::open(path).map_err(io_error(path))?;
    let opened = file.metadata().map_err(io_error(path))?;
    let same = (opened.dev(), opened.ino()) == (named.dev(), named.ino());
    check_mode(path, &opened, same && opened.is_file(), EXPECTED)?;
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX));
    file.take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes).map_err(io_error(path))?;
    Ok(bytes)
}

fn check_mode(path: &Path, metadata: &fs::Metadata, right_kind: bool, expected: &'static str) -> Result<(), CaError> {
    let mode = metadata.mode() & 0o777;
    if !right_kind || mode & 0o077 != 0 {
        return Err(CaError::Mode { path: path.to_owned(), expected, mode });
    }
    Ok(())
}
