//! What each certificate descends from, so that a revocation covers the descendants.
//!
//! - A renewal has the first half of the serial number of the certificate that it renews. So a serial number names its
//!   lineage permanently, without a row for each expired ancestor, and no number of renewals leaves the lineage.
//! - A certificate that a host or a proxy obtains for a workload starts a new lineage. Its record names the
//!   *delegator*, and the delegator's delegators. Renewals inherit them, and the join token.
//! - A revocation covers the whole lineage, and all that it has delegated. A lineage has branches only if two clients
//!   hold one key. Either may be the attacker, so both are revoked.
//! - The key of a certificate with descendants is retained for [`KEY_LIFETIMES`] times its lifetime. So the rate limit
//!   that bounds the records bounds these rows, too.

use std::collections::BTreeSet;

use bytes::Bytes;
use engine::Batch;
use types::SpiffeId;

use super::{
    CaLog, CaLogError, CaLogView, Caller, CheckError, Issue, IssuedRecord, RECORD_GRACE, Rejection, RevocationTarget,
    is_system,
    record::{Delegator, Lineage, key},
    restored,
    rows::Rows,
    serial_numbers::{LineageId, lineage_id, same_lineage},
};
use crate::{codec::DecodeError, profile::Serial};

/// Maximum number of delegators of a certificate. A host, a proxy on it and that proxy's workload need two.
const DELEGATORS_MAX: usize = 4;
/// The key of a certificate with descendants is retained for this many of its lifetimes, so that revoking the key still
/// finds them.
const KEY_LIFETIMES: u32 = 30;

impl IssuedRecord {
    /// The hosts and proxies through which this certificate was obtained: see [`Lineage::delegators`].
    pub fn delegators(&self) -> &[Delegator] {
        &self.lineage.delegators
    }

    /// The joined host that this certificate belongs to or descends from.
    pub fn host(&self) -> Option<&SpiffeId> {
        let first = self.delegators().first().map_or(&self.spiffe_id, |delegator| &delegator.spiffe_id);
        first.host().map(|_| first)
    }

    /// The host that obtained this certificate by a `HostGrant`, without a proxy in between.
    pub fn granted_to(&self) -> Option<&SpiffeId> {
        self.host().filter(|_| self.delegators().len() == 1)
    }

    /// This certificate's lineage, if `target` names its key. [`named_by`] finds only the keys of certificates with
    /// descendants.
    pub(super) fn lineage_with_key(&self, target: &RevocationTarget) -> Option<LineageId> {
        (*target == RevocationTarget::Key(self.spki_hash)).then(|| lineage_id(&self.serial))
    }

    /// Whether this certificate belongs to one of `lineages`, or was delegated by one.
    pub(super) fn descends_from(&self, lineages: &BTreeSet<LineageId>) -> bool {
        let mut serials = self.delegators().iter().map(|delegator| &delegator.serial).chain([&self.serial]);
        serials.any(|serial| lineages.contains(&lineage_id(serial)))
    }
}

/// The lineages that `target` names by serial number or key. Descendants carry identities and tokens themselves.
pub(super) fn named_by(rows: &Rows, target: &RevocationTarget) -> Result<BTreeSet<LineageId>, CaLogError> {
    match target {
        RevocationTarget::Serial(serial) => Ok([lineage_id(serial)].into()),
        RevocationTarget::Serials(serials) => Ok(serials.iter().map(lineage_id).collect()),
        RevocationTarget::Key(hash) => {
            // All uses of the key are read. With a limit, an attacker could hide the first use among many later ones.
            let uses = rows.keys(&key::parent_key(hash, &[0; 16]), &key::parent_key(hash, &[0xff; 16]), usize::MAX)?;
            let of_row = |row: &Bytes| Ok(lineage_id(row.last_chunk().ok_or(DecodeError("key of a parent"))?));
            uses.iter().map(of_row).collect()
        }
        RevocationTarget::Identity(_) | RevocationTarget::Token(_) => Ok(BTreeSet::new()),
    }
}

impl Caller {
    /// Whether the certificate that this caller gets for `id` can renew itself.
    pub(crate) fn gets_renewable(&self, id: &SpiffeId) -> bool {
        match self {
            // A proxy attests its workload again for each certificate.
            Self::AttestedWorkload(workload) => workload.proxy.host().is_some(),
            // Each certificate needs a fresh token, so a deleted pod, machine or user gets no more.
            Self::Pod(_) | Self::Jwt(_) | Self::Login(_) => false,
            Self::Administrator(_) => is_system(id),
            Self::Token(_) | Self::Svid(_) | Self::Certificate(..) | Self::Internal => true,
        }
    }

    /// The serial number of the certificate that the new one descends from.
    fn parent(&self) -> Option<&Serial> {
        match self {
            Self::Certificate(_, serial) => Some(serial),
            Self::AttestedWorkload(workload) => Some(&workload.serial),
            Self::Token(_)
            | Self::Svid(_)
            | Self::Internal
            | Self::Administrator(_)
            | Self::Login(_)
            | Self::Pod(_)
            | Self::Jwt(_) => None,
        }
    }
}

impl CaLog {
    /// Checks that the caller's certificate may have this descendant.
    pub(super) fn check_lineage(&self, issue: &Issue) -> Result<(), CheckError> {
        let Some(serial) = issue.caller.parent() else { return Ok(()) };
        if self.is_revoked(serial)? || restored::is_revoked(&self.rows, serial)? {
            return Err(Rejection::CertificateRevoked.into());
        }
        let lineage = self.with_serial(serial)?.map(|parent| parent.lineage);
        let rejection = match (&issue.caller, lineage) {
            (Caller::Certificate(..), _) if !same_lineage(serial, &issue.serial) => Rejection::Malformed("serial"),
            (Caller::Certificate(..), Some(lineage)) if !lineage.is_renewable => Rejection::NotRenewable,
            (Caller::AttestedWorkload(_), Some(lineage)) if lineage.delegators.len() >= DELEGATORS_MAX => {
                Rejection::IdentityNotAllowed(issue.spiffe_id.clone())
            }
            (_, None) if issue.spiffe_id.is_login() || self.rows.get(key::FROM_CHECKPOINT)?.is_some() => {
                Rejection::NotRenewable
            }
            _ => return Ok(()),
        };
        Err(rejection.into())
    }

    /// Gives the new record its lineage, and records the key of its parent.
    pub(super) fn put_lineage(
        &mut self,
        batch: &mut Batch,
        caller: &Caller,
        record: &mut IssuedRecord,
    ) -> Result<(), CaLogError> {
        // A restored CA log may lack the parent.
        let parent = caller.parent().map(|serial| self.with_serial(serial)).transpose()?.flatten();
        let mut delegators = Vec::new();
        if let Some(parent) = &parent {
            delegators.extend_from_slice(parent.delegators());
            record.token = parent.token;
            let retention = parent.not_after.since(parent.not_before) * KEY_LIFETIMES + RECORD_GRACE;
            let row = key::parent_key(&parent.spki_hash, &parent.serial);
            self.rows.put(
                batch,
                key::parent_key_expiry(parent.not_after.saturating_add(retention), &row),
                Bytes::new(),
            );
            self.rows.put(batch, row, parent.leaf_index.encode());
        }
        if let Caller::AttestedWorkload(workload) = caller {
            let leaf_index = parent.map_or(record.leaf_index, |parent| parent.leaf_index);
            delegators.push(Delegator { spiffe_id: workload.proxy.clone(), serial: workload.serial, leaf_index });
        }
        let is_renewable = caller.gets_renewable(&record.spiffe_id);
        record.lineage = Lineage { parent: caller.parent().copied(), delegators, is_renewable };
        Ok(())
    }

    pub(super) fn with_serial(&self, serial: &Serial) -> Result<Option<IssuedRecord>, CaLogError> {
        restored::record_or_ancestor(&self.rows, serial)
    }
}

impl CaLogView {
    /// The record of the certificate with this serial number, unless it was deleted after the certificate expired.
    /// For a renewal that a restored backup lacks, it is that of its ancestor, with this serial number.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn record(&self, serial: &[u8; 16]) -> Result<Option<IssuedRecord>, CaLogError> {
        restored::record_or_ancestor(&Rows::new(self.engine()), serial)
    }

    /// The valid certificates that pass `filter`. Reads the whole CA log.
    pub(crate) fn valid_certificates(
        &self,
        filter: fn(&IssuedRecord) -> bool,
    ) -> Result<Vec<IssuedRecord>, CaLogError> {
        let now = self.time()?;
        let mut found = Vec::new();
        self.scan(key::ISSUED, |_, row| {
            let record = IssuedRecord::decode(row)?;
            if filter(&record) && record.not_after > now && self.revocation(&record.serial)?.is_none() {
                found.push(record);
            }
            Ok(())
        })?;
        Ok(found)
    }
}

#[cfg(test)]
mod tests;
