//! Errors of the store.
//!
//! Owns: rejections, one variant for each error of etcd, and failures of the storage.
//!
//! - A rejection is part of the log's outcome: it is the same on every member, and nothing was written.
//! - A [`StoreError`] concerns only this member. If apply returns one, the member must stop.

mod auth;
mod grant;

use types::{LeaseId, Revision};

pub use auth::AuthRejection;
pub use grant::GrantExceeded;

/// Why the store rejected a request. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// A key is empty.
    #[error("key is not provided")]
    KeyNotProvided,
    /// A put keeps the value or lease of a missing key. Also returned for an empty operation of a transaction.
    #[error("key not found")]
    KeyNotFound,
    /// A put has a value although it sets `ignore_value`.
    #[error("value is provided")]
    ValueProvided,
    /// A put has a lease although it sets `ignore_lease`.
    #[error("lease is provided")]
    LeaseProvided,
    /// A transaction has more compares or operations than [`Limits::txn_ops_max`](crate::Limits).
    #[error("too many operations in txn request")]
    TooManyOps,
    /// A transaction may write a key twice.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// The sort option does not exist.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// A command is longer than [`Limits::request_bytes_max`](crate::Limits).
    #[error("request is too large")]
    RequestTooLarge,
    /// The revision was compacted. Read at `oldest` or later.
    #[error("revision {requested} is compacted, oldest is {oldest}")]
    Compacted {
        /// The requested revision.
        requested: i64,
        /// The compacted revision, which is still readable; -1 before the first compaction.
        oldest: i64,
    },
    /// The revision does not exist yet.
    #[error("revision {requested} is in the future, current is {current}")]
    FutureRevision {
        /// The requested revision.
        requested: i64,
        /// The store's revision.
        current: Revision,
    },
    /// The lease does not exist: it was never granted, was revoked, or has expired.
    #[error("lease {0} not found")]
    LeaseNotFound(LeaseId),
    /// A lease with this id already exists.
    #[error("lease {0} already exists")]
    LeaseExists(LeaseId),
    /// A TTL above [`LEASE_TTL_MAX`](crate::LEASE_TTL_MAX).
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// A member's space quota is exceeded. Delete keys, compact, and disarm the alarm.
    #[error("database space exceeded")]
    NoSpace,
    /// A member's keys differ from those of the others. Writes are rejected until an operator disarms the alarm.
    #[error("corrupt cluster")]
    Corrupt,
    /// The user lacks permission, or a change of users and roles is invalid.
    #[error(transparent)]
    Auth(#[from] AuthRejection),
    /// An application has reached a limit of its grant.
    #[error(transparent)]
    Grant(#[from] GrantExceeded),
}

/// A failure of this member's storage.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The storage engine failed.
    #[error("storage engine failed")]
    Engine(#[from] engine::EngineError),
    /// A row cannot be decoded. The disk is corrupt, or a newer version wrote the row.
    #[error("invalid row in keyspace {keyspace}: {what}")]
    Corrupt {
        /// The keyspace.
        keyspace: &'static str,
        /// What is wrong. Never contains data of the row.
        what: &'static str,
    },
    /// The keys of a revoked lease are not all deleted yet. Start the member, and try again.
    #[error("keys of a revoked lease are still being deleted, try again while the member runs")]
    LeaseCleanupPending,
    /// The thread that dispatches watch events cannot be started.
    #[error("cannot start the thread for watch events")]
    Thread(#[source] std::io::Error),
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The request was rejected.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// This member's storage failed.
    #[error(transparent)]
    Storage(#[from] StoreError),
}

impl From<AuthRejection> for Failure {
    fn from(rejection: AuthRejection) -> Self {
        Self::Rejected(rejection.into())
    }
}

impl From<GrantExceeded> for Failure {
    fn from(exceeded: GrantExceeded) -> Self {
        Self::Rejected(exceeded.into())
    }
}

impl From<engine::EngineError> for Failure {
    fn from(error: engine::EngineError) -> Self {
        Self::Storage(error.into())
    }
}

/// Why bytes cannot be decoded as a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A newer version of meshstore wrote the command.
    #[error("unknown command format {0}")]
    Format(u8),
    /// The kind of command is unknown: a newer version of meshstore wrote it.
    #[error("unknown command kind {0}")]
    Kind(u8),
    /// The bytes are truncated or corrupt.
    #[error("malformed command: {0}")]
    Malformed(&'static str),
}
