//! A member's status, and its view of the other members.

use std::time::Duration;

use types::Release;

use crate::MemberId;

/// One member's view at one moment. Entry 0 bootstraps the cluster, so an index of 0 means that there are no further
/// entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// This member.
    pub member: MemberId,
    /// The leader, as far as this member knows. `None` after two election timeouts without a message from the leader,
    /// or, on the leader, without responses from a quorum. Also `None` if this member lacks committed entries, and its
    /// log has not advanced for five election timeouts.
    pub leader: Option<MemberId>,
    /// The term that this member is in.
    pub term: u64,
    /// The last entry in this member's log.
    pub log_index: u64,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The last entry applied to this member's state machine.
    pub applied_index: u64,
}

/// The leader of a term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term. Never decreases.
    pub term: u64,
    /// The leader of that term, once known.
    pub leader: Option<MemberId>,
    /// Whether this member is the leader of `term`, and has applied everything that earlier leaders committed. Only
    /// then may it act as the leader, for example expire leases.
    pub is_ready_leader: bool,
}

/// Another member, as seen from this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The other member.
    pub member: MemberId,
    /// On the leader: age of the last request that the member has responded to.
    pub last_contact: Option<Duration>,
    /// Round-trip time of the last ping, about every ten seconds, if the member responded.
    pub round_trip: Option<Duration>,
    /// The last entry that the member had applied at that ping.
    pub applied_index: Option<u64>,
    /// The release that the member reported, if there was contact since this member started.
    pub release: Option<Release>,
    /// A number that changes with each start of the member, if there was ever contact.
    pub boot_id: Option<u64>,
}
