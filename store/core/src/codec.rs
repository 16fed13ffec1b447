//! The binary format of log entries.
//!
//! Owns: the encoding of commands. All later versions must be able to decode it, so it can only be extended.
//!
//! - The first byte is the format. Every listed format stays decodable.
//! - Each entry has exactly one encoding, and trailing bytes are an error.
//! - Keys and values are decoded zero-copy. Decoding never panics, and its recursion is limited.

mod auth;
mod reader;

use bytes::Bytes;
use types::{KeyRange, Release};

use self::reader::Reader;
use crate::{
    Alarm, AlarmChange, Bounds, Command, Compact, Compare, CompareResult, CompareTarget, DecodeError, DeleteRange,
    Entry, LeaseCheckpoint, LeaseGrant, LeaseRevoke, Op, Order, OrderBy, Principal, Projection, Put, PutLease,
    PutValue, Range, Txn, validate::TXN_DEPTH_MAX, varint,
};

/// A command without a principal.
const FORMAT: u8 = 1;
/// A principal, followed by a command as in [`FORMAT`].
const FORMAT_WITH_PRINCIPAL: u8 = 2;

/// The tag of each variant, one byte. Tags are never reused.
mod tag {
    pub(super) const PUT: u8 = 1;
    pub(super) const DELETE_RANGE: u8 = 2;
    pub(super) const TXN: u8 = 3;
    pub(super) const COMPACT: u8 = 4;
    pub(super) const LEASE_GRANT: u8 = 5;
    pub(super) const LEASE_REVOKE: u8 = 6;
    pub(super) const RANGE: u8 = 7;
    pub(super) const AUTH: u8 = 16;
    pub(super) const ALARM: u8 = 32;
    pub(super) const CLEAN_UP_LEASES: u8 = 34;
    pub(super) const LEASE_CHECKPOINT: u8 = 35;

    pub(super) const ONE: u8 = 1;
    pub(super) const BETWEEN: u8 = 2;
    pub(super) const FROM_KEY: u8 = 3;

    pub(super) const ABSENT: u8 = 0;
    pub(super) const PRESENT: u8 = 1;
    pub(super) const KEEP: u8 = 2;
}

impl Entry {
    /// Encodes the entry.
    pub fn encode(&self) -> Bytes {
        self.command.encode_as(&self.principal)
    }

    /// Decodes an entry. Its keys and values share the memory of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`] if this version or an earlier one of [`Entry::encode`] cannot have written the bytes.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let principal = match reader.byte()? {
            FORMAT => Principal::Anonymous,
            FORMAT_WITH_PRINCIPAL => reader.principal()?,
            format => return Err(DecodeError::Format(format)),
        };
        let command = reader.command()?;
        reader.end()?;
        Ok(Self { principal, command })
    }
}

impl Command {
    /// The first release that supports the command. It must not be proposed before all members run that release. A new
    /// variant or field belongs to the release that introduces it.
    pub fn since(&self) -> Release {
        match self {
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compact(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoint(_)
            | Self::Alarm(_)
            | Self::CleanUpLeases
            | Self::Auth(_) => Release::FIRST,
        }
    }

    /// Encodes the command as an entry of this principal: see [`Entry::encode`].
    pub fn encode_as(&self, principal: &Principal) -> Bytes {
        let mut out = vec![if *principal == Principal::Anonymous { FORMAT } else { FORMAT_WITH_PRINCIPAL }];
        auth::put_principal(&mut out, principal);
        self.put(&mut out);
        out.into()
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Put(put) => out.tagged(tag::PUT).put(put),
            Self::DeleteRange(delete) => out.tagged(tag::DELETE_RANGE).delete_range(delete),
            Self::Txn(txn) => out.tagged(tag::TXN).txn(txn),
            Self::Compact(Compact { revision }) => out.tagged(tag::COMPACT).signed(*revision),
            Self::LeaseGrant(LeaseGrant { id, ttl }) => {
                out.tagged(tag::LEASE_GRANT).fixed(id.get());
                out.varint(ttl.as_secs());
            }
            Self::LeaseRevoke(LeaseRevoke { ids }) => {
                out.tagged(tag::LEASE_REVOKE).list(ids, |out, id| out.fixed(id.get()));
            }
            Self::LeaseCheckpoint(LeaseCheckpoint { remaining }) => {
                out.tagged(tag::LEASE_CHECKPOINT).list(remaining, |out, (id, remaining)| {
                    out.fixed(id.get());
                    match remaining {
                        None => out.push(tag::ABSENT),
                        Some(remaining) => out.tagged(tag::PRESENT).varint(remaining.as_secs()),
                    }
                });
            }
            Self::Alarm(AlarmChange { alarm: Alarm { kind, member }, raised }) => {
                out.tagged(tag::ALARM).tagged(kind.number()).fixed(member.cast_signed());
                out.flag(*raised);
            }
            Self::CleanUpLeases => out.push(tag::CLEAN_UP_LEASES),
            Self::Auth(command) => auth::put_command(out.tagged(tag::AUTH), command),
        }
    }
}

impl Reader<'_> {
    fn command(&mut self) -> Result<Command, DecodeError> {
        Ok(match self.byte()? {
            tag::PUT => Command::Put(self.put()?),
            tag::DELETE_RANGE => Command::DeleteRange(self.delete_range()?),
            tag::TXN => Command::Txn(self.txn(TXN_DEPTH_MAX)?),
            tag::COMPACT => Command::Compact(Compact { revision: self.signed()? }),
            tag::LEASE_GRANT => Command::LeaseGrant(LeaseGrant { id: self.lease()?, ttl: self.seconds()? }),
            tag::LEASE_REVOKE => Command::LeaseRevoke(LeaseRevoke { ids: self.list(Reader::lease)? }),
            tag::LEASE_CHECKPOINT => {
                Command::LeaseCheckpoint(LeaseCheckpoint { remaining: self.list(Reader::checkpoint)? })
            }
            tag::ALARM => Command::Alarm(self.alarm_change()?),
            tag::CLEAN_UP_LEASES => Command::CleanUpLeases,
            tag::AUTH => Command::Auth(self.auth()?),
            kind => return Err(DecodeError::Kind(kind)),
        })
    }
}

/// Appends the parts of a command.
trait Write {
    fn tagged(&mut self, tag: u8) -> &mut Self;
    fn varint(&mut self, value: u64);
    fn signed(&mut self, value: i64);
    fn fixed(&mut self, value: i64);
    fn flag(&mut self, value: bool);
    fn bytes(&mut self, bytes: &[u8]);
    fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T));
    fn optional(&mut self, value: Option<i64>);
    fn keys(&mut self, keys: &KeyRange);
    fn put(&mut self, put: &Put);
    fn delete_range(&mut self, delete: &DeleteRange);
    fn txn(&mut self, txn: &Txn);
    fn compare(&mut self, compare: &Compare);
    fn op(&mut self, op: &Op);
    fn range(&mut self, range: &Range);
}

impl Write for Vec<u8> {
    fn tagged(&mut self, tag: u8) -> &mut Self {
        self.push(tag);
        self
    }

    fn varint(&mut self, value: u64) {
        varint::put(self, value);
    }

    /// A zigzag varint, for signed numbers that are usually small.
    fn signed(&mut self, value: i64) {
        self.varint(((value << 1) ^ (value >> 63)).cast_unsigned());
    }

    /// Appends a number at a fixed width. It suits numbers that are usually too large to gain from a varint.
    fn fixed(&mut self, value: i64) {
        self.extend(value.to_be_bytes());
    }

    fn flag(&mut self, value: bool) {
        self.push(u8::from(value));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.varint(bytes.len() as u64);
        self.extend_from_slice(bytes);
    }

    fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.varint(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }

    fn optional(&mut self, value: Option<i64>) {
        match value {
            None => self.push(tag::ABSENT),
            Some(value) => self.tagged(tag::PRESENT).signed(value),
        }
    }

    fn keys(&mut self, keys: &KeyRange) {
        match keys {
            KeyRange::One(key) => self.tagged(tag::ONE).bytes(key),
            KeyRange::Between(start, end) => {
                self.tagged(tag::BETWEEN).bytes(start);
                self.bytes(end);
            }
            KeyRange::FromKey(start) => self.tagged(tag::FROM_KEY).bytes(start),
        }
    }

    fn put(&mut self, put: &Put) {
        self.bytes(&put.key);
        match &put.value {
            PutValue::Set(value) => self.tagged(tag::PRESENT).bytes(value),
            PutValue::Keep => self.push(tag::KEEP),
        }
        match put.lease {
            PutLease::Set(None) => self.push(tag::ABSENT),
            PutLease::Set(Some(id)) => self.tagged(tag::PRESENT).fixed(id.get()),
            PutLease::Keep => self.push(tag::KEEP),
        }
        self.flag(put.prev_kv);
    }

    fn delete_range(&mut self, delete: &DeleteRange) {
        self.keys(&delete.keys);
        self.flag(delete.prev_kv);
    }

    fn txn(&mut self, txn: &Txn) {
        self.list(&txn.compares, Self::compare);
        self.list(&txn.success, Self::op);
        self.list(&txn.failure, Self::op);
    }

    fn compare(&mut self, compare: &Compare) {
        self.keys(&compare.keys);
        self.push(match compare.result {
            CompareResult::Equal => 1,
            CompareResult::Greater => 2,
            CompareResult::Less => 3,
            CompareResult::NotEqual => 4,
        });
        match &compare.target {
            CompareTarget::Version(number) => self.tagged(1).signed(*number),
            CompareTarget::CreateRevision(number) => self.tagged(2).signed(*number),
            CompareTarget::ModRevision(number) => self.tagged(3).signed(*number),
            CompareTarget::Value(value) => self.tagged(4).bytes(value),
            CompareTarget::Lease(number) => self.tagged(5).fixed(*number),
        }
    }

    fn op(&mut self, op: &Op) {
        match op {
            Op::Range(range) => self.tagged(tag::RANGE).range(range),
            Op::Put(put) => self.tagged(tag::PUT).put(put),
            Op::DeleteRange(delete) => self.tagged(tag::DELETE_RANGE).delete_range(delete),
            Op::Txn(txn) => self.tagged(tag::TXN).txn(txn),
        }
    }

    fn range(&mut self, range: &Range) {
        self.keys(&range.keys);
        self.optional(range.revision.map(types::Revision::get));
        self.varint(range.limit.map_or(0, std::num::NonZeroU64::get));
        let Order { by, descending } = range.order;
        self.push(match by {
            OrderBy::Key => 1,
            OrderBy::Version => 2,
            OrderBy::CreateRevision => 3,
            OrderBy::ModRevision => 4,
            OrderBy::Value => 5,
        });
        self.flag(descending);
        self.push(match range.projection {
            Projection::Whole => 1,
            Projection::KeysOnly => 2,
            Projection::CountOnly => 3,
        });
        for Bounds { min, max } in [range.mod_revisions, range.create_revisions] {
            self.optional(min);
            self.optional(max);
        }
    }
}

#[cfg(test)]
mod tests;
