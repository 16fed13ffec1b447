//! Lists the issued certificates that have not expired, newest first, in pages.
//!
//! - One page reads a bounded number of rows, so that a filter with few matches does not block the server.

use engine::Engine;
use types::AttestedJwt;

use super::{
    CaLogCommand, CaLogError, CaLogView, Caller, KEYSPACE, Revocation, RevocationTarget,
    leaf_index::LeafIndex,
    record::{IssuedRecord, key},
    rows::Rows,
    serial_numbers::record_of,
    view::head,
};
use crate::codec::{DecodeError, Reader};

/// Maximum number of rows that one page reads.
const ROWS_MAX: usize = 10_000;

/// Which certificates to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IssuedQuery {
    /// Maximum number of certificates to return.
    pub limit: usize,
    /// Only certificates of earlier entries: [`IssuedPage::next`] of the previous page.
    pub before: Option<LeafIndex>,
    /// The namespace to list. Empty for all.
    pub namespace: String,
    /// The service account to list. Empty for all.
    pub service_account: String,
}

/// A certificate that the CA log has recorded, and how its caller proved the identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedCertificate {
    /// The record.
    pub record: IssuedRecord,
    /// The caller; `None` if the entry is no longer stored.
    pub caller: Option<Caller>,
    /// The revocation, if the certificate was revoked.
    pub revocation: Option<Revocation>,
}

/// One page of the issued certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IssuedPage {
    /// The certificates, newest first.
    pub certificates: Vec<ListedCertificate>,
    /// The cursor of the next page; `None` after the last one.
    pub next: Option<LeafIndex>,
}

impl IssuedQuery {
    /// The newest certificates of all identities.
    pub fn newest(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    fn matches(&self, record: &IssuedRecord) -> bool {
        let is = |requested: &str, found: &str| requested.is_empty() || requested == found;
        let service_account = record.spiffe_id.service_account();
        service_account.is_some_and(|(namespace, service_account)| {
            is(&self.namespace, namespace.as_str()) && is(&self.service_account, service_account.as_str())
        })
    }
}

impl CaLogView {
    /// The certificate with this serial number; `None` if there is none, or if the record was deleted after it expired.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn with_serial(&self, serial: &[u8; 16]) -> Result<Option<ListedCertificate>, CaLogError> {
        let engine = self.engine();
        let record = record_of(&Rows::new(engine.clone()), serial)?;
        record.map(|record| with_caller(&engine, record)).transpose()
    }

    /// The OIDC token by which a certificate was obtained, if it was.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn attested_jwt(&self, record: &IssuedRecord) -> Result<Option<AttestedJwt>, CaLogError> {
        Ok(if let Some(Caller::Jwt(jwt)) = caller_of(&self.engine(), record)? { Some(jwt) } else { None })
    }

    /// The certificates that have not expired by the CA log's time.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn list_issued(&self, query: &IssuedQuery) -> Result<IssuedPage, CaLogError> {
        let engine = self.engine();
        let now = head(&engine)?.time;
        // The scan ends just below the next kind's prefix. That prefix cannot be the end, because it is the whole key
        // of another row, at which the search would stop.
        let end = query.before.map_or_else(|| vec![key::ISSUED, u8::MAX], key::issued);
        let mut page = IssuedPage::default();
        let mut rows = 0;
        let mut cursor = engine.cursor(KEYSPACE)?;
        cursor.seek_for_prev(&end);
        while let Some((found, row)) = cursor.entry().filter(|(found, _)| found[0] == key::ISSUED) {
            // The first row found may be the end itself, which belongs to the previous page.
            if found < &end[..] {
                let record = IssuedRecord::decode(row)?;
                let leaf_index = record.leaf_index;
                if record.not_after >= now && query.matches(&record) {
                    page.certificates.push(with_caller(&engine, record)?);
                }
                rows += 1;
                if page.certificates.len() >= query.limit || rows == ROWS_MAX {
                    page.next = Some(leaf_index);
                    break;
                }
            }
            cursor.previous();
        }
        cursor.status()?;
        Ok(page)
    }

    /// The certificates that a revocation of `target` would invalidate now, newest first. Reads the whole CA log.
    pub(crate) fn revocable(&self, target: &RevocationTarget) -> Result<Vec<ListedCertificate>, CaLogError> {
        let engine = self.engine();
        let now = head(&engine)?.time;
        let mut certificates = Vec::new();
        for leaf_index in self.find(target)?.0.into_iter().rev() {
            let Some(row) = engine.get(KEYSPACE, &key::issued(leaf_index))? else { continue };
            let listed = with_caller(&engine, IssuedRecord::decode(&row)?)?;
            if listed.record.not_after > now && listed.revocation.is_none() {
                certificates.push(listed);
            }
        }
        Ok(certificates)
    }
}

fn caller_of(engine: &Engine, record: &IssuedRecord) -> Result<Option<Caller>, CaLogError> {
    let entry = engine.get(KEYSPACE, &key::entry(record.leaf_index))?;
    let command = entry.as_deref().map(command_of).transpose()?;
    Ok(if let Some(CaLogCommand::Issue(issue)) = command { Some(issue.caller) } else { None })
}

fn with_caller(engine: &Engine, record: IssuedRecord) -> Result<ListedCertificate, CaLogError> {
    let caller = caller_of(engine, &record)?;
    let revocation = super::revocation::of(engine, &record.serial)?;
    Ok(ListedCertificate { record, caller, revocation })
}

/// The command in the bytes of a certificate's entry.
pub(crate) fn command_of(entry: &[u8]) -> Result<CaLogCommand, DecodeError> {
    let mut input = Reader::new(entry, "entry row");
    let (_time, command, _tbs_hash): (_, _, [u8; 32]) = (input.time()?, input.bytes()?, input.array()?);
    input.finish()?;
    CaLogCommand::decode(&command)
}
