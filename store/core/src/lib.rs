//! The replicated key-value store: keys with history, leases, watches, users and roles.
//!
//! Owns: the keyspaces in [`Store::KEYSPACES`], the effects of each [`Command`], and all reads.
//! In:   committed commands in log order, on one thread; reads and watches from any thread.
//! Out:  one response for each command; consistent [`View`]s; watch events.
//!
//! - The state is a deterministic function of the log. All members have the same responses and rows, however the log is
//!   batched.
//! - A revision contains the writes of one transaction. It is never split or reused, not even after a restart.
//! - Readers see a batch completely or not at all, and never wait for the writer.
//! - Applying a compaction makes old revisions unreadable. The [`PhysicalCompactor`] deletes their rows later.

mod alarm;
mod apply;
mod auth;
mod codec;
mod command;
mod error;
mod grants;
mod hash;
mod indexed_read;
mod key_index;
mod key_set;
mod layout;
mod lease_cleanup;
mod lessor;
mod limits;
mod merged_rows;
mod paged_range;
mod physical_compaction;
mod pinned_revision;
mod pins;
mod raised_alarms;
mod read_cost;
mod replicated_rows;
mod response;
mod revision_reader;
mod row_cache;
mod state;
mod transfer;
mod user;
mod validate;
mod varint;
mod view;
mod watch;

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), expect(dead_code, reason = "the fuzz targets need only the fixture and the model"))]
mod tests;

pub use alarm::{Alarm, AlarmChange, AlarmKind};
pub use apply::Store;
pub use auth::{Access, Application, Auth, AuthVersion, Entry, Principal};
pub use command::{
    AuthCommand, Bounds, Command, Compact, Compare, CompareResult, CompareTarget, DeleteRange, LeaseCheckpoint,
    LeaseGrant, LeaseRevoke, Op, Order, OrderBy, Projection, Put, PutLease, PutValue, Range, ReadOnlyTxn, TokenDigest,
    Txn,
};
pub use error::{AuthRejection, DecodeError, Failure, GrantExceeded, Rejection, StoreError};
pub use grants::GrantUsage;
pub use hash::{CompleteHistory, KeyHash};
pub use lessor::{Lessor, Renewal};
pub use limits::{AutoCompaction, LEASE_TTL_MAX, Limits, QueueLimits};
pub use paged_range::PagedRange;
pub use physical_compaction::{PhysicalCompaction, PhysicalCompactor};
pub use read_cost::ReadCost;
pub use replicated_rows::visit_replicated_rows;
pub use response::{
    AlarmResponse, AuthResponse, CommandResponse, CompactResponse, DeleteRangeResponse, KeyValue, Lease,
    LeaseCheckpointResponse, LeaseCleanupResponse, LeaseGrantResponse, LeaseRevokeResponse, OpResponse, PutResponse,
    RangeResponse, TxnResponse,
};
pub use transfer::{Export, KeyWrite, KeyWrites, LoadError, LoadStats, Loader};
pub use user::{PasswordHash, Permission, PermissionKind, ROOT, Role, User};
pub use validate::{validate, validate_range, validate_read_only};
pub use view::View;
pub use watch::{
    Change, DuplicateWatch, Event, Events, Filter, WatchHub, WatchId, WatchRequest, WatchResponse, WatchStart,
    WatchStats, WatchStream,
};
