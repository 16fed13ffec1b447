//! The CA for the peer certificates with which the cluster's members authenticate each other.
//!
//! Owns: its issuing key in memory.
//!
//! - It has its own root and its own trust domain. So a workload's certificate is never accepted as a member's, nor a
//!   member's as a workload's.
//! - Each member signs its own certificate with the issuing key, which it received when it joined. It needs a
//!   certificate before the log is replicated to it, and while there is no quorum. The trade-off: a copy of one
//!   member's disk can impersonate every member.

use std::time::Duration;

use bytes::Bytes;
use tls::{Svid, TrustBundle};
use types::{SpiffeId, TrustDomain};

use super::{CaError, KeyStore, SigningKey, key_store::IssuerInfo, random_serial};
use crate::{
    ca_log::CaInit,
    profile::{self, Leaf},
    time::Time,
};

/// How far `notBefore` is backdated, to tolerate clock skew between members.
const BACKDATE: Duration = Duration::from_mins(5);

/// Lifetime of a [`recovery_credential`].
const RECOVERY_LIFETIME: Duration = Duration::from_mins(5);

/// Signs members' certificates.
#[derive(derive_more::Debug)]
#[debug("MemberCa {{ cluster: {:?}, .. }}", self.cluster())]
pub struct MemberCa {
    key: SigningKey,
    ca_init: CaInit,
}

impl MemberCa {
    /// Creates the CA of a cluster, which is named as a trust domain. Opens it if it exists already, as after an
    /// interrupted bootstrap.
    ///
    /// # Errors
    /// [`CaError::TrustDomain`] if the existing one belongs to another cluster; otherwise the disk's error.
    pub fn create(keys: &KeyStore, cluster: &TrustDomain, now: Time) -> Result<Self, CaError> {
        let ca_init = keys.create(cluster, now)?;
        Ok(Self { key: keys.issuing_key()?, ca_init })
    }

    /// Decrypts the CA's key; `None` if this member has none.
    pub fn open(keys: &KeyStore) -> Result<Option<Self>, CaError> {
        if !keys.exists() {
            return Ok(None);
        }
        Ok(Some(Self { key: keys.issuing_key()?, ca_init: keys.ca_init()? }))
    }

    /// The cluster, as a trust domain.
    pub fn cluster(&self) -> &TrustDomain {
        &self.ca_init.trust_domain
    }

    /// A new key with its certificate, and the roots to trust. `id` must be in [`Self::cluster`].
    ///
    /// # Errors
    /// [`CaError::Crypto`] if the cryptographic library fails.
    pub fn issue(&self, id: &SpiffeId, ttl: Duration, now: Time) -> Result<(TrustBundle, Svid), CaError> {
        let key = SigningKey::generate()?;
        let leaf = self.sign(id, &key, ttl, now)?;
        let presented = tls::certificate_pem(&leaf) + &tls::certificate_pem(&self.ca_init.issuing);
        let unusable = |_| CaError::Crypto("use a certificate of our own");
        let bundle = TrustBundle::from_pem(tls::certificate_pem(&self.ca_init.root).as_bytes()).map_err(unusable)?;
        let key = tls::private_key_pem(&key.pkcs8);
        Ok((bundle, Svid::from_pem(presented.as_bytes(), key.as_bytes()).map_err(unusable)?))
    }

    fn sign(&self, id: &SpiffeId, key: &SigningKey, ttl: Duration, now: Time) -> Result<Bytes, CaError> {
        let read = |certificate| IssuerInfo::of(certificate).ok_or(CaError::Crypto("read a certificate of our own"));
        let mut serial = random_serial()?;
        serial[0] = profile::UNRECORDED_SERIAL_PREFIX;
        let tbs = profile::leaf_tbs(&Leaf {
            serial: &serial,
            issuer: &read(&self.ca_init.issuing)?.fields,
            not_before: now.saturating_sub(BACKDATE),
            // The root limits the lifetime, and not the issuing certificate. A plugged-in CA's trust anchor outlives
            // that CA, and a recovery credential is needed to replace an expired one.
            not_after: now.saturating_add(ttl).min(read(&self.ca_init.root)?.not_after),
            spiffe_id: id,
            dns: &[],
            ips: &[],
            spki: &key.spki,
            subject_key: &key.id,
        });
        self.key.sign_x509(&tbs).map(Into::into).ok_or(CaError::Crypto("sign a member's certificate"))
    }
}

/// Issues an administrator's certificate from the keys in a member's data directory. It is valid for some minutes, and
/// only there to create a new one: for the case that all administrators' certificates have expired. No CA log records
/// it.
///
/// # Errors
/// [`CaError`] if the keys cannot be read.
pub fn recovery_credential(keys: &KeyStore, now: Time) -> Result<(TrustBundle, Svid), CaError> {
    let ca = MemberCa { key: keys.issuing_key()?, ca_init: keys.ca_init()? };
    let (active_root, svid) = ca.issue(&SpiffeId::admin(ca.ca_init.trust_domain.clone()), RECOVERY_LIFETIME, now)?;
    Ok((keys.trusted_roots()?.unwrap_or(active_root), svid))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::CaKeys;

    const DAY: Duration = Duration::from_hours(24);

    fn key_store(dir: &Path, name: &str) -> KeyStore {
        KeyStore::new(dir.join(name), dir.join(format!("{name}.kek")))
    }

    fn cluster(name: &str) -> TrustDomain {
        TrustDomain::parse(name).unwrap()
    }

    fn id(cluster: &TrustDomain, member: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://{cluster}/ns/meshstore-system/sa/{member}")).unwrap()
    }

    #[test]
    fn imported_keys_sign_under_the_same_roots() {
        let dir = tempfile::tempdir().unwrap();
        let here = key_store(dir.path(), "here");
        let there = key_store(dir.path(), "there");
        let cluster = cluster("cdf81819.members");
        let first = MemberCa::create(&here, &cluster, Time::now()).unwrap();
        assert!(MemberCa::open(&there).unwrap().is_none());
        there.import(&here.export().unwrap()).unwrap();
        let second = MemberCa::open(&there).unwrap().unwrap();
        let (bundle, one) = first.issue(&id(&cluster, "m-1"), DAY, Time::now()).unwrap();
        let (again, other) = second.issue(&id(&cluster, "m-2"), DAY, Time::now()).unwrap();
        assert_eq!((bundle.trust_domain(), bundle.roots()), (&cluster, again.roots()));
        assert_eq!((one.id(), other.id()), (&id(&cluster, "m-1"), &id(&cluster, "m-2")));
        assert!(second.ca_init.issuer_not_after.since(Time::now()) > 3000 * DAY);
    }

    #[test]
    fn a_ca_belongs_to_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let here = key_store(dir.path(), "here");
        MemberCa::create(&here, &cluster("one.members"), Time::now()).unwrap();
        MemberCa::create(&here, &cluster("one.members"), Time::now()).unwrap();
        let other = MemberCa::create(&here, &cluster("other.members"), Time::now());
        assert!(matches!(other, Err(CaError::TrustDomain { .. })), "{other:?}");
    }

    #[test]
    fn a_key_that_does_not_match_the_certificate_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let here = key_store(dir.path(), "here");
        let other = key_store(dir.path(), "other");
        let there = key_store(dir.path(), "there");
        MemberCa::create(&here, &cluster("one.members"), Time::now()).unwrap();
        MemberCa::create(&other, &cluster("one.members"), Time::now()).unwrap();
        let mixed = CaKeys { issuing_key: other.export().unwrap().issuing_key, ..here.export().unwrap() };
        assert!(there.import(&mixed).is_err() && !there.exists());
        assert_eq!(format!("{mixed:?}"), "CaKeys([redacted])");
    }
}
