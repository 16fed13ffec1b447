//! The CAs that the mesh trusts, and the phases of a CA rotation.
//!
//! - One of them is active: it issues the certificates. [`CaInit`] always describes this one.
//! - A new CA is prepared first, so that every peer trusts its root before it issues anything. Then it becomes active,
//!   and the previous one becomes old: it is still trusted, but no longer issues. Finally it is removed.
//! - Each step is an entry. The proposing member decides whether a step is due, because that depends on clocks and on
//!   connected proxies, which apply must not read: see `issuer::rotation`.
//! - The row has the issuing keys, encrypted with a secret that all members share. So each member can sign, whenever it
//!   joined.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use engine::Batch;

use super::{
    CaLog, CaLogError, CaLogView, CheckError, EntryPosition, KEYSPACE, PluggedInCa, Rejection, SEALED_BYTES_MAX,
    command::{AdvanceRotation, CaInit, PrepareCa, RotationStep},
    is_server, is_system,
    leaf_index::LeafIndex,
    listing::{IssuedQuery, ListedCertificate},
    record::{IssuedRecord, key},
    require_valid,
};
use crate::{
    ca_log::{CA_BYTES_MAX, Caller, Issue},
    codec::{DecodeError, Reader, Writer},
    profile::{CaTier, IssuerFields},
    time::Time,
};

/// Maximum number of CAs at once: the active one, the next one, and earlier ones whose certificates are in use.
const CAS_MAX: usize = 8;
/// Longest reason, bytes.
const REASON_BYTES_MAX: usize = 1024;
/// Lifetime of the certificates that an expired plugged-in CA issues to servers and users.
const RECOVERY_TTL: Duration = Duration::from_hours(1);

/// The shortest and the longest lifetime of a workload's certificate.
pub(super) const TTL_MIN: Duration = Duration::from_mins(1);

/// The phase of a CA in a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaPhase {
    /// The CA's root is trusted, but the CA issues nothing yet.
    Prepared,
    /// The CA issues the certificates.
    Active,
    /// Another CA issues now. This CA's certificates are still valid.
    Old,
}

/// A CA that the mesh trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedCa {
    /// The self-signed root, or the trust anchor of a plugged-in CA, DER.
    pub root: Bytes,
    /// The issuing certificate, DER.
    pub issuing: Bytes,
    /// The identifier of the issuing key.
    pub issuer_key_id: [u8; 20],
    /// When the issuing certificate or one above it expires.
    pub issuer_not_after: Time,
    /// The details of a plugged-in CA. `None` for a self-signed CA.
    pub plugged_in: Option<PluggedInCa>,
    /// The CA's phase in a rotation.
    pub phase: CaPhase,
    /// When the current phase began.
    pub since: Time,
    /// The CA log entry that prepared this CA.
    pub leaf_index: LeafIndex,
    /// Whether an administrator requested this CA. If not, an automatic rotation was due.
    pub requested: bool,
    /// The issuing key, encrypted. Empty for the first CA, until there is a second one: members have it on disk.
    pub(crate) sealed_key: Bytes,
}

impl TrustedCa {
    /// The certificates above the issuing one that a workload presents, DER.
    pub fn parents(&self) -> &[Bytes] {
        self.plugged_in.as_ref().map_or(&[], |plugged_in| &plugged_in.parents)
    }

    pub(crate) fn issuer_fields(&self) -> IssuerFields {
        match &self.plugged_in {
            Some(plugged_in) => plugged_in.fields.clone(),
            None => IssuerFields::generated(CaTier::Issuing, &self.issuer_key_id),
        }
    }

    /// Whether this is a plugged-in CA that has expired, and has thereby cut the lifetime of the certificate short.
    /// Such a certificate can still be renewed and revoked, until the CA is removed.
    pub(crate) fn has_expired_with(&self, record: &IssuedRecord, now: Time) -> bool {
        // The CA counts as expired a minute early, because the holder's clock may be ahead. In its last minute, the CA
        // issues nothing anyway.
        self.has_expired(now.saturating_add(TTL_MIN))
            && record.issuer_key_id == self.issuer_key_id
            && record.not_after == self.issuer_not_after
    }

    /// Whether this is a plugged-in CA that has expired. A self-signed CA never expires, because it is rotated in time.
    pub(crate) fn has_expired(&self, now: Time) -> bool {
        self.plugged_in.is_some() && self.issuer_not_after < now
    }

    /// Whether no member has this CA's key, because the CA log was restored from a backup that is older than the next
    /// CA.
    pub(crate) fn is_key_lost(&self) -> bool {
        self.phase == CaPhase::Old && self.sealed_key.is_empty()
    }
}

/// The signer of a certificate, as its bytes name it.
#[derive(Debug)]
pub(super) struct Signer {
    pub(super) fields: IssuerFields,
    pub(super) not_after: Time,
}

impl CaLogView {
    /// All CAs that the mesh trusts, oldest first. Empty before the CA is initialized.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn trusted_cas(&self) -> Result<Vec<TrustedCa>, CaLogError> {
        let engine = self.engine();
        match engine.get(KEYSPACE, key::TRUSTED_CAS)? {
            Some(row) => Ok(decode(&row)?),
            None => Ok(super::view::ca_init(&engine)?.iter().map(first).collect()),
        }
    }

    /// The CA that issues; `None` before it is initialized.
    pub fn active_ca(&self) -> Result<Option<TrustedCa>, CaLogError> {
        Ok(self.trusted_cas()?.into_iter().find(|one| one.phase == CaPhase::Active))
    }

    /// When a member has last recorded a request to its SPIFFE bundle endpoint.
    pub(crate) fn bundle_fetched(&self) -> Result<Option<Time>, CaLogError> {
        let row = self.engine().get(KEYSPACE, key::BUNDLE_FETCHED)?;
        Ok(row.map(|row| Reader::new(&row, "bundle fetch row").time()).transpose()?)
    }

    /// The valid certificates that a CA has signed and that were not renewed, newest first, except for those of the
    /// servers: servers renew theirs automatically. Reads all certificates.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn in_use(&self, issuer_key_id: [u8; 20]) -> Result<Vec<IssuedRecord>, CaLogError> {
        let mut found = Vec::new();
        let mut renewed = BTreeSet::new();
        let mut query = IssuedQuery::newest(usize::MAX);
        loop {
            let page = self.list_issued(&query)?;
            for ListedCertificate { record, caller, revocation } in page.certificates {
                // The list is newest first, so a renewal is seen before the certificate that it renews.
                if let Some(Caller::Certificate(_, replaced)) = caller {
                    renewed.insert(replaced);
                }
                let is_valid = revocation.is_none() && !renewed.contains(&record.serial);
                if record.issuer_key_id == issuer_key_id && is_valid && !is_server(&record.spiffe_id) {
                    found.push(record);
                }
            }
            query.before = page.next;
            if query.before.is_none() {
                return Ok(found);
            }
        }
    }
}

impl CaLog {
    pub(super) fn trusted_cas(&self) -> Result<Vec<TrustedCa>, CaLogError> {
        match self.rows.get(key::TRUSTED_CAS)? {
            Some(row) => Ok(decode(&row)?),
            None => Ok(self.ca_init.iter().map(first).collect()),
        }
    }

    /// The signer that the request names, if it may sign it. That is the active CA. The servers' own certificates may
    /// come from any that is not new: clients that trust only an earlier root have to accept them.
    pub(super) fn signer(&self, issue: &Issue) -> Result<Result<Signer, Rejection>, CaLogError> {
        if self.ca_init.is_none() {
            return Ok(Err(Rejection::NoCa));
        }
        let is_for_server = issue.caller == Caller::Internal && is_server(&issue.spiffe_id);
        let named = self.trusted_cas()?.into_iter().find(|one| one.issuer_key_id == issue.issuer_key_id);
        let Some(ca) = named.filter(|one| one.phase == CaPhase::Active || (one.phase == CaPhase::Old && is_for_server))
        else {
            return Ok(Err(Rejection::WrongIssuer));
        };
        // An expired plugged-in CA still issues short-lived certificates to servers and users, because an administrator
        // needs a server to replace it. Both verify each other by the CA's trust anchor.
        let now = issue.time.max(self.head.time);
        let not_after = if ca.has_expired(now.saturating_add(TTL_MIN)) && is_system(&issue.spiffe_id) {
            now.saturating_add(RECOVERY_TTL)
        } else {
            ca.issuer_not_after
        };
        Ok(Ok(Signer { fields: ca.issuer_fields(), not_after }))
    }

    pub(super) fn put_bundle_fetch(&mut self, batch: &mut Batch, time: Time) {
        let mut row = Writer::default();
        row.time(time);
        self.rows.put(batch, key::BUNDLE_FETCHED.to_vec(), row.finish());
    }

    pub(super) fn check_preparation(&self, new: &PrepareCa) -> Result<Time, CheckError> {
        let time = self.time_after(new.time)?;
        let sized = |bytes: &Bytes, most| (1..=most).contains(&bytes.len());
        let is_well_formed = sized(&new.root, CA_BYTES_MAX)
            && sized(&new.issuing, CA_BYTES_MAX)
            && sized(&new.sealed_key, SEALED_BYTES_MAX)
            && new.sealed_active_key.len() <= SEALED_BYTES_MAX
            && new.plugged_in.as_ref().is_none_or(PluggedInCa::is_well_formed)
            && new.reason.len() <= REASON_BYTES_MAX;
        require_valid("CA", is_well_formed && new.issuer_not_after > time)?;
        let trusted_cas = self.trusted_cas()?;
        if trusted_cas.iter().any(|one| one.phase == CaPhase::Prepared || one.issuer_key_id == new.issuer_key_id) {
            return Err(Rejection::RotationInProgress.into());
        }
        if trusted_cas.len() >= CAS_MAX {
            return Err(Rejection::TooManyCas.into());
        }
        Ok(time)
    }

    pub(super) fn prepare_ca(
        &mut self,
        batch: &mut Batch,
        position: EntryPosition,
        new: PrepareCa,
    ) -> Result<(), CaLogError> {
        let mut trusted_cas = self.trusted_cas()?;
        if let Some(active) = trusted_cas.iter_mut().find(|one| one.phase == CaPhase::Active) {
            active.sealed_key = new.sealed_active_key;
        }
        if self.pending_csr()?.is_some_and(|pending| pending.key_id == new.issuer_key_id) {
            self.rows.delete(batch, key::PENDING_CSR.to_vec());
        }
        trusted_cas.push(TrustedCa {
            root: new.root,
            issuing: new.issuing,
            issuer_key_id: new.issuer_key_id,
            issuer_not_after: new.issuer_not_after,
            plugged_in: new.plugged_in,
            phase: CaPhase::Prepared,
            since: position.time,
            leaf_index: position.leaf_index,
            requested: new.requested,
            sealed_key: new.sealed_key,
        });
        self.rows.put(batch, key::TRUSTED_CAS.to_vec(), encode(&trusted_cas));
        Ok(())
    }

    pub(super) fn check_step(&self, step: &AdvanceRotation) -> Result<Time, CheckError> {
        let time = self.time_after(step.time)?;
        require_valid("reason", step.reason.len() <= REASON_BYTES_MAX)?;
        let trusted_cas = self.trusted_cas()?;
        let phase = trusted_cas.iter().find(|one| one.issuer_key_id == step.issuer_key_id).map(|one| one.phase);
        match (step.step, phase) {
            (RotationStep::Activate, Some(CaPhase::Prepared))
            | (RotationStep::Remove, Some(CaPhase::Prepared | CaPhase::Old)) => Ok(time),
            (RotationStep::Remove, Some(CaPhase::Active)) => Err(Rejection::CaActive.into()),
            (RotationStep::Activate, Some(_)) | (_, None) => Err(Rejection::StepAlreadyDone.into()),
        }
    }

    pub(super) fn advance_rotation(
        &mut self,
        batch: &mut Batch,
        time: Time,
        step: &AdvanceRotation,
    ) -> Result<(), CaLogError> {
        let mut trusted_cas = self.trusted_cas()?;
        if step.step == RotationStep::Remove {
            trusted_cas.retain(|one| one.issuer_key_id != step.issuer_key_id);
        } else {
            for one in &mut trusted_cas {
                let phase = match one.phase {
                    CaPhase::Active => CaPhase::Old,
                    CaPhase::Prepared if one.issuer_key_id == step.issuer_key_id => CaPhase::Active,
                    _ => continue,
                };
                (one.phase, one.since) = (phase, time);
            }
            let active = trusted_cas.iter().find(|one| one.phase == CaPhase::Active);
            if let (Some(ca_init), Some(active)) = (&mut self.ca_init, active) {
                *ca_init = CaInit {
                    time: ca_init.time,
                    trust_domain: ca_init.trust_domain.clone(),
                    root: active.root.clone(),
                    issuing: active.issuing.clone(),
                    issuer_key_id: active.issuer_key_id,
                    issuer_not_after: active.issuer_not_after,
                };
                self.rows.put(batch, key::CA_INIT.to_vec(), ca_init.encode());
            }
        }
        self.rows.put(batch, key::TRUSTED_CAS.to_vec(), encode(&trusted_cas));
        Ok(())
    }
}

/// The first CA, before there was a second one.
fn first(ca_init: &CaInit) -> TrustedCa {
    TrustedCa {
        root: ca_init.root.clone(),
        issuing: ca_init.issuing.clone(),
        issuer_key_id: ca_init.issuer_key_id,
        issuer_not_after: ca_init.issuer_not_after,
        plugged_in: None,
        phase: CaPhase::Active,
        since: ca_init.time,
        leaf_index: LeafIndex::new(0),
        requested: true,
        sealed_key: Bytes::new(),
    }
}

fn encode(trusted_cas: &[TrustedCa]) -> Bytes {
    let mut out = Writer::default();
    out.list(trusted_cas, |out, one| {
        let TrustedCa {
            root,
            issuing,
            issuer_key_id,
            issuer_not_after,
            plugged_in: _,
            phase,
            since,
            leaf_index,
            requested,
            sealed_key,
        } = one;
        let phase = match phase {
            CaPhase::Prepared => 0,
            CaPhase::Active => 1,
            CaPhase::Old => 2,
        };
        out.bytes(root).bytes(issuing).array(issuer_key_id).time(*issuer_not_after);
        out.byte(phase).time(*since).u64(leaf_index.get()).byte((*requested).into()).bytes(sealed_key)
    });
    // In the encoded row, the details of plugged-in CAs follow the list of CAs, each with its index in that list.
    for (index, one) in (0..).zip(trusted_cas) {
        if let Some(plugged_in) = &one.plugged_in {
            plugged_in.write(out.byte(index));
        }
    }
    out.finish()
}

fn decode(bytes: &[u8]) -> Result<Vec<TrustedCa>, DecodeError> {
    let mut input = Reader::new(bytes, "trusted CAs row");
    let mut trusted_cas = input.list(|input| {
        Ok(TrustedCa {
            root: input.bytes()?,
            issuing: input.bytes()?,
            issuer_key_id: input.array()?,
            issuer_not_after: input.time()?,
            plugged_in: None,
            phase: match input.byte()? {
                0 => CaPhase::Prepared,
                1 => CaPhase::Active,
                2 => CaPhase::Old,
                _ => return Err(input.error()),
            },
            since: input.time()?,
            leaf_index: LeafIndex::new(input.u64()?),
            requested: input.flag()?,
            sealed_key: input.bytes()?,
        })
    })?;
    while !input.is_empty() {
        let one = trusted_cas.get_mut(usize::from(input.byte()?)).ok_or(input.error())?;
        one.plugged_in = Some(PluggedInCa::read(&mut input)?);
    }
    Ok(trusted_cas)
}
