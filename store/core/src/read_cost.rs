//! Measures how much an application's command reads.
//!
//! A short transaction can read a whole prefix thousands of times. Every member would do that on its apply thread, and
//! hold the result in memory, while the mesh's own writes wait. So the reads of an application's command are measured
//! first, and bounded.

use std::ops::ControlFlow::{Break, Continue};

use bytes::Bytes;
use types::{KeyRange, Revision};

use crate::{
    Application, Command, Failure, GrantExceeded, Op, Put, PutValue, Txn, grants::counted_bytes,
    revision_reader::RevisionReader,
};

/// A transaction may read all bytes of the application's grants once in each branch, and this much more.
/// All members must use the same number, so it must never change.
const TXN_EXTRA_BYTES: u64 = 8 << 20;
/// A seek takes about as long as stepping over this many rows.
const ROWS_PER_SEEK: u64 = 16;

/// The work of a command, with both branches of each transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCost {
    /// The number of the command's puts and deletes.
    pub writes: u64,
    /// The size of the keys that the command reads, compares or deletes. It is the same on all members.
    pub read_bytes: u64,
    /// The size of the keys that the command writes again with their old value.
    pub rewritten_bytes: u64,
    /// The rows that the command visits, including old versions and tombstones. The number differs between members,
    /// because each deletes compacted rows at its own pace.
    pub rows: u64,
}

impl ReadCost {
    /// Measures a command without running it.
    ///
    /// # Errors
    /// `PermissionDenied` for a key outside the application's grants, before that key is read.
    /// [`GrantExceeded::TxnReads`] if a transaction reads too many bytes, or more than `rows_max` rows.
    pub(crate) fn of(
        command: &Command,
        application: &Application,
        reader: RevisionReader<'_>,
        rows_max: u64,
    ) -> Result<Self, Failure> {
        let mut cost = Self::default();
        let mut meter = Meter {
            cost: &mut cost,
            application,
            reader,
            written: Vec::new(),
            bytes_max: u64::MAX,
            rows_max: u64::MAX,
        };
        match command {
            Command::Put(put) => meter.put(put),
            Command::DeleteRange(delete) => meter.delete(&delete.keys),
            Command::Txn(txn) => {
                let bytes_max = application.limits.bytes.saturating_mul(2).saturating_add(TXN_EXTRA_BYTES);
                Meter { bytes_max, rows_max, ..meter }.txn(txn)
            }
            _ => Ok(()),
        }?;
        Ok(cost)
    }
}

struct Meter<'a, 'r> {
    cost: &'a mut ReadCost,
    application: &'a Application,
    reader: RevisionReader<'r>,
    /// The keys of the puts so far, with their sizes. The later operations of a transaction read these, too.
    written: Vec<(Bytes, u64)>,
    bytes_max: u64,
    rows_max: u64,
}

impl Meter<'_, '_> {
    fn txn(&mut self, txn: &Txn) -> Result<(), Failure> {
        txn.compares.iter().try_for_each(|compare| self.read(&compare.keys, None))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(range) => self.read(&range.keys, range.revision),
            Op::Put(put) => self.put(put),
            Op::DeleteRange(delete) => self.delete(&delete.keys),
            Op::Txn(txn) => self.txn(txn),
        })
    }

    fn put(&mut self, put: &Put) -> Result<(), Failure> {
        self.cost.writes += 1;
        let read_before = self.cost.read_bytes;
        self.read(&KeyRange::One(put.key.clone()), None)?;
        match &put.value {
            PutValue::Keep => self.cost.rewritten_bytes += self.cost.read_bytes - read_before,
            PutValue::Set(value) => self.written.push((put.key.clone(), counted_bytes(&put.key, value))),
        }
        Ok(())
    }

    fn delete(&mut self, keys: &KeyRange) -> Result<(), Failure> {
        self.cost.writes += 1;
        self.read(keys, None)
    }

    fn read(&mut self, keys: &KeyRange, revision: Option<Revision>) -> Result<(), Failure> {
        self.application.access().read(keys)?;
        // A read of a future revision is measured at the latest one, because that revision may exist when the command
        // is applied. A read of a compacted revision is rejected, so it costs nothing.
        let revision = revision.filter(|revision| *revision <= self.reader.revision());
        let Ok(revision) = self.reader.at(revision) else { return Ok(()) };
        let written = self.written.iter().filter(|(key, _)| keys.contains(key));
        self.cost.read_bytes += written.map(|(_, bytes)| bytes).sum::<u64>();
        let rows_before = self.reader.visited_rows();
        self.reader.scan(keys, revision, |found| {
            self.cost.read_bytes += counted_bytes(found.prefix, found.value);
            Ok(if self.cost.read_bytes > self.bytes_max { Break(()) } else { Continue(()) })
        })?;
        self.cost.rows += ROWS_PER_SEEK + self.written.len() as u64 + self.reader.visited_rows() - rows_before;
        if self.cost.read_bytes > self.bytes_max || self.cost.rows > self.rows_max {
            return Err(GrantExceeded::TxnReads.into());
        }
        Ok(())
    }
}
