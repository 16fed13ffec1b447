//! Limits of the store.
//!
//! Owns: every limit of this crate, with its default.

use std::{num::NonZeroU64, time::Duration};

use bytes::Bytes;

use crate::Rejection;

/// The longest lease: 9 000 000 000 s. Source: etcd `lease.MaxLeaseTTL`.
pub const LEASE_TTL_MAX: Duration = Duration::from_hours(2_500_000);

/// Limits of one member's store. They do not affect how commands are applied.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum number of compares, and of operations in a branch. A nested transaction can use what its parent left.
    /// Default 128.
    pub txn_ops_max: usize,
    /// Maximum size of an encoded command, in bytes. Default 1.5 MiB.
    pub request_bytes_max: usize,
    /// Minimum TTL of a lease, in whole seconds. Shorter requests are raised to it. Default 2 s.
    pub lease_ttl_min: Duration,
    /// Interval at which the remaining TTL of longer leases is checkpointed. Whole seconds. Source: etcd
    /// `lease.defaultLeaseCheckpointInterval`. Default 5 min.
    pub lease_checkpoint_interval: Duration,
    /// Queue of one watch stream. When it is full, the stream's watchers read from history.
    pub watch_queue: QueueLimits,
    /// Queue from the writer to all watch streams. When it is full, all watchers read from history.
    pub dispatch_queue: QueueLimits,
    /// Space quota for keys and their history, in bytes. When it is exceeded, the alarm NOSPACE is raised. 0 means 2
    /// GiB, a negative number means no quota. Source: etcd `--quota-backend-bytes`. Default 0.
    pub quota_backend_bytes: i64,
    /// Automatic compaction of history. Source: etcd `--auto-compaction-mode`, `--auto-compaction-retention` (a
    /// retention of 0 is `None`). Default `None`.
    pub auto_compaction: Option<AutoCompaction>,
    /// Size of the cache of recently read rows, in bytes. Default 64 MiB.
    pub row_cache_bytes_max: usize,
    /// Memory for sorting a range by something else than its keys, in bytes. A larger range is scanned several times.
    /// Values count only if they are sorted by. Default 32 MiB.
    pub sorted_bytes_max: usize,
    /// Rows of history that a physical compaction visits before it pauses. Default 1024.
    pub compaction_batch_limit: usize,
    /// How long a physical compaction pauses between two batches. Default 10 ms.
    pub compaction_sleep_interval: Duration,
    /// How long a paginated read can keep its revision from being physically compacted. Default 5 min.
    pub revision_pinned_max: Duration,
}

/// How much history the automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// The history of this time span, which is not 0. Source: etcd mode `periodic`.
    Periodic(Duration),
    /// This number of revisions. Source: etcd mode `revision`.
    Revisions(NonZeroU64),
    /// Everything, until a store with a mesh has used half of its quota; then the history of this time span.
    /// Registrations and federation write without an operator, so their history must not fill the store.
    WhenHalfFull(Duration),
}

/// The size of a queue of revisions. It is full when either limit is reached.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// The maximum number of revisions.
    pub revisions: usize,
    /// Size of keys and values. A single revision may exceed it.
    pub bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            txn_ops_max: 128,
            request_bytes_max: 3 << 19,
            lease_ttl_min: Duration::from_secs(2),
            lease_checkpoint_interval: Duration::from_mins(5),
            watch_queue: QueueLimits { revisions: 1024, bytes: 8 << 20 },
            dispatch_queue: QueueLimits { revisions: 65_536, bytes: 64 << 20 },
            quota_backend_bytes: 0,
            auto_compaction: None,
            row_cache_bytes_max: 64 << 20,
            sorted_bytes_max: 32 << 20,
            compaction_batch_limit: 1024,
            compaction_sleep_interval: Duration::from_millis(10),
            revision_pinned_max: Duration::from_mins(5),
        }
    }
}

impl Limits {
    /// The TTL for a requested number of seconds. Apply rejects a TTL above [`LEASE_TTL_MAX`].
    pub fn lease_ttl(&self, seconds: i64) -> Duration {
        Duration::from_secs(u64::try_from(seconds).unwrap_or(0)).max(self.lease_ttl_min)
    }

    /// Checks the size of an encoded command.
    ///
    /// # Errors
    /// [`Rejection::RequestTooLarge`] above `request_bytes_max`.
    pub fn size(&self, command: &Bytes) -> Result<(), Rejection> {
        if command.len() > self.request_bytes_max { Err(Rejection::RequestTooLarge) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttls_are_raised_to_the_minimum() {
        let limits = Limits::default();
        for (requested, granted) in
            [(i64::MIN, 2), (-5, 2), (0, 2), (1, 2), (2, 2), (60, 60), (9_000_000_001, 9_000_000_001)]
        {
            assert_eq!(limits.lease_ttl(requested), Duration::from_secs(granted), "{requested}");
        }
    }
}
