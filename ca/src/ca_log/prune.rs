//! Deletes expired tokens, member tokens and certificates, by the CA log's time, a few with each entry.

use std::time::Duration;

use bytes::Bytes;
use engine::Batch;

use super::{
    CaLog, CaLogError,
    leaf_index::LeafIndex,
    record::{IssuedRecord, key},
};
use crate::time::Time;

/// Maximum number of rows of each kind that one entry deletes. An entry adds at most one, so that a backlog shrinks.
const ROWS_MAX: usize = 8;
/// How long the record and the serial number of an expired certificate are kept.
pub(crate) const RECORD_GRACE: Duration = Duration::from_hours(1);

impl CaLog {
    pub(super) fn prune(&mut self, batch: &mut Batch) -> Result<(), CaLogError> {
        let time = self.head.time;
        for (expiries, kind) in [(key::TOKEN_EXPIRY, key::TOKEN), (key::MEMBER_TOKEN_EXPIRY, key::MEMBER_TOKEN)] {
            for expiry in self.expired(expiries, time)? {
                self.rows.delete(batch, [&[kind], key::after_time(&expiry)].concat());
                self.rows.delete(batch, expiry.to_vec());
            }
        }
        for expiry in self.expired(key::PARENT_KEY_EXPIRY, time)? {
            self.rows.delete(batch, key::after_time(&expiry).to_vec());
            self.rows.delete(batch, expiry.to_vec());
        }
        // The records of certificates that expired together with their CA are kept, because those certificates are
        // renewed by their records.
        let ca_expiries =
            self.trusted_cas()?.into_iter().filter(|ca| ca.has_expired(time)).map(|ca| ca.issuer_not_after);
        for expiry in
            self.expired(key::ISSUED_EXPIRY, ca_expiries.fold(time, Time::min).saturating_sub(RECORD_GRACE))?
        {
            self.delete_issued(batch, LeafIndex::decode(key::after_time(&expiry))?)?;
            self.rows.delete(batch, expiry.to_vec());
        }
        Ok(())
    }

    fn expired(&mut self, kind: u8, before: Time) -> Result<Vec<Bytes>, CaLogError> {
        self.rows.first_keys(kind, &key::expired(kind, before), ROWS_MAX)
    }

    fn delete_issued(&mut self, batch: &mut Batch, leaf_index: LeafIndex) -> Result<(), CaLogError> {
        let Some(row) = self.rows.get(&key::issued(leaf_index))? else { return Ok(()) };
        let record = IssuedRecord::decode(&row)?;
        // The idempotency row of the request is deleted only if it names this certificate. It may belong to a later one
        // for the same request.
        let request = key::request(&record.request);
        if self.rows.get(&request)?.as_deref() == Some(&leaf_index.encode()[..]) {
            self.rows.delete(batch, request);
        }
        self.prune_revoked(batch, &record.serial)?;
        if self.rows.get(&key::restored(&record.serial))?.is_some() {
            self.rows.delete(batch, key::restored(&record.serial));
        }
        self.rows.delete(batch, key::serial(&record.serial));
        self.rows.delete(batch, key::entry(leaf_index));
        self.rows.delete(batch, key::issued(leaf_index));
        Ok(())
    }
}
