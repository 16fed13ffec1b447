//! Recognizes certificates that were renewed after the backup from which the CA log was restored.
//!
//! - The CA log has no record of such a certificate. Its serial number names its [lineage](super::lineage), and all
//!   certificates of a lineage have the same labels and delegators. So the record of an ancestor is used instead.
//! - The ancestor may have expired long ago. A restore therefore keeps its record for one more lifetime. Until then it
//!   can be revoked, and its CRL entry covers the whole lineage.
//! - Only a restore writes these rows, before the new cluster has a log. Entries of other CA logs apply as they always
//!   did.

use bytes::Bytes;
use engine::{Batch, Durability, Engine};

use super::{
    CaLog, CaLogError, CaLogView, IssuedRecord, KEYSPACE, LeafIndex,
    record::key,
    rows::Rows,
    serial_numbers::{in_lineage_of, record_of},
};
use crate::{
    codec::DecodeError,
    profile::{Serial, UNRECORDED_SERIAL_PREFIX},
    time::Time,
};

impl CaLog {
    /// Retains the records of renewable, unrevoked certificates in a state that was just loaded from a backup.
    pub fn retain_lineages(engine: &Engine, now: Time) -> Result<(), CaLogError> {
        let view = CaLogView::new(engine.clone());
        let mut batch = Batch::new();
        view.scan(key::ISSUED_EXPIRY, |expiry, _| {
            let Some(record) = view.issued(LeafIndex::decode(key::after_time(expiry))?)? else { return Ok(()) };
            let is_renewable = record.lineage.is_renewable;
            if is_renewable && view.revocation(&record.serial)?.is_none() {
                let expires = now.saturating_add(record.not_after.since(record.not_before)).max(record.not_after);
                batch.delete(KEYSPACE, Bytes::copy_from_slice(expiry));
                batch.put(KEYSPACE, Bytes::from(key::issued_expiry(expires, record.leaf_index)), Bytes::new());
                batch.put(KEYSPACE, Bytes::from(key::restored(&record.serial)), Bytes::new());
            }
            Ok(())
        })?;
        Ok(engine.write(batch, Durability::Buffered)?)
    }
}

impl CaLogView {
    /// Whether the CA log was restored from a backup that has neither this certificate nor an ancestor of it. Such a
    /// certificate can be neither listed nor revoked.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn is_lost_by_restore(&self, serial: &[u8; 16]) -> Result<bool, CaLogError> {
        let rows = Rows::new(self.engine());
        let is_restored = !rows.keys(&[key::RESTORED], &[key::RESTORED + 1], 1)?.is_empty();
        Ok(is_restored && serial[0] != UNRECORDED_SERIAL_PREFIX && record_or_ancestor(&rows, serial)?.is_none())
    }
}

/// The certificate's own record, else that of an unrevoked ancestor in the restored backup.
pub(super) fn record_or_ancestor(rows: &Rows, serial: &Serial) -> Result<Option<IssuedRecord>, CaLogError> {
    if let Some(record) = record_of(rows, serial)? {
        return Ok(Some(record));
    }
    let Some(row) = first_of_lineage(rows, key::RESTORED, serial)? else { return Ok(None) };
    if is_revoked(rows, serial)? {
        return Ok(None);
    }
    let ancestor = record_of(rows, &row[1..].try_into().map_err(|_| DecodeError("key of a restored certificate"))?)?;
    Ok(ancestor.map(|ancestor| IssuedRecord { serial: *serial, ..ancestor }))
}

/// Whether the certificate belongs to a restored lineage that was revoked since.
pub(super) fn is_revoked(rows: &Rows, serial: &Serial) -> Result<bool, CaLogError> {
    Ok(first_of_lineage(rows, key::RESTORED, serial)?.is_some()
        && first_of_lineage(rows, key::REVOKED, serial)?.is_some())
}

/// The key of the first row of this kind in the lineage of `serial`.
fn first_of_lineage(rows: &Rows, kind: u8, serial: &Serial) -> Result<Option<Bytes>, CaLogError> {
    let [from, to] = [0, 0xff].map(|fill| [&[kind][..], &in_lineage_of(serial, [fill; 16])].concat());
    Ok(rows.keys(&from, &to, 1)?.pop())
}
