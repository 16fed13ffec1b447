//! Generates the next CA of a rotation, and reads the keys of those that the CA log lists.

use bytes::Bytes;

use super::{
    CaError, CaSigner, SignError, SigningKey,
    key_store::{IssuerInfo, KeyStore, ca_certificate},
};
use crate::{
    ca_log::{CaInit, CaPhase, PluggedInCa, PrepareCa, TrustedCa},
    profile::{CaTier, KeyId},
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
        let root_key = SigningKey::generate()?;
        let issuing_key = SigningKey::generate()?;
        let certificate = |tier| ca_certificate(tier, &active.trust_domain, now, &root_key, &issuing_key);
        let root = certificate(CaTier::Root)?;
        let issuing = certificate(CaTier::Issuing)?;
        let info = IssuerInfo::of(&issuing).ok_or(CaError::Crypto("read a certificate of our own"))?;
        Ok(PrepareCa {
            time: now,
            root: root.into(),
            issuing: issuing.into(),
            issuer_key_id: info.key,
            issuer_not_after: info.not_after,
            plugged_in: None,
            sealed_key: self.seal(&issuing_key)?,
            sealed_active_key: self.seal_active(active)?,
            requested,
            reason,
        })
    }

    /// The CA on this member's disk, if it is newer than `active`: the CA log was restored from an earlier backup.
    pub(crate) fn newer_on_disk(
        &self,
        keys: &KeyStore,
        active: &CaInit,
        now: Time,
    ) -> Result<Option<PrepareCa>, CaError> {
        let own = keys.ca_init()?;
        // CAs are ordered by their roots, whose `notBefore` shows when the mesh got them. The issuing certificate of a
        // plugged-in CA may be much older.
        let not_before = |root: &[u8]| IssuerInfo::of(root).map(|info| info.not_before);
        if own.trust_domain != active.trust_domain
            || own.issuer_key_id == active.issuer_key_id
            || not_before(&own.root) < not_before(&active.root)
        {
            return Ok(None);
        }
        let seal = |id: &KeyId| match self.key(id) {
            Ok(key) => self.seal(&key),
            Err(_) => Ok(Bytes::new()),
        };
        let anchor = IssuerInfo::of(&own.root).filter(|root| root.key == own.issuer_key_id);
        let parents = keys.parents()?;
        Ok(Some(PrepareCa {
            time: now,
            plugged_in: anchor.map(|anchor| PluggedInCa { fields: anchor.fields, parents }),
            sealed_key: seal(&own.issuer_key_id)?,
            sealed_active_key: seal(&active.issuer_key_id)?,
            root: own.root,
            issuing: own.issuing,
            issuer_key_id: own.issuer_key_id,
            issuer_not_after: own.issuer_not_after,
            requested: true,
            reason: "the CA log was restored from a backup that is older than this CA".to_owned(),
        }))
    }

    /// Stores the keys of the active CA on this member's disk.
    pub(crate) fn persist_active(&self, keys: &KeyStore, trusted: &[TrustedCa]) -> Result<(), CaError> {
        let active = trusted.iter().find(|one| one.phase == CaPhase::Active);
        // A CA without a key in the CA log is the first one, whose key is on disk already.
        let Some(active) = active.filter(|one| !one.sealed_key.is_empty()) else { return Ok(()) };
        let key = self.key(&active.issuer_key_id).map_err(|error| match error {
            SignError::NotOurKey => CaError::Crypto("decrypt the issuing key: another cluster encrypted it"),
            _ => CaError::Crypto("read the issuing key"),
        })?;
        keys.store_trusted_roots(trusted)?;
        keys.store_active(active, &key.pkcs8)
    }

    /// Encrypts an issuing key for the CA log.
    pub(super) fn seal(&self, key: &SigningKey) -> Result<Bytes, CaError> {
        self.encrypt(&name(&key.id), &key.pkcs8).map(Into::into)
    }

    pub(super) fn seal_active(&self, active: &CaInit) -> Result<Bytes, CaError> {
        self.seal(&*self.key(&active.issuer_key_id).map_err(|_| CaError::Crypto("read the issuing key"))?)
    }

    /// An issuing key of the CA log; `None` if it cannot be decrypted here.
    pub(super) fn unseal(&self, id: &KeyId, sealed: &[u8]) -> Option<SigningKey> {
        SigningKey::parse(&self.decrypt(&name(id), sealed).ok()?).filter(|key| key.id == *id)
    }
}

/// The associated data (AAD) with which the key is encrypted.
fn name(key: &KeyId) -> String {
    format!("issuing key {}", const_hex::encode(key))
}
