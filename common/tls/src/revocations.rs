//! Revoked certificates.
//!
//! - The CRLs come from the control plane, as the roots do. So their signatures are not checked again.
//! - Serial numbers are random and of 16 bytes. So within a trust domain, the issuer need not be compared.
//! - A renewal keeps the prefix of the serial number, and the CA revokes all renewals together. So an entry covers them
//!   too, also those that a CA log lacks after a restore.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject};
use x509_parser::{prelude::FromDer, revocation_list::CertificateRevocationList};

use crate::{CredentialsError, peer};

/// The bytes of a serial number that a renewal keeps. The other 64 bits are random.
pub const LINEAGE_ID_BYTES: usize = 8;

/// The serial numbers of revoked certificates. Clones share them.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Revocations({})", _0.len())]
pub struct Revocations(Arc<BTreeMap<[u8; 16], AtomicBool>>);

impl Revocations {
    /// Parses the CRLs of some CAs, PEM. Empty text has none.
    ///
    /// # Errors
    /// [`CredentialsError::Pem`] if a CRL is malformed.
    pub fn from_pem(text: &[u8]) -> Result<Self, CredentialsError> {
        let malformed = || CredentialsError::Pem {
            origin: "revocation lists".to_owned(),
            problem: "this is not a revocation list of the mesh",
        };
        let mut serials = BTreeMap::new();
        for list in CertificateRevocationListDer::pem_slice_iter(text) {
            let list = list.map_err(|_| malformed())?;
            let Ok(([], list)) = CertificateRevocationList::from_der(&list) else { return Err(malformed()) };
            for revoked in list.iter_revoked_certificates() {
                let serial = revoked.raw_serial().try_into().map_err(|_| malformed())?;
                serials.insert(serial, AtomicBool::new(false));
            }
        }
        Ok(Self(Arc::new(serials)))
    }

    /// A copy of these revocations, with one more serial number.
    #[must_use]
    pub fn with(&self, serial: [u8; 16]) -> Self {
        let serials = self.0.keys().copied().chain([serial]);
        Self(Arc::new(serials.map(|serial| (serial, AtomicBool::new(false))).collect()))
    }

    /// Whether the certificate with this serial number is revoked.
    pub fn contains(&self, serial: &[u8; 16]) -> bool {
        self.entry(serial).is_some()
    }

    /// The first entry in the lineage of this serial number.
    fn entry(&self, serial: &[u8; 16]) -> Option<&AtomicBool> {
        let [first, last] = [0, 0xff].map(|fill| {
            let mut bound = *serial;
            bound[LINEAGE_ID_BYTES..].fill(fill);
            bound
        });
        self.0.range(first..=last).next().map(|(_, was_rejected)| was_rejected)
    }

    /// All serial numbers, in order.
    pub fn serials(&self) -> Vec<[u8; 16]> {
        self.0.keys().copied().collect()
    }

    /// Whether this certificate of a peer is revoked. Logs the first attempt to use it.
    pub(crate) fn reject_if_revoked(&self, leaf: &CertificateDer<'_>) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let chain = std::slice::from_ref(leaf);
        let Some(was_rejected) = peer::serial(chain).and_then(|serial| self.entry(&serial)) else { return false };
        if !was_rejected.swap(true, Relaxed)
            && let Ok(id) = peer::peer_id(chain)
        {
            tracing::warn!(peer = %id, "rejected a connection: the peer's certificate is revoked");
        }
        true
    }
}
