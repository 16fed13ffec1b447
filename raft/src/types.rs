//! The types that openraft is used with.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use engine::ExecutionMode;
use openraft::{
    metrics::RaftServerMetrics,
    type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf, WatchReceiverOf},
};
use tokio::sync::OwnedSemaphorePermit;

use crate::{Node, SnapshotReceiver};

openraft::declare_raft_types!(
    /// The type configuration of openraft. There is one leader a term, so a term alone is a fencing token. Results do
    /// not go through openraft (see [`crate::pending_proposals`]).
    pub(crate) Types:
        D = Proposal,
        R = (),
        NodeId = u64,
        Node = Node,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

pub(crate) type Entry = EntryOf<Types>;
pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, Node>;
pub(crate) type ServerMetrics = WatchReceiverOf<Types, RaftServerMetrics<Types>>;
pub(crate) type Snapshot = SnapshotOf<Types, SnapshotContent>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<Types>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;
pub(crate) type Vote = VoteOf<Types>;

/// The largest valid term, index or boot count. These numbers increase by one, so a larger number is corrupt. Adding
/// one to a valid number never overflows.
pub(crate) const COUNT_MAX: u64 = u64::MAX >> 1;

/// The log id of `index` in `term`.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: openraft::vote::leader_id_std::CommittedLeaderId::new(term), index }
}

/// The data of a snapshot. A member's only snapshot of its own is the durable state of its state machine.
#[derive(derive_more::Debug)]
pub(crate) enum SnapshotContent {
    /// This member's state. The state machine creates a snapshot of it only when it is sent.
    OwnState,
    /// Another member's snapshot, ready to be installed.
    #[debug("Received")]
    Received(ReceivedSnapshot),
}

/// Another member's snapshot, received in part or completely.
pub(crate) struct ReceivedSnapshot {
    pub(crate) receiver: Box<dyn SnapshotReceiver>,
    /// On which threads the receiver does its blocking work.
    pub(crate) execution_mode: ExecutionMode,
    /// The permit that ensures that only one snapshot is received at a time.
    pub(crate) permit: OwnedSemaphorePermit,
}

/// Identifies an entry by the member that proposed it. No two entries of a log have the same proposal ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProposalId {
    pub(crate) member: u64,
    /// The member's boot ID. After a restart, or on a copy of its disk, old entries therefore match no caller.
    pub(crate) boot_id: u64,
    pub(crate) sequence: u64,
}

/// The commands of one entry. Clones share them.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("{self}")]
pub(crate) struct Proposal {
    pub(crate) id: ProposalId,
    pub(crate) commands: Arc<[Bytes]>,
}

impl Proposal {
    /// Total length of the commands.
    pub(crate) fn bytes(&self) -> usize {
        self.commands.iter().map(Bytes::len).sum()
    }
}

/// Commands may hold secrets: only their number is shown.
impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProposalId { member, boot_id, sequence } = self.id;
        write!(f, "{} commands of {member:x}.{boot_id:x}.{sequence}", self.commands.len())
    }
}
