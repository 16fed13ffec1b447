//! Generates the next CA of a rotation, and reads the keys of those that the ledger lists.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use bytes::Bytes;
use zeroize::Zeroizing;

use super::{
    CaError, CaSigner, SignError, generate,
    key_store::{IssuerInfo, KeyStore, ca_certificate},
    public_key_info,
};
use crate::{
    ledger::{CaInit, CaPhase, PrepareCa, TrustedCa},
    profile::{KeyId, Tier},
    time::Time,
};

impl CaSigner {
    /// Generates a root and an issuing key for the trust domain of `active`, which issues now. The key of the root is
    /// discarded once it has signed. `reason`: the administrator who requested it, or why it is due.
    pub(crate) fn successor(
        &self,
        active: &CaInit,
        now: Time,
        requested: bool,
        reason: String,
    ) -> Result<PrepareCa, CaError> {
        let (root_key, _) = generate()?;
        let (issuing_key, pkcs8) = generate()?;
        let certificate = |tier| ca_certificate(tier, &active.trust_domain, now, &root_key, &issuing_key);
        let root = certificate(Tier::Root)?;
        let issuing = certificate(Tier::Issuing)?;
        let info = IssuerInfo::of(&issuing).ok_or(CaError::Crypto("read a certificate of our own"))?;
        let own = self.key(&active.issuer_key_id).map_err(|_| CaError::Crypto("read the issuing key"))?;
        Ok(PrepareCa {
            time: now,
            root: root.into(),
            issuing: issuing.into(),
            issuer_key_id: info.key,
            issuer_not_after: info.not_after,
            sealed_key: self.encrypt(&name(&info.key), pkcs8.as_ref())?.into(),
            sealed_active_key: self.encrypt(&name(&active.issuer_key_id), &pkcs8_of(&own)?)?.into(),
            requested,
            reason,
        })
    }

    /// The CA on this member's disk, if it is newer than `active`: the ledger was restored from an earlier backup.
    pub(crate) fn newer_on_disk(
        &self,
        keys: &KeyStore,
        active: &CaInit,
        now: Time,
    ) -> Result<Option<PrepareCa>, CaError> {
        let own = keys.ca_init()?;
        let begin = |issuing: &[u8]| IssuerInfo::of(issuing).map(|info| info.not_before);
        if own.trust_domain != active.trust_domain
            || own.issuer_key_id == active.issuer_key_id
            || begin(&own.issuing) < begin(&active.issuing)
        {
            return Ok(None);
        }
        let seal = |id: &KeyId| match self.key(id) {
            Ok(key) => Ok(self.encrypt(&name(id), &pkcs8_of(&key)?)?.into()),
            Err(_) => Ok(Bytes::new()),
        };
        Ok(Some(PrepareCa {
            time: now,
            sealed_key: seal(&own.issuer_key_id)?,
            sealed_active_key: seal(&active.issuer_key_id)?,
            root: own.root,
            issuing: own.issuing,
            issuer_key_id: own.issuer_key_id,
            issuer_not_after: own.issuer_not_after,
            requested: true,
            reason: "the ledger was restored from a backup that is older than this CA".to_owned(),
        }))
    }

    /// Stores the keys of the active CA on this member's disk.
    pub(crate) fn persist_active(&self, keys: &KeyStore, trusted: &[TrustedCa]) -> Result<(), CaError> {
        let active = trusted.iter().find(|one| one.phase == CaPhase::Active);
        // The first CA is on disk already, and never in the ledger alone.
        let Some(active) = active.filter(|one| !one.sealed_key.is_empty()) else { return Ok(()) };
        let key = self.key(&active.issuer_key_id).map_err(|error| match error {
            SignError::NotOurKey => CaError::Crypto("decrypt the issuing key: another cluster encrypted it"),
            _ => CaError::Crypto("read the issuing key"),
        })?;
        keys.store_active(active, &pkcs8_of(&key)?)
    }

    /// The issuing key in the ledger; `None` if it cannot be decrypted here.
    pub(super) fn unseal(&self, ca: &TrustedCa) -> Option<EcdsaKeyPair> {
        let pkcs8 = self.decrypt(&name(&ca.issuer_key_id), &ca.sealed_key).ok()?;
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &pkcs8).ok()?;
        public_key_info(&key).is_ok_and(|(_, id)| id == ca.issuer_key_id).then_some(key)
    }
}

/// The associated data (AAD) with which the key is encrypted.
fn name(key: &KeyId) -> String {
    format!("issuing key {}", const_hex::encode(key))
}

fn pkcs8_of(key: &EcdsaKeyPair) -> Result<Zeroizing<Vec<u8>>, CaError> {
    let pkcs8 = key.to_pkcs8v1().map_err(|_| CaError::Crypto("encode the issuing key"))?;
    Ok(Zeroizing::new(pkcs8.as_ref().to_vec()))
}
