//! The issuing key, and the signing of certificates that the CA log has recorded.
//!
//! Owns: the issuing keys in memory, and a cache of recent certificates.
//! In:   the leaf index of a CA log entry, never bytes.
//! Out:  a certificate; the CRL.
//!
//! - Only entries that this member has applied are signed: their bytes are read from its own CA log.
//! - Every signature is verified before it is returned: a faulty signature could reveal the key.
//! - The cluster's members authenticate each other by certificates of a separate [`MemberCa`]. They need these before
//!   there is a CA log, so that no CA log records them.
//! - Keys have neither `Debug` nor `Serialize`. On disk they are encrypted (see [`KeyStore`]).

mod jwt;
mod kek;
mod key;
mod key_store;
mod members;
mod plugged_in;
mod shared_secret;
mod successor;
mod tree_head;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use jsonwebtoken::jwk::Jwk;
use parking_lot::Mutex;

pub(crate) use jwt::JwtKey;
pub use kek::{ExternalKeks, Kek};
pub(crate) use key::SigningKey;
pub use key_store::{CaKeys, KeyStore};
pub use members::{MemberCa, recovery_credential};
pub use plugged_in::ExternalCa;
pub use plugged_in::PlugInError;

use self::shared_secret::SharedSecret;
use crate::{
    ca_log::{CaLogError, CaLogView, LeafIndex, RevokedCertificate, TrustedCa},
    profile::{self, KeyId},
    revocation_list::RevocationList,
};

/// How far a CRL's `thisUpdate` is backdated from the creation of the mesh.
const BACKDATE: Duration = Duration::from_mins(3);
/// Number of recent certificates that are cached for repeated requests.
const SIGNED_MAX: usize = 1024;

/// Why the CA's keys cannot be used. The message never contains key material.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// Other users have access to a key file or its directory, or it is not a regular file or directory.
    #[error("{path} must be {expected}, its mode is {mode:03o}")]
    Mode {
        /// The file or directory.
        path: PathBuf,
        /// What the path must be, with its mode.
        expected: &'static str,
        /// The permission bits that the path has.
        mode: u32,
    },
    /// The encrypted file is corrupt, or was encrypted with another key-encryption key.
    #[error(
        "{0} cannot be decrypted: its key-encryption key is missing or wrong, or it is corrupt. Give that key by \
         --kek-file, or put back the ca.kek of this data directory"
    )]
    Sealed(PathBuf),
    /// The file's content is not of the expected kind.
    #[error("{path} is not {expected}")]
    Content {
        /// The file.
        path: PathBuf,
        /// What the file must contain.
        expected: &'static str,
    },
    /// The keys belong to another trust domain.
    #[error("{path} holds the keys of trust domain {found}, not of {requested}")]
    TrustDomain {
        /// The directory of the keys.
        path: PathBuf,
        /// The trust domain of the keys.
        found: types::TrustDomain,
        /// The requested trust domain.
        requested: types::TrustDomain,
    },
    /// The cryptographic library failed.
    #[error("cannot {0}")]
    Crypto(&'static str),
}

/// Why an entry was not signed.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// The entry records no certificate, or one that has expired.
    #[error("the CA log has no certificate with leaf index {0}")]
    NotIssued(LeafIndex),
    /// The CA log names an issuing key that this member does not hold.
    #[error("this member does not hold the issuing key")]
    NotOurKey,
    /// The new signature did not verify, and was discarded. Try again; if it happens again, the hardware is faulty.
    #[error("a new signature did not verify: if this happens again, check this machine's hardware")]
    Fault,
    /// The CA log cannot be read.
    #[error(transparent)]
    CaLog(#[from] CaLogError),
}

/// Signs the certificates that the CA log has recorded.
#[derive(derive_more::Debug)]
#[debug("CaSigner {{ .. }}")]
pub struct CaSigner {
    shared: SharedSecret,
    /// The issuing keys that were used, by identifier. The others are in the CA log, encrypted.
    keys: Mutex<BTreeMap<KeyId, Arc<SigningKey>>>,
    ca_log: CaLogView,
    signed: Mutex<BTreeMap<LeafIndex, Bytes>>,
}

impl CaSigner {
    /// Decrypts this member's keys.
    pub fn open(keys: &KeyStore, ca_log: CaLogView) -> Result<Self, CaError> {
        let key = keys.issuing_key()?;
        let shared = keys.shared_secret()?;
        let keys = Mutex::new(BTreeMap::from([(key.id, Arc::new(key))]));
        Ok(Self { shared, keys, ca_log, signed: Mutex::default() })
    }

    /// The issuing key with this identifier.
    ///
    /// # Errors
    /// [`SignError::NotOurKey`] if this member does not have it, nor the CA log.
    fn key(&self, id: &KeyId) -> Result<Arc<SigningKey>, SignError> {
        if let Some(key) = self.keys.lock().get(id) {
            return Ok(Arc::clone(key));
        }
        let trusted = self.ca_log.trusted_cas()?;
        let named = trusted.iter().find(|one| one.issuer_key_id == *id).ok_or(SignError::NotOurKey)?;
        let key = Arc::new(self.unseal(id, &named.sealed_key).ok_or(SignError::NotOurKey)?);
        let mut keys = self.keys.lock();
        keys.retain(|known, _| trusted.iter().any(|one| one.issuer_key_id == *known));
        keys.insert(*id, Arc::clone(&key));
        Ok(key)
    }

    /// The key that signs JWT-SVIDs.
    pub(crate) fn jwt_key(&self) -> Result<JwtKey, CaError> {
        let active = self.active_key().map_err(|_| CaError::Crypto("read the issuing key"))?;
        JwtKey::derive(&active)
    }

    /// The public keys of all valid JWT-SVIDs.
    pub(crate) fn jwt_keys(&self) -> Result<Vec<Jwk>, CaError> {
        let unreadable = |_| CaError::Crypto("read the issuing keys");
        let trusted = self.ca_log.trusted_cas().map_err(unreadable)?;
        // An issuing key that this member lacks is skipped. This member signs nothing with it, and other members
        // publish it.
        let keys = trusted.iter().filter_map(|one| self.key(&one.issuer_key_id).ok());
        keys.map(|key| JwtKey::derive(&key).map(|key| key.public)).collect()
    }

    /// The key of the active CA.
    fn active_key(&self) -> Result<Arc<SigningKey>, SignError> {
        self.key(&self.ca_log.ca_init()?.ok_or(SignError::NotOurKey)?.issuer_key_id)
    }

    /// The certificate, DER, that the entry records. Takes about 0.3 ms of CPU time, more with RSA: do not call it on
    /// an async worker. A repeated call may return another signature of the same bytes.
    pub fn sign(&self, leaf_index: LeafIndex) -> Result<Bytes, SignError> {
        if let Some(certificate) = self.signed.lock().get(&leaf_index) {
            return Ok(certificate.clone());
        }
        let record = self.ca_log.issued(leaf_index)?.ok_or(SignError::NotIssued(leaf_index))?;
        let certificate = Bytes::from(self.key(&record.issuer_key_id)?.sign_x509(&record.tbs).ok_or(SignError::Fault)?);
        let mut signed = self.signed.lock();
        signed.insert(leaf_index, certificate.clone());
        if signed.len() > SIGNED_MAX {
            signed.pop_first();
        }
        Ok(certificate)
    }

    /// The CA's revocation list, PEM. `number`: the CRL number. Its content is that of this member's CA log.
    pub(crate) fn revocation_list(
        &self,
        ca: &TrustedCa,
        number: u64,
        revoked: &[RevokedCertificate],
    ) -> Result<String, SignError> {
        // A CRL is valid from the creation of the mesh, so that a host whose clock is behind does not reject every
        // peer.
        let this_update = self.ca_log.ca_init()?.map_or(ca.since, |ca_init| ca_init.time).saturating_sub(BACKDATE);
        let list = RevocationList {
            issuer_key_id: &ca.issuer_key_id,
            issuer: &ca.issuer_fields(),
            number,
            this_update,
            next_update: ca.issuer_not_after,
            revoked,
        };
        let signed = self.key(&ca.issuer_key_id)?.sign_x509(&list.tbs()).ok_or(SignError::Fault)?;
        Ok(tls::revocation_list_pem(&signed))
    }
}

/// Random bytes from the operating system.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], CaError> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| CaError::Crypto("generate random bytes"))?;
    Ok(bytes)
}

/// A serial number: random, positive, and of sixteen octets.
pub(crate) fn random_serial() -> Result<profile::Serial, CaError> {
    let mut serial: profile::Serial = random()?;
    serial[0] = serial[0] & 0x7f | 0x40;
    Ok(serial)
}

#[cfg(test)]
mod tests;
