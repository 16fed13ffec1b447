//! The proxy's trust bundle and revocation lists.
//!
//! Owns: their copy in the state directory.
//! In:   the bootstrap trust bundle; then the secret `ROOTCA`, which the control plane sends.
//!
//! - What the control plane sends replaces all that the proxy trusted before, also the bootstrap bundle. So a removed
//!   root is trusted no more.
//! - It is on disk before the proxy acknowledges it. So a proxy that has acknowledged a new root can always reconnect.

use std::{io, sync::Arc};

use parking_lot::Mutex;
use tls::{Credentials, CredentialsError, Revocations, TrustBundle};

use super::IdentityError;
use crate::state_dir::StateDir;

/// The roots, PEM. An Envoy that the proxy runs reads them, too.
pub const ROOTS_FILE: &str = "roots.pem";
/// The CRLs, PEM. Empty if there are none.
pub const CRL_FILE: &str = "revocations.pem";
/// The bootstrap bundle when the roots were saved. It shows whether the roots are those of the same mesh.
const CONFIGURED_FILE: &str = "trust-bundle.pem";

/// The trust bundle, in memory and on disk. Clones share it.
#[derive(Clone)]
pub struct TrustStore(Arc<Inner>);

struct Inner {
    credentials: Credentials,
    /// The credentials of the joined host, which follow the proxy's roots.
    host: Option<Credentials>,
    configured: Vec<u8>,
    dir: StateDir,
    saving: Mutex<()>,
}

/// The initial trust bundle. `configured`: the bootstrap bundle, PEM.
///
/// # Errors
/// [`IdentityError::OtherMesh`] if the directory holds the roots of another mesh.
pub(super) fn load(configured: &[u8], dir: &StateDir) -> Result<TrustBundle, IdentityError> {
    let read = |name| Ok::<_, io::Error>(dir.read(name)?.and_then(|saved| TrustBundle::from_pem(&saved).ok()));
    let saved = read(ROOTS_FILE)?;
    let before = read(CONFIGURED_FILE)?;
    let configured = TrustBundle::from_pem(configured)?;
    let Some(saved) = saved else { return Ok(configured) };
    let known = |root| saved.roots().contains(root) || before.as_ref().is_some_and(|old| old.roots().contains(root));
    if !configured.roots().iter().any(known) {
        return Err(IdentityError::OtherMesh(dir.path().to_owned()));
    }
    // A bundle that the administrator has changed may hold a root that has superseded all saved ones while the proxy
    // was stopped.
    let changed = before.is_none_or(|before| before.roots() != configured.roots());
    Ok(if changed { union(&saved, &configured)? } else { saved })
}

/// The revoked certificates to start with.
pub(super) fn load_revocations(dir: &StateDir) -> Result<Revocations, IdentityError> {
    let saved = dir.read(CRL_FILE)?.map(|saved| Revocations::from_pem(&saved));
    Ok(saved.transpose()?.unwrap_or_default())
}

impl TrustStore {
    pub(super) fn new(credentials: Credentials, host: Option<Credentials>, configured: Vec<u8>, dir: StateDir) -> Self {
        Self(Arc::new(Inner { credentials, host, configured, dir, saving: Mutex::new(()) }))
    }

    /// Trusts these roots, and no others, from the next handshake on, and closes connections with revoked certificates.
    /// Both PEM.
    ///
    /// # Errors
    /// [`IdentityError`] if they cannot be read or saved.
    pub fn replace(&self, roots: &[u8], crls: &[u8]) -> Result<(), IdentityError> {
        let bundle = TrustBundle::from_pem(roots)?;
        let revoked = Revocations::from_pem(crls)?;
        self.0.credentials.replace_bundle(&bundle)?;
        self.0.credentials.replace_revocations(&revoked);
        if let Some(host) = &self.0.host {
            host.replace_bundle(&bundle)?;
        }
        self.0.dir.write(CRL_FILE, crls)?;
        Ok(self.save()?)
    }

    /// Also trusts the root of a new certificate's chain, PEM. The control plane sends the others as soon as the proxy
    /// is connected.
    pub(super) fn add(&self, root: &[u8]) -> Result<(), CredentialsError> {
        let credentials = &self.0.credentials;
        credentials.replace_bundle(&union(&credentials.bundle(), &TrustBundle::from_pem(root)?)?)
    }

    /// Writes the current trust bundle to disk. Blocks for some milliseconds.
    pub fn save(&self) -> io::Result<()> {
        let Inner { credentials, configured, dir, saving, .. } = &*self.0;
        let _saving = saving.lock();
        // An Envoy needs the file, even if it is empty.
        if dir.read(CRL_FILE)?.is_none() {
            dir.write(CRL_FILE, b"")?;
        }
        dir.write(ROOTS_FILE, credentials.bundle().to_pem().as_bytes())?;
        dir.write(CONFIGURED_FILE, configured)
    }
}

fn union(one: &TrustBundle, other: &TrustBundle) -> Result<TrustBundle, CredentialsError> {
    let mut roots = one.roots().to_vec();
    roots.extend(other.roots().iter().filter(|root| !one.roots().contains(root)).cloned());
    TrustBundle::new(one.trust_domain().clone(), roots)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType};

    use super::*;

    fn root() -> String {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.subject_alt_names = vec![SanType::URI("spiffe://cluster.local".try_into().expect("a URI"))];
        params.self_signed(&KeyPair::generate().expect("a key")).expect("signed").pem()
    }

    /// Starts with the bootstrap bundle, and with what earlier starts have saved.
    fn start(dir: &Path, configured: &str) -> Result<TrustStore, IdentityError> {
        let dir = StateDir::open(dir, &crate::HotRestart::default())?;
        let credentials = Credentials::new(load(configured.as_bytes(), &dir)?, None)?;
        Ok(TrustStore::new(credentials, None, configured.into(), dir))
    }

    fn trusted(trust_store: &TrustStore) -> String {
        trust_store.0.credentials.bundle().to_pem()
    }

    #[test]
    fn roots_are_replaced_permanently() {
        let dir = tempfile::tempdir().expect("a directory");
        let [first, second, third] = [(); 3].map(|()| root());
        let trust_store = start(dir.path(), &first).expect("a new proxy");
        trust_store.add(first.as_bytes()).expect("known");
        trust_store.replace((first.clone() + &second).as_bytes(), b"").expect("valid");
        assert!(trust_store.replace(b"no PEM", b"").is_err());
        assert_eq!(trusted(&trust_store), first.clone() + &second);
        trust_store.replace(second.as_bytes(), b"").expect("valid");
        drop(trust_store);
        let trust_store =
            start(dir.path(), &first).expect("the same mesh, though no root is left of the bootstrap bundle");
        assert_eq!(trusted(&trust_store), second, "a removed root is not restored");
        drop(trust_store);
        assert!(matches!(start(dir.path(), &third), Err(IdentityError::OtherMesh(_))));
        let trust_store =
            start(dir.path(), &(second.clone() + &third)).expect("a bundle that the operator has renewed");
        assert_eq!(trusted(&trust_store), second + &third);
    }
}
