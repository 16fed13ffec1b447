//! Revocations: certificates that are not accepted although they have not expired.
//!
//! - An entry revokes all certificates that match it and are valid then. Later ones are valid: a workload rejoins with
//!   a new token.
//! - The lineage of a matching certificate matches, too, also if that has expired: see [`lineage`].
//! - The unused join tokens of a revoked identity are deleted, so that it needs a new one to rejoin.
//! - A revoked key never gets a certificate again.
//! - A revoked certificate does not authenticate its holder: it cannot be renewed.
//! - The row of a revoked certificate is deleted with the certificate's record, and the revocation with the last of
//!   them. That of a key is never deleted.
//! - Certificates are found by the proposer, which names where it has searched. Apply checks what it found, and
//!   searches the rest, so that it does not read a long CA log.

use std::collections::BTreeSet;

use bytes::Bytes;
use engine::{Batch, Engine};

use super::{
    CaLog, CaLogError, CaLogResponse, CaLogView, CheckError, KEYSPACE, Rejection, TokenId,
    command::{RevocationTarget, Revoke},
    is_server,
    leaf_index::LeafIndex,
    lineage,
    record::{IssuedRecord, Token, key},
    require_valid,
    rows::Rows,
    serial_numbers::LineageId,
};
use crate::{
    codec::{DecodeError, Reader, Writer},
    profile::{KeyId, Serial},
    time::Time,
};

/// Longest reason and longest name of an administrator, bytes.
const STRING_BYTES_MAX: usize = 1024;
/// Maximum number of certificates that a proposer names. Apply finds the others.
const FOUND_MAX: usize = 50_000;
/// Rows that are read at once.
const PAGE: usize = 1000;

impl RevocationTarget {
    /// Whether the revocation target covers this certificate. For `lineages`, see [`lineage::named_by`].
    fn matches(&self, record: &IssuedRecord, lineages: &BTreeSet<LineageId>) -> bool {
        if record.descends_from(lineages) {
            return true;
        }
        match self {
            Self::Identity(id) => record.spiffe_id == *id || record.delegators().iter().any(|one| one.spiffe_id == *id),
            Self::Serial(serial) => record.serial == *serial,
            Self::Serials(serials) => serials.contains(&record.serial),
            Self::Key(hash) => record.spki_hash == *hash,
            Self::Token(id) => record.token == Some(*id),
        }
    }
}

/// The CA log's record of a revocation, as long as one of its certificates has not expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// When the revocation was recorded.
    pub time: Time,
    /// The reason that the administrator gave.
    pub reason: String,
    /// The administrator's SPIFFE ID.
    pub administrator: String,
    /// A reference count of the revoked certificates that have a record. A revoked key counts as one more, so that this
    /// never gets to 0.
    ref_count: u32,
}

impl Revocation {
    fn encode(&self) -> Bytes {
        let Self { time, reason, administrator, ref_count } = self;
        let mut out = Writer::default();
        out.time(*time).text(reason).text(administrator).u32(*ref_count);
        out.finish()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "revocation row");
        let time = input.time()?;
        let reason = input.text()?;
        let administrator = input.text()?;
        let ref_count = input.u32()?;
        input.finish().map(|()| Self { time, reason, administrator, ref_count })
    }
}

/// A revoked certificate, as a CRL entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RevokedCertificate {
    pub(crate) serial: Serial,
    pub(crate) issuer_key_id: KeyId,
    /// When the certificate was revoked.
    pub(crate) time: Time,
    /// The CA log entry that revoked the certificate.
    pub(crate) leaf_index: LeafIndex,
}

impl RevokedCertificate {
    fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.array(&self.issuer_key_id).time(self.time).u64(self.leaf_index.get());
        out.finish()
    }

    fn decode(found: &[u8], row: &[u8]) -> Result<Self, DecodeError> {
        let serial = found[1..].try_into().map_err(|_| DecodeError("key of a revoked certificate"))?;
        let mut input = Reader::new(row, "row of a revoked certificate");
        let issuer_key_id = input.array()?;
        let time = input.time()?;
        let leaf_index = LeafIndex::new(input.u64()?);
        input.finish().map(|()| Self { serial, issuer_key_id, time, leaf_index })
    }
}

impl CaLogView {
    /// The revocation of the certificate with this serial number; `None` if it is not revoked.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn revocation(&self, serial: &[u8; 16]) -> Result<Option<Revocation>, CaLogError> {
        of(&self.engine(), serial)
    }

    /// All revoked certificates.
    pub(crate) fn revoked(&self) -> Result<Vec<RevokedCertificate>, CaLogError> {
        let mut all = Vec::new();
        self.scan(key::REVOKED, |found, row| {
            all.push(RevokedCertificate::decode(found, row)?);
            Ok(())
        })?;
        Ok(all)
    }

    /// The certificates that a revocation concerns, and the entry up to which they were searched. Reads the whole CA
    /// log.
    pub(crate) fn find(&self, target: &RevocationTarget) -> Result<(Vec<LeafIndex>, LeafIndex), CaLogError> {
        let engine = self.engine();
        let mut found = Vec::new();
        let end = LeafIndex::new(super::view::head(&engine)?.tree.size());
        let mut lineages = lineage::named_by(&Rows::new(engine.clone()), target)?;
        if matches!(target, RevocationTarget::Key(_)) {
            self.scan(key::ISSUED, |_, row| {
                lineages.extend(IssuedRecord::decode(row)?.lineage_with_key(target));
                Ok(())
            })?;
        }
        let mut cursor = engine.cursor(KEYSPACE)?;
        cursor.seek(&[key::ISSUED]);
        while let Some((_, row)) = cursor.entry().filter(|(found, _)| found[0] == key::ISSUED) {
            let record = IssuedRecord::decode(row)?;
            if found.len() == FOUND_MAX {
                return Ok((found, record.leaf_index));
            }
            if record.leaf_index < end && target.matches(&record, &lineages) {
                found.push(record.leaf_index);
            }
            cursor.next();
        }
        cursor.status()?;
        Ok((found, end))
    }
}

impl CaLog {
    pub(super) fn check_revocation(&self, revoke: &Revoke) -> Result<Time, CheckError> {
        let time = self.time_after(revoke.time)?;
        let is_well_formed = revoke.reason.len().max(revoke.administrator.len()) <= STRING_BYTES_MAX
            && revoke.found.len() <= FOUND_MAX
            && revoke.found.is_sorted_by(|left, right| left < right);
        require_valid("revocation", is_well_formed)?;
        let exists = match &revoke.target {
            // The servers' identity cannot be revoked: the members could not get another one, and no proxy would accept
            // them.
            RevocationTarget::Identity(id) if is_server(id) => return Err(Rejection::ServersRevoked.into()),
            RevocationTarget::Key(_) => true,
            target if !self.tokens_to_revoke(target)?.is_empty() => true,
            _ => !self.matching(revoke, time)?.is_empty(),
        };
        if exists { Ok(time) } else { Err(Rejection::NothingToRevoke.into()) }
    }

    /// The valid certificates that the command revokes.
    fn matching(&self, revoke: &Revoke, time: Time) -> Result<Vec<IssuedRecord>, CaLogError> {
        let mut matching = Vec::new();
        let mut lineages = lineage::named_by(&self.rows, &revoke.target)?;
        if matches!(revoke.target, RevocationTarget::Key(_)) {
            self.for_candidates(revoke, |record| lineages.extend(record.lineage_with_key(&revoke.target)))?;
        }
        self.for_candidates(revoke, |record| {
            if revoke.target.matches(&record, &lineages) {
                matching.push(record);
            }
        })?;
        // Certificates that are revoked already keep their first revocation.
        let mut all = Vec::with_capacity(matching.len());
        let trusted_cas = self.trusted_cas()?;
        for record in matching {
            // An expired certificate of a restored backup still counts, because it stands for its renewals, of which
            // the CA log has no record.
            let is_in_use = record.not_after > time
                || trusted_cas.iter().any(|ca| ca.has_expired_with(&record, time))
                || self.rows.get(&key::restored(&record.serial))?.is_some();
            if is_in_use && !self.is_revoked(&record.serial)? {
                all.push(record);
            }
        }
        Ok(all)
    }

    /// Visits the certificates that the proposer has found, and those that it has not searched.
    fn for_candidates(&self, revoke: &Revoke, mut visit: impl FnMut(IssuedRecord)) -> Result<(), CaLogError> {
        let mut read = |key: &[u8]| {
            if let Some(row) = self.rows.get(key)? {
                visit(IssuedRecord::decode(&row)?);
            }
            Ok::<_, CaLogError>(())
        };
        for entry in revoke.found.iter().filter(|entry| **entry < revoke.searched) {
            read(&key::issued(*entry))?;
        }
        for_all(&self.rows, key::issued(revoke.searched), key::ISSUED, |found| read(found))
    }

    /// The unused join tokens that the command revokes, and when they expire.
    fn tokens_to_revoke(&self, target: &RevocationTarget) -> Result<Vec<([u8; 32], Time)>, CaLogError> {
        let is_target = |hash: &[u8; 32], token: &Token| match target {
            RevocationTarget::Identity(id) => token.spiffe_id == *id,
            RevocationTarget::Token(id) => TokenId::of(hash) == *id,
            RevocationTarget::Serial(_) | RevocationTarget::Serials(_) | RevocationTarget::Key(_) => false,
        };
        let mut unused = Vec::new();
        for_all(&self.rows, vec![key::TOKEN], key::TOKEN, |found| {
            let hash = found[1..].try_into().map_err(|_| DecodeError("token key"))?;
            let token = self.rows.get(found)?.as_deref().map(Token::decode).transpose()?;
            let token = token.filter(|token| !token.used && is_target(&hash, token));
            unused.extend(token.map(|token| (hash, token.expires)));
            Ok(())
        })?;
        Ok(unused)
    }

    pub(super) fn revoke(
        &mut self,
        batch: &mut Batch,
        leaf_index: LeafIndex,
        time: Time,
        revoke: Revoke,
    ) -> Result<CaLogResponse, CaLogError> {
        let matching = self.matching(&revoke, time)?;
        for IssuedRecord { serial, issuer_key_id, .. } in &matching {
            let revoked = RevokedCertificate { serial: *serial, issuer_key_id: *issuer_key_id, time, leaf_index };
            self.rows.put(batch, key::revoked(serial), revoked.encode());
        }
        let tokens = self.tokens_to_revoke(&revoke.target)?;
        for (hash, expires) in &tokens {
            self.rows.delete(batch, key::token(hash));
            self.rows.delete(batch, key::token_expiry(*expires, hash));
        }
        let count = |length: usize| u32::try_from(length).unwrap_or(u32::MAX);
        let certificates = count(matching.len());
        let tokens = count(tokens.len());
        let mut ref_count = certificates;
        if let RevocationTarget::Key(hash) = &revoke.target {
            self.rows.put(batch, key::revoked_key(hash), leaf_index.encode());
            ref_count = ref_count.saturating_add(1);
        }
        if ref_count > 0 {
            let Revoke { reason, administrator, .. } = revoke;
            let revocation = Revocation { time, reason, administrator, ref_count };
            self.rows.put(batch, key::revocation(leaf_index), revocation.encode());
        }
        Ok(CaLogResponse::Revoked { certificates, tokens })
    }

    pub(super) fn is_revoked(&self, serial: &Serial) -> Result<bool, CaLogError> {
        Ok(self.rows.get(&key::revoked(serial))?.is_some())
    }

    pub(super) fn is_key_revoked(&self, hash: &[u8; 32]) -> Result<bool, CaLogError> {
        Ok(self.rows.get(&key::revoked_key(hash))?.is_some())
    }

    /// Whether any certificate is revoked.
    pub(super) fn has_revoked(&self) -> Result<bool, CaLogError> {
        Ok(!self.rows.keys(&[key::REVOKED], &[key::REVOKED + 1], 1)?.is_empty())
    }

    /// Deletes the CA log's rows for a revoked certificate, whose record is deleted.
    pub(super) fn prune_revoked(&mut self, batch: &mut Batch, serial: &Serial) -> Result<(), CaLogError> {
        let found = key::revoked(serial);
        let Some(row) = self.rows.get(&found)? else { return Ok(()) };
        let entry = key::revocation(RevokedCertificate::decode(&found, &row)?.leaf_index);
        self.rows.delete(batch, found);
        match self.rows.get(&entry)?.as_deref().map(Revocation::decode).transpose()? {
            Some(revocation) if revocation.ref_count > 1 => {
                let ref_count = revocation.ref_count - 1;
                self.rows.put(batch, entry, Revocation { ref_count, ..revocation }.encode());
            }
            _ => self.rows.delete(batch, entry),
        }
        Ok(())
    }
}

/// The revocation of a certificate.
pub(super) fn of(engine: &Engine, serial: &Serial) -> Result<Option<Revocation>, CaLogError> {
    let found = key::revoked(serial);
    let Some(row) = engine.get(KEYSPACE, &found)? else { return Ok(None) };
    let revoked = RevokedCertificate::decode(&found, &row)?;
    let revocation = engine.get(KEYSPACE, &key::revocation(revoked.leaf_index))?;
    Ok(revocation.as_deref().map(Revocation::decode).transpose()?)
}

/// Calls `visit` for all keys of a kind, from `from` on.
fn for_all(
    rows: &Rows,
    mut from: Vec<u8>,
    kind: u8,
    mut visit: impl FnMut(&Bytes) -> Result<(), CaLogError>,
) -> Result<(), CaLogError> {
    loop {
        let page = rows.keys(&from, &[kind + 1], PAGE)?;
        let Some(last) = page.last() else { return Ok(()) };
        from = [last, &[0][..]].concat();
        page.iter().try_for_each(&mut visit)?;
    }
}

#[cfg(test)]
mod tests;
