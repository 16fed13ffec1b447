//! A checkpoint is the part of the CA log that a mesh needs after all its disks are lost. It is small enough for a
//! Kubernetes Secret.
//!
//! - It has the CAs, the revocations, and the newest record of each lineage that renews itself. A pod attests itself
//!   again, so the records of pods are left out, unless they are revoked. So are all join tokens.
//! - It has the frontier of the Merkle tree. So the restored log is consistent with the tree head of the checkpoint,
//!   but it cannot prove an earlier entry.
//! - In the restored log, a certificate without a record has no descendants. It may be a pod's, which must not renew
//!   itself.

use std::{cmp::Reverse, collections::BTreeMap};

use bytes::Bytes;
use engine::{Batch, Durability, Engine};

use super::{
    CaLog, CaLogError, CaLogView, IssuedRecord, KEYSPACE, LeafIndex, is_server,
    record::{Head, key},
    serial_numbers::lineage_id,
    view,
};
use crate::{
    codec::{DecodeError, Reader, Writer},
    time::Time,
};

/// Maximum number of unrevoked lineages in a checkpoint. Each takes about 200 bytes after compression.
const LINEAGES_MAX: usize = 1_000;

/// The part of the CA log that a mesh needs after all its disks are lost: the CAs, the revocations, the self-renewing
/// lineages and the Merkle frontier.
#[derive(Clone, Debug, Default)]
pub struct CaLogCheckpoint {
    head: Bytes,
    rows: BTreeMap<Bytes, Bytes>,
}

impl CaLogCheckpoint {
    /// Whether both have the same CAs, revocations and records. Other entries may lie between them.
    pub fn has_same_content(&self, other: &Self) -> bool {
        self.rows == other.rows
    }

    /// The number of entries that the CA log had.
    pub fn tree_size(&self) -> Result<u64, DecodeError> {
        Ok(Head::decode(&self.head)?.tree.size())
    }

    /// The bytes for [`Self::decode`].
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::default();
        out.bytes(&self.head);
        for (key, row) in &self.rows {
            out.bytes(key).bytes(row);
        }
        out.finish()
    }

    /// Reads what [`Self::encode`] has written.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes, "checkpoint");
        let mut checkpoint = Self { head: input.bytes()?, ..Self::default() };
        while !input.is_empty() {
            checkpoint.rows.insert(input.bytes()?, input.bytes()?);
        }
        Ok(checkpoint)
    }

    /// Writes the CA log into an empty engine.
    pub fn restore(&self, engine: &Engine, now: Time) -> Result<(), CaLogError> {
        let mut batch = Batch::new();
        for (key, row) in &self.rows {
            batch.put(KEYSPACE, key.clone(), row.clone());
        }
        for (subtree, hash) in Head::decode(&self.head)?.tree.frontier() {
            batch.put(KEYSPACE, Bytes::from(key::hash(subtree)), Bytes::copy_from_slice(hash));
        }
        batch.put(KEYSPACE, Bytes::from_static(key::HEAD), self.head.clone());
        batch.put(KEYSPACE, Bytes::from_static(key::FROM_CHECKPOINT), Bytes::new());
        engine.write(batch, Durability::Buffered)?;
        CaLog::retain_lineages(engine, now)
    }

    /// Adds a certificate's record to the checkpoint. `expiry` is the record's key in the index by expiry time.
    fn add_record(&mut self, expiry: Bytes, record: IssuedRecord) {
        // The to-be-signed bytes are left out. They are most of the record, and the certificate is never signed again.
        let record = IssuedRecord { tbs: Bytes::new(), ..record };
        self.rows.insert(expiry, Bytes::new());
        self.rows.insert(key::serial(&record.serial).into(), record.leaf_index.encode().into());
        self.rows.insert(key::issued(record.leaf_index).into(), record.encode());
    }
}

impl CaLogView {
    /// Takes a checkpoint. Reads the whole CA log: do not call it on an async worker.
    pub fn checkpoint(&self) -> Result<CaLogCheckpoint, CaLogError> {
        let mut checkpoint = CaLogCheckpoint::default();
        let of_cas = [key::CA_INIT, key::TRUSTED_CAS, key::PENDING_CSR].map(|key| key[0]);
        for kind in of_cas.into_iter().chain([key::REVOKED, key::REVOKED_KEY, key::REVOCATION]) {
            self.scan(kind, |key, row| {
                checkpoint.rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(row));
                Ok(())
            })?;
        }
        let mut lineages = BTreeMap::new();
        self.scan(key::ISSUED_EXPIRY, |expiry, _| {
            let Some(record) = self.issued(LeafIndex::decode(key::after_time(expiry))?)? else { return Ok(()) };
            let is_renewable = record.lineage.is_renewable;
            if checkpoint.rows.contains_key(&key::revoked(&record.serial)[..]) {
                checkpoint.add_record(Bytes::copy_from_slice(expiry), record);
            } else if is_renewable && !is_server(&record.spiffe_id) {
                lineages.insert(lineage_id(&record.serial), (Bytes::copy_from_slice(expiry), record));
            }
            Ok(())
        })?;
        // The lineages that expire last are kept, which favours users and hosts. A workload that is left out gets a new
        // certificate from its host.
        let mut lineages: Vec<_> = lineages.into_values().collect();
        lineages.sort_by_key(|(_, record)| Reverse(record.not_after));
        for (expiry, record) in lineages.into_iter().take(LINEAGES_MAX) {
            checkpoint.add_record(expiry, record);
        }
        // The tree head is read last, so that no row of the checkpoint names an entry beyond the tree.
        checkpoint.head = view::head(&self.engine())?.encode();
        Ok(checkpoint)
    }
}
