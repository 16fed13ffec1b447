//! Rejections at the limits of applications. etcd has no such errors.

use std::sync::Arc;

/// A limit of a `StoreGrant` that a request would exceed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantExceeded {
    /// The live keys with the prefix would be too large.
    #[error("the keys of StoreGrant {grant} would exceed {max} bytes: delete keys, or raise its spec.limits.bytes")]
    Bytes {
        /// The name of the `StoreGrant`.
        grant: Arc<str>,
        /// The grant's limit, in bytes.
        max: u64,
    },
    /// The service account has this many leases already.
    #[error("this service account holds {0} leases: revoke one, or raise spec.limits.leases of its StoreGrant")]
    Leases(u32),
    /// The service account writes faster than this rate.
    #[error(
        "this service account exceeds {0} writes per second, where a large request counts as several: \
         retry later, or raise spec.limits.writesPerSecond of its StoreGrant"
    )]
    WritesPerSecond(u32),
    /// The service account has this many watches, or streams, at the member already.
    #[error(
        "this service account has {0} watches or streams: cancel one, or raise spec.limits.watches of its StoreGrant"
    )]
    Watches(u32),
    /// A transaction reads too many bytes or rows: see [`ReadCost`](crate::ReadCost).
    #[error("the transaction reads too much for an application: split it, or read outside of a transaction")]
    TxnReads,
    /// The service account's clients leave too many responses unread, or have too many streams with large responses.
    #[error("the responses for this service account take too much memory, or a client does not read them: retry later")]
    UnreadResponses,
}

impl GrantExceeded {
    /// The name of the limit in metrics.
    pub fn limit(&self) -> &'static str {
        match self {
            Self::Bytes { .. } => "bytes",
            Self::Leases(_) => "leases",
            Self::WritesPerSecond(_) => "writesPerSecond",
            Self::Watches(_) => "watches",
            Self::TxnReads => "txnReads",
            Self::UnreadResponses => "unreadResponses",
        }
    }
}
