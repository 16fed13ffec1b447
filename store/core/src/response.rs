//! Responses to commands and reads.
//!
//! Owns: the key-value type, and one response type for each request.
//!
//! - Every response has the store's revision after the request, including the request's own writes.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use types::{LeaseId, Revision};

use crate::Alarm;

/// One version of one key. Source: etcd v3 `mvccpb.KeyValue`.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key. Deleting a key and writing it again recreates it.
    pub create_revision: Revision,
    /// The revision that wrote this version.
    pub mod_revision: Revision,
    /// How often the key was written since its creation, starting at 1.
    pub version: i64,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// Estimated overhead of a key in memory, so that many tiny keys are limited too.
const KEY_BYTES: usize = 32;

impl KeyValue {
    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        KEY_BYTES + self.key.len() + self.value.len()
    }
}

/// Omits the value, which may be secret.
impl std::fmt::Debug for KeyValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyValue")
            .field("key", &self.key)
            .field("value_bytes", &self.value.len())
            .field("create_revision", &self.create_revision)
            .field("mod_revision", &self.mod_revision)
            .field("version", &self.version)
            .field("lease", &self.lease)
            .finish()
    }
}

/// The response to a [`Command`](crate::Command), of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResponse {
    /// The response to a put.
    Put(PutResponse),
    /// The response to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The response to a compaction.
    Compact(CompactResponse),
    /// The response to a lease grant.
    LeaseGrant(LeaseGrantResponse),
    /// The response to a lease revocation.
    LeaseRevoke(LeaseRevokeResponse),
    /// The response to a lease checkpoint.
    LeaseCheckpoint(LeaseCheckpointResponse),
    /// The response to the activation or deactivation of an alarm.
    Alarm(AlarmResponse),
    /// The response to one batch of a lease cleanup.
    LeaseCleanup(LeaseCleanupResponse),
    /// The response to a change of users and roles, or to a login.
    Auth(AuthResponse),
}

/// A key was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of the write.
    pub revision: Revision,
    /// The previous key-value, if it was requested and the key existed.
    pub prev_kv: Option<KeyValue>,
}

/// Keys were deleted. There may have been none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRangeResponse {
    /// The revision of the deletes. The store's revision if there was no key to delete.
    pub revision: Revision,
    /// How many keys were deleted.
    pub deleted: u64,
    /// The deleted key-values in key order, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}

/// A transaction ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResponse {
    /// The revision of the writes. The store's revision if nothing was written.
    pub revision: Revision,
    /// Whether all compares were true.
    pub succeeded: bool,
    /// One response for each operation of the branch that ran.
    pub ops: Vec<OpResponse>,
}

/// The response to one [`Op`](crate::Op), of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResponse {
    /// The response to a read.
    Range(RangeResponse),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a delete.
    DeleteRange(DeleteRangeResponse),
    /// The response to a nested transaction.
    Txn(TxnResponse),
}

/// The keys of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's revision at the time of the read, not the requested revision.
    pub revision: Revision,
    /// The keys, up to the limit. Empty if only the count was requested.
    pub kvs: Vec<KeyValue>,
    /// Whether there are more keys than the limit.
    pub more: bool,
    /// The number of keys in the range at the requested revision, regardless of limit and filters.
    pub count: u64,
}

/// History was compacted. The [`PhysicalCompactor`](crate::PhysicalCompactor) deletes the compacted rows later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactResponse {
    /// The store's revision. Compactions do not change it.
    pub revision: Revision,
}

/// A lease was granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseGrantResponse {
    /// The store's revision. Grants do not change it.
    pub revision: Revision,
    /// The lease's id.
    pub id: LeaseId,
    /// The time to live.
    pub ttl: Duration,
}

/// Leases were revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRevokeResponse {
    /// The store's revision after the last revocation.
    pub revision: Revision,
    /// The revoked leases, in order. Unknown leases are omitted.
    pub revoked: Vec<LeaseId>,
    /// Leases that still exist, because they have too many keys to revoke them with the same command.
    pub left: Vec<LeaseId>,
}

/// Remaining TTLs of leases were stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseCheckpointResponse {
    /// The store's revision. Checkpoints do not change it.
    pub revision: Revision,
    /// The existing leases with their stored remaining TTLs.
    pub remaining: Vec<(LeaseId, Option<Duration>)>,
}

/// An alarm was activated or deactivated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlarmResponse {
    /// The store's revision. Alarms do not change it.
    pub revision: Revision,
    /// The alarm that was activated or deactivated. `None` if an alarm to deactivate was not active.
    pub alarm: Option<Alarm>,
}

/// More keys of revoked leases were deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseCleanupResponse {
    /// The store's revision. The cleanup does not change it.
    pub revision: Revision,
    /// Whether all keys of revoked leases are deleted.
    pub is_done: bool,
}

/// Users or roles were changed, or a user logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthResponse {
    /// The store's revision. Changes of users and roles do not affect it.
    pub revision: Revision,
    /// The auth revision after the change.
    pub auth_revision: u64,
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The lease's id.
    pub id: LeaseId,
    /// The time to live that was granted.
    pub ttl: Duration,
    /// The stored remaining TTL; `None` for the full TTL. The next leader continues with it.
    pub remaining: Option<Duration>,
    /// The service account that was granted the lease, as `NAMESPACE/NAME`; `None` for the lease of any other
    /// principal.
    pub owner: Option<Arc<str>>,
}
