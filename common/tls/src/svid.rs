//! X.509-SVIDs: certificates with a SPIFFE ID, and their private keys.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::CertifiedKey,
};
use types::SpiffeId;
use x509_parser::time::ASN1Time;
use zeroize::Zeroizing;

use crate::{CredentialsError, RootId, peer, pem, provider};

/// When a certificate is valid; both times are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Its `notBefore`.
    pub not_before: SystemTime,
    /// Its `notAfter`.
    pub not_after: SystemTime,
}

impl Validity {
    /// The time from its issuance to its expiry. The mesh's CA backdates a certificate by up to three minutes, for
    /// clock skew, and issues none for less than a minute.
    pub fn lifetime(&self) -> Duration {
        let whole = self.not_after.duration_since(self.not_before).unwrap_or_default();
        whole.saturating_sub(Duration::from_mins(3)).max(whole.min(Duration::from_mins(1)))
    }

    /// The middle of its lifetime, when a certificate should be renewed.
    pub fn half_life(&self) -> SystemTime {
        self.not_after - self.lifetime() / 2
    }
}

/// An X.509-SVID: a certificate chain, leaf first, with one SPIFFE ID, and the leaf's private key. Clones share both.
#[derive(Clone, derive_more::Debug)]
pub struct Svid {
    id: SpiffeId,
    validity: Validity,
    #[debug(skip)]
    root: RootId,
    #[debug(skip)]
    pub(crate) certified: Arc<CertifiedKey>,
    /// The private key, in the format in which it was given.
    #[debug(skip)]
    key: Arc<Zeroizing<Vec<u8>>>,
}

impl Svid {
    /// Checks that peers would accept the leaf, and that `key` belongs to it. `chain`: the leaf and the intermediates;
    /// a root at its end is harmless.
    pub fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<Self, CredentialsError> {
        let leaf = peer::parse(chain.first().ok_or(peer::PeerError::Missing)?)?;
        let id = peer::leaf_id(&leaf)?;
        let validity = Validity {
            not_before: system_time(leaf.validity.not_before),
            not_after: system_time(leaf.validity.not_after),
        };
        let der = Arc::new(Zeroizing::new(key.secret_der().to_vec()));
        let root = RootId::of_chain(&chain);
        Ok(Self { id, validity, root, certified: certified_key(chain, key)?, key: der })
    }

    /// Parses a PEM chain and a PEM key.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, CredentialsError> {
        Self::new(pem::certificates(chain, "certificate")?, pem::private_key(key, "private key")?)
    }

    /// Reads a PEM chain and a PEM key from files. Only the owner may have access to the key's file.
    pub fn from_files(chain: &Path, key: &Path) -> Result<Self, CredentialsError> {
        pem::check_key_mode(key)?;
        Self::new(pem::certificates_in_file(chain)?, pem::private_key_file(key)?)
    }

    /// The SPIFFE ID.
    pub fn id(&self) -> &SpiffeId {
        &self.id
    }

    /// The serial number of the leaf, if it has the 16 bytes of the mesh's own certificates.
    pub fn serial(&self) -> Option<[u8; 16]> {
        peer::serial(self.chain())
    }

    /// The validity of the leaf.
    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// The root of the chain.
    pub fn root(&self) -> RootId {
        self.root
    }

    /// Whether the chain names this root as its trust anchor. Checks no signature.
    pub fn is_issued_under(&self, root: &CertificateDer<'_>) -> bool {
        RootId::of_root(root) == Some(self.root)
    }

    /// The chain, leaf first, DER.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified.cert
    }

    /// The private key, for workloads that terminate TLS themselves: DER in the format in which it was given, PKCS#8
    /// for all keys that meshstore generates.
    pub fn private_key(&self) -> &[u8] {
        &self.key
    }
}

/// Checks that chain and key belong together, and prepares them for `rustls`.
pub(crate) fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<CertifiedKey>, CredentialsError> {
    let provider = provider();
    let key = provider
        .key_provider
        .load_private_key(key)
        .map_err(|_| CredentialsError::Key("it is not an ECDSA, Ed25519 or RSA key"))?;
    let certified = CertifiedKey::new(chain, key);
    certified.keys_match().map_err(|_| CredentialsError::Key("it does not belong to the certificate"))?;
    Ok(Arc::new(certified))
}

/// Dates before 1970 are read as 1970. Our certificates have none.
fn system_time(time: ASN1Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}
