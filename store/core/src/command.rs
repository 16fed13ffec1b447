//! Commands and read requests.
//!
//! Owns: the commands that go through the log, and the read requests that do not.
//!
//! - A command contains everything that apply needs. Apply chooses no time, id or default.
//! - Special values of the wire format, such as 0 or "ignore", are enum variants here. So each request has one
//!   representation.

mod auth;

use std::{num::NonZeroU64, time::Duration};

use bytes::Bytes;
use types::{KeyRange, LeaseId, Revision};

use crate::{AlarmChange, Rejection};
pub use auth::{AuthCommand, TokenDigest};

/// The command of a log [`Entry`](crate::Entry).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Writes a key.
    Put(Put),
    /// Deletes the keys of a range.
    DeleteRange(DeleteRange),
    /// Evaluates compares, then runs one of two lists of operations at a single revision.
    Txn(Txn),
    /// Discards history below a revision.
    Compact(Compact),
    /// Grants a lease.
    LeaseGrant(LeaseGrant),
    /// Revokes leases and deletes their keys.
    LeaseRevoke(LeaseRevoke),
    /// Stores the remaining TTLs of leases for the next leader.
    LeaseCheckpoint(LeaseCheckpoint),
    /// Activates or deactivates an alarm.
    Alarm(AlarmChange),
    /// Deletes more keys of revoked leases. Readers see no difference.
    CleanUpLeases,
    /// Changes users and roles, or logs in a user.
    Auth(AuthCommand),
}

/// Writes a key. Source: etcd v3 `PutRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The key. Must not be empty.
    pub key: Bytes,
    /// The new value.
    pub value: PutValue,
    /// The new lease.
    pub lease: PutLease,
    /// Whether to return the previous key-value.
    pub prev_kv: bool,
}

/// The value of a [`Put`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutValue {
    /// Sets this value.
    Set(Bytes),
    /// Keeps the current value (`ignore_value`). [`Rejection::KeyNotFound`] if the key does not exist.
    Keep,
}

impl PutValue {
    /// Converts the wire format.
    ///
    /// # Errors
    /// [`Rejection::ValueProvided`] if there is a value although it is to be ignored.
    pub fn from_wire(value: Bytes, ignore: bool) -> Result<Self, Rejection> {
        match (ignore, value.is_empty()) {
            (false, _) => Ok(Self::Set(value)),
            (true, true) => Ok(Self::Keep),
            (true, false) => Err(Rejection::ValueProvided),
        }
    }
}

/// The lease of a [`Put`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutLease {
    /// Attaches the key to this lease, or to none.
    Set(Option<LeaseId>),
    /// Keeps the current lease (`ignore_lease`). [`Rejection::KeyNotFound`] if the key does not exist.
    Keep,
}

impl PutLease {
    /// Converts the wire format, where 0 means no lease.
    ///
    /// # Errors
    /// [`Rejection::LeaseProvided`] if there is a lease although it is to be ignored.
    pub fn from_wire(lease: i64, ignore: bool) -> Result<Self, Rejection> {
        match (ignore, LeaseId::new(lease)) {
            (false, lease) => Ok(Self::Set(lease)),
            (true, None) => Ok(Self::Keep),
            (true, Some(_)) => Err(Rejection::LeaseProvided),
        }
    }
}

/// Deletes the keys of a range. Source: etcd v3 `DeleteRangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    /// The keys to delete.
    pub keys: KeyRange,
    /// Whether to return the deleted key-values.
    pub prev_kv: bool,
}

/// Evaluates compares, then runs one of two lists of operations. Source: etcd v3 `TxnRequest`.
///
/// All compares, including those of nested transactions, are evaluated before the first write. All writes share one
/// revision, and no key is written twice (see [`validate`](crate::validate())).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// `success` runs if all of these are true.
    pub compares: Vec<Compare>,
    /// The operations if all compares are true.
    pub success: Vec<Op>,
    /// The operations if a compare is false.
    pub failure: Vec<Op>,
}

/// One operation of a [`Txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads keys, including the writes of earlier operations.
    Range(Range),
    /// Writes a key.
    Put(Put),
    /// Deletes the keys of a range.
    DeleteRange(DeleteRange),
    /// A nested transaction.
    Txn(Txn),
}

/// A condition of a [`Txn`]. It must be true for every key of a range. Source: etcd v3 `Compare`.
///
/// If the range has no key, it is evaluated once with all numbers as 0. A compare of values is then false.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The keys to compare.
    pub keys: KeyRange,
    /// The required relation of the key's field to `target`.
    pub result: CompareResult,
    /// The field, and the number or bytes to compare it with.
    pub target: CompareTarget,
}

/// The relation of a key's field to the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareResult {
    /// The field equals the target.
    Equal,
    /// The field is greater than the target.
    Greater,
    /// The field is less than the target.
    Less,
    /// The field differs from the target.
    NotEqual,
}

/// A field of a key and the target to compare it with. Numbers are signed, values are compared as bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    /// How often the key was written since it was created.
    Version(i64),
    /// The revision that created the key.
    CreateRevision(i64),
    /// The revision that last wrote the key.
    ModRevision(i64),
    /// The value.
    Value(Bytes),
    /// The lease that the key is attached to; 0 for none.
    Lease(i64),
}

/// Discards history below a revision. Source: etcd v3 `CompactionRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compact {
    /// The oldest revision that stays readable. It is not a [`Revision`], because etcd accepts 0 for the first
    /// compaction.
    pub revision: i64,
}

/// Grants a lease. Source: etcd v3 `LeaseGrantRequest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// The lease's id, chosen by the client or by the member that proposes the command.
    pub id: LeaseId,
    /// The time to live in whole seconds, from [`Limits::lease_ttl`](crate::Limits::lease_ttl).
    pub ttl: Duration,
}

/// Revokes leases: one on a client's request, or all that have expired.
///
/// Each lease with keys gets its own revision, in the given order. Unknown leases are skipped; if all are unknown, the
/// command is rejected with [`Rejection::LeaseNotFound`]. The first lease is always revoked. Others are left for
/// another command if they have too many keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRevoke {
    /// The leases to revoke.
    pub ids: Vec<LeaseId>,
}

/// Stores the remaining TTLs of leases. Unknown leases are skipped. Source: etcd `LeaseCheckpointRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseCheckpoint {
    /// The leases with their remaining TTLs in whole seconds. `None` means the full TTL.
    pub remaining: Vec<(LeaseId, Option<Duration>)>,
}

/// Reads the keys of a range at one revision. Source: etcd v3 `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The keys to read.
    pub keys: KeyRange,
    /// The revision to read at; `None` for the latest.
    pub revision: Option<Revision>,
    /// The maximum number of keys, after ordering and filtering; `None` for all.
    pub limit: Option<NonZeroU64>,
    /// The order of the keys.
    pub order: Order,
    /// Which parts of each key to return.
    pub projection: Projection,
    /// Returns only keys whose mod revision is within these bounds.
    pub mod_revisions: Bounds,
    /// Returns only keys that were created within these revisions.
    pub create_revisions: Bounds,
}

impl Range {
    /// Reads a whole range at the latest revision, in key order.
    pub fn new(keys: KeyRange) -> Self {
        Self {
            keys,
            revision: None,
            limit: None,
            order: Order::default(),
            projection: Projection::Whole,
            mod_revisions: Bounds::default(),
            create_revisions: Bounds::default(),
        }
    }

    /// The maximum number of keys to return.
    pub(crate) fn keys_max(&self) -> usize {
        self.limit.map_or(usize::MAX, |limit| usize::try_from(limit.get()).unwrap_or(usize::MAX))
    }

    /// Whether the read can stop before the end of the range, if the number of keys is known.
    pub(crate) fn may_end_early(&self) -> bool {
        self.projection == Projection::CountOnly || (self.limit.is_some() && self.is_in_key_order())
    }

    /// Whether the keys are returned in key order.
    pub fn is_in_key_order(&self) -> bool {
        self.order == Order::default()
    }

    /// Whether the read filters by revisions.
    pub fn is_filtered(&self) -> bool {
        !self.mod_revisions.is_open() || !self.create_revisions.is_open()
    }
}

/// The order in which a [`Range`] returns keys. Ties are broken by key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Order {
    /// The field to order by.
    pub by: OrderBy,
    /// Whether to return the greatest first.
    pub descending: bool,
}

/// The field that a [`Range`] is ordered by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OrderBy {
    /// The key, as bytes.
    #[default]
    Key,
    /// How often the key was written since it was created.
    Version,
    /// The revision that created the key.
    CreateRevision,
    /// The revision that last wrote the key.
    ModRevision,
    /// The value, as bytes.
    Value,
}

/// Which parts of each key a [`Range`] returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Projection {
    /// Key, metadata and value.
    #[default]
    Whole,
    /// Key and metadata. The value is empty.
    KeysOnly,
    /// Only the number of keys.
    CountOnly,
}

/// An inclusive range of revisions. `None` means no bound. Converted by [`Bounds::from_wire`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The least revision.
    pub min: Option<i64>,
    /// The greatest revision.
    pub max: Option<i64>,
}

impl Bounds {
    /// Converts the wire format, where 0 means no bound.
    pub fn from_wire(min: i64, max: i64) -> Self {
        let given = |bound: i64| (bound != 0).then_some(bound);
        Self { min: given(min), max: given(max) }
    }

    /// Whether the range contains a revision.
    pub fn contains(&self, revision: Revision) -> bool {
        self.min.is_none_or(|min| min <= revision.get()) && self.max.is_none_or(|max| revision.get() <= max)
    }

    /// Whether there is no bound.
    pub fn is_open(&self) -> bool {
        self.min.is_none() && self.max.is_none()
    }
}

/// A transaction without writes, which does not need the log. Created by [`Txn::read_only`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOnlyTxn {
    /// `success` runs if all of these are true.
    pub compares: Vec<Compare>,
    /// The reads if all compares are true.
    pub success: Vec<Range>,
    /// The reads if a compare is false.
    pub failure: Vec<Range>,
}

impl Txn {
    /// Converts a read-only transaction. `None` if a branch writes or contains a transaction.
    pub fn read_only(&self) -> Option<ReadOnlyTxn> {
        let ranges = |ops: &[Op]| -> Option<Vec<Range>> {
            ops.iter().map(|op| if let Op::Range(range) = op { Some(range.clone()) } else { None }).collect()
        };
        Some(ReadOnlyTxn {
            success: ranges(&self.success)?,
            failure: ranges(&self.failure)?,
            compares: self.compares.clone(),
        })
    }
}
