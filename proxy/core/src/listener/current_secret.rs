//! The content of a listener's secret at the time of a handshake.
//!
//! - Files are reloaded when their content is needed, at most twice a second. While they are unusable, their last valid
//!   content is used.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use xds::{SecretContent, SecretFiles, SecretSource};

use crate::worker::ProxyShared;

/// How often, at most, files are checked for changes.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The largest file. The configuration may name any path.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The certificate of a host that has no other. No client trusts it.
static SELF_SIGNED: LazyLock<Option<SecretContent>> = LazyLock::new(|| {
    let key = rcgen::KeyPair::generate().ok()?;
    let mut parameters = rcgen::CertificateParams::new(["ingress.invalid".to_owned()]).ok()?;
    parameters.distinguished_name.push(rcgen::DnType::CommonName, "meshstore default certificate");
    let chain = parameters.self_signed(&key).ok()?.pem();
    SecretContent::certificate_of_pem(chain.as_bytes(), key.serialize_pem().as_bytes()).ok()
});

/// A certificate, or the CAs of clients.
pub(super) enum CurrentSecret {
    Sds(Arc<str>, Arc<ProxyShared>),
    Files(SecretFiles, Box<Mutex<LoadedFiles>>),
    SelfSigned,
}

/// What files held when they were last usable.
#[derive(Default)]
pub(super) struct LoadedFiles {
    content: Option<SecretContent>,
    checked: Option<Instant>,
    /// The mtime and size of each file when they were last read.
    versions: Vec<Option<(SystemTime, u64)>>,
    /// Their mtime and size when they were last logged as unusable.
    unusable: Vec<Option<(SystemTime, u64)>>,
}

impl CurrentSecret {
    pub(super) fn new(source: &SecretSource, shared: &Arc<ProxyShared>) -> Self {
        match source {
            SecretSource::Sds(name) => Self::Sds(name.clone(), shared.clone()),
            SecretSource::SelfSigned => Self::SelfSigned,
            SecretSource::Files(files) => {
                let mut loaded = LoadedFiles::default();
                loaded.refresh(files, Instant::now());
                Self::Files(files.clone(), Box::new(Mutex::new(loaded)))
            }
        }
    }

    /// Without content, the handshake fails.
    pub(super) fn content(&self) -> Option<SecretContent> {
        match self {
            Self::Sds(name, shared) => shared.snapshot.load().secrets.get(name).cloned(),
            Self::SelfSigned => SELF_SIGNED.clone(),
            Self::Files(files, loaded) => {
                let mut loaded = loaded.lock();
                loaded.refresh(files, Instant::now());
                loaded.content.clone()
            }
        }
    }
}

impl fmt::Debug for CurrentSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sds(name, _) => name.fmt(f),
            Self::SelfSigned => f.write_str("self-signed"),
            Self::Files(files, _) => files.fmt(f),
        }
    }
}

impl LoadedFiles {
    fn refresh(&mut self, files: &SecretFiles, now: Instant) {
        if self.checked.is_some_and(|checked| now < checked + CHECK_INTERVAL) {
            return;
        }
        self.checked = Some(now);
        let versions = versions(files);
        if versions == self.versions {
            return;
        }
        match load(files) {
            Ok(content) => (self.content, self.versions) = (Some(content), versions),
            Err(_) if versions == self.unusable => {}
            Err(error) => {
                tracing::warn!(?files, %error, "the TLS files of a listener are unusable");
                self.unusable = versions;
            }
        }
    }
}

fn versions(files: &SecretFiles) -> Vec<Option<(SystemTime, u64)>> {
    let paths = match files {
        SecretFiles::Certificate { chain, key } => [Some(chain), Some(key)],
        SecretFiles::CaCertificates { roots, crls } => [Some(roots), crls.as_ref()],
    };
    let version = |path| fs::metadata(path).and_then(|file| Ok((file.modified()?, file.len()))).ok();
    paths.into_iter().flatten().map(version).collect()
}

/// Why the files of a secret are unusable.
#[derive(Debug, thiserror::Error)]
enum SecretFileError {
    #[error("{} is not a regular file of at most {FILE_BYTES_MAX} bytes", .0.display())]
    NotRegular(PathBuf),
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Content(Box<dyn std::error::Error + Send + Sync>),
}

fn load(files: &SecretFiles) -> Result<SecretContent, SecretFileError> {
    let content = match files {
        SecretFiles::Certificate { chain, key } => SecretContent::certificate_of_pem(&read(chain)?, &read(key)?),
        SecretFiles::CaCertificates { roots, crls } => {
            let crls = crls.as_deref().map(read).transpose()?;
            SecretContent::ca_certificates_of_pem(&read(roots)?, crls.as_deref())
        }
    };
    content.map_err(|error| SecretFileError::Content(error.into()))
}

fn read(path: &Path) -> Result<Vec<u8>, SecretFileError> {
    if fs::metadata(path).is_ok_and(|file| !file.is_file() || file.len() > FILE_BYTES_MAX) {
        return Err(SecretFileError::NotRegular(path.to_owned()));
    }
    fs::read(path).map_err(|source| SecretFileError::Read { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewed_certificate_serves_once_its_key_is_there() {
        let directory = tempfile::tempdir().unwrap();
        let chain = directory.path().join("crt");
        let key = directory.path().join("key");
        let files = SecretFiles::Certificate { chain: chain.clone(), key: key.clone() };
        let [old, new] =
            ["a.test", "a-longer-name.test"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
        let mut loaded = LoadedFiles::default();
        let mut now = Instant::now();
        for (of_chain, of_key, expected) in [(&old, &old, &old), (&new, &old, &old), (&new, &new, &new)] {
            fs::write(&chain, of_chain.cert.pem()).unwrap();
            fs::write(&key, of_key.signing_key.serialize_pem()).unwrap();
            now += CHECK_INTERVAL;
            loaded.refresh(&files, now);
            let Some(SecretContent::Certificate(presented)) = &loaded.content else { panic!("no certificate") };
            assert_eq!(&presented.cert[0], expected.cert.der());
        }
    }
}
