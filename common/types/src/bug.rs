//! Injected bugs, which verify that the simulation (`tests/sim`) detects such bugs.
//!
//! - Release builds have none: there `is_injected` is `false` at compile time, and the compiler leaves the bug out.
//! - In debug builds a bug is active only on threads that called [`Bug::inject`]. Only the simulation does.

/// A plausible bug, injected at one place in the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// An entry is acknowledged before it is on stable storage.
    AckBeforeSync,
    /// A vote is not saved before it is sent.
    VoteNotPersisted,
    /// A linearizable read is served without a quorum.
    ReadWithoutQuorum,
    /// A read does not wait until this member has applied the entries committed before it.
    ReadBeforeApplied,
    /// An entry is forwarded to the leader again after the connection broke.
    ForwardedTwice,
    /// Some entries are applied twice.
    AppliedTwice,
    /// The applied index is saved after the entries' changes, not in the same batch.
    AppliedIndexNotAtomic,
    /// The log is purged before the state is on stable storage.
    StateNotSynced,
    /// A snapshot is installed without one of its keyspaces.
    SnapshotTruncated,
    /// A watch stream that is too slow loses events.
    EventLost,
    /// An unsynced watcher that is behind a compaction skips the compacted events without an error.
    CompactedEventsSkipped,
    /// Physical compaction deletes versions that must stay.
    CompactedTooMuch,
    /// A new leader shortens the remaining time of leases.
    LeaseShortened,
    /// Lease expiry uses the wall clock.
    LeaseByWallClock,
    /// An expired lease is dropped from the timer without being revoked.
    LeaseNotRevoked,
    /// Permissions are checked by the member that receives the request, and not when the entry is applied.
    AuthorizedBeforeApply,
}

impl Bug {
    /// All of them.
    pub const ALL: [Self; 16] = [
        Self::AckBeforeSync,
        Self::VoteNotPersisted,
        Self::ReadWithoutQuorum,
        Self::ReadBeforeApplied,
        Self::ForwardedTwice,
        Self::AppliedTwice,
        Self::AppliedIndexNotAtomic,
        Self::StateNotSynced,
        Self::SnapshotTruncated,
        Self::EventLost,
        Self::CompactedEventsSkipped,
        Self::CompactedTooMuch,
        Self::LeaseShortened,
        Self::LeaseByWallClock,
        Self::LeaseNotRevoked,
        Self::AuthorizedBeforeApply,
    ];

    /// Whether the bug is injected in this thread.
    #[cfg(not(debug_assertions))]
    pub const fn is_injected(self) -> bool {
        false
    }

    /// Whether the bug is injected in this thread.
    #[cfg(debug_assertions)]
    pub fn is_injected(self) -> bool {
        injected::HERE.get() == Some(self)
    }

    /// Injects the bug in this thread.
    #[cfg(debug_assertions)]
    pub fn inject(self) {
        injected::HERE.set(Some(self));
    }
}

#[cfg(debug_assertions)]
mod injected {
    use std::cell::Cell;

    thread_local! {
        pub(super) static HERE: Cell<Option<super::Bug>> = const { Cell::new(None) };
    }
}
