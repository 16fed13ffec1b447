//! Recognizes certificates that were renewed after the backup from which the ledger was restored.
//!
//! - The ledger has no record of such a certificate. Its serial number names its [lineage](super::lineage), and all certificates
//!   of a lineage have the same labels and delegators. So the record of an ancestor stands in for it.
//! - The ancestor may have expired long ago. A restore therefore copies each record, and keeps the copy for one more lifetime.
//! - Only a restore writes these rows, before the new cluster has a log. Entries of other ledgers apply as they always did.

use bytes::Bytes;
use engine::{Batch, Durability, Engine};

use super::{
    IssuedRecord, KEYSPACE, Ledger, LedgerError, LedgerView, RECORD_GRACE,
    lineage::{in_lineage_of, record_of},
    record::key,
    rows::Rows,
};
use crate::{profile::Serial, time::Time};

impl Ledger {
    /// Copies the records of renewable, unrevoked certificates in a state that was just loaded from a backup.
    pub fn retain_lineages(engine: &Engine, now: Time) -> Result<(), LedgerError> {
        let view = LedgerView::new(engine.clone());
        let mut batch = Batch::new();
        view.scan(key::ISSUED, |_, row| {
            let record = IssuedRecord::decode(row)?;
            let is_renewable = record.lineage.as_ref().is_some_and(|lineage| lineage.is_renewable);
            if is_renewable && view.revocation(&record.serial)?.is_none() {
                let expires = now.saturating_add(record.not_after.since(record.not_before) + RECORD_GRACE);
                // With the time in its key, the copy does not expire with that of an earlier restore.
                let copy = [&[key::RESTORED][..], &record.serial, &expires.get().to_be_bytes()].concat();
                batch.put(KEYSPACE, Bytes::from(key::parent_key_expiry(expires, &copy)), Bytes::new());
                batch.put(KEYSPACE, Bytes::from(copy), Bytes::copy_from_slice(row));
            }
            Ok(())
        })?;
        Ok(engine.write(batch, Durability::Buffered)?)
    }
}

/// The certificate's own record, else that of an unrevoked ancestor in the restored backup.
pub(super) fn record_or_ancestor(rows: &Rows, serial: &Serial) -> Result<Option<IssuedRecord>, LedgerError> {
    if let Some(record) = record_of(rows, serial)? {
        return Ok(Some(record));
    }
    let Some(copy) = first_of_lineage(rows, key::RESTORED, serial)? else { return Ok(None) };
    if is_revoked(rows, serial)? {
        return Ok(None);
    }
    let ancestor = rows.get(&copy)?.as_deref().map(IssuedRecord::decode).transpose()?;
    Ok(ancestor.map(|ancestor| IssuedRecord { serial: *serial, ..ancestor }))
}

/// Whether the certificate belongs to a restored lineage that was revoked since. No CRL lists a certificate without a record.
pub(super) fn is_revoked(rows: &Rows, serial: &Serial) -> Result<bool, LedgerError> {
    Ok(first_of_lineage(rows, key::RESTORED, serial)?.is_some()
        && first_of_lineage(rows, key::REVOKED, serial)?.is_some())
}

/// The key of the first row of this kind in the lineage of `serial`.
fn first_of_lineage(rows: &Rows, kind: u8, serial: &Serial) -> Result<Option<Bytes>, LedgerError> {
    let [from, to] = [0, 0xff].map(|fill| [&[kind][..], &in_lineage_of(serial, [fill; 16])].concat());
    Ok(rows.keys(&from, &to, 1)?.pop())
}
