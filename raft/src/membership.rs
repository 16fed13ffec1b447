//! The members of the cluster.

use std::collections::BTreeSet;

use crate::{
    MemberId, Node,
    types::{LogId, StoredMembership},
};

/// Whether a member has a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The member has a vote.
    Voter,
    /// The member receives the log, and has no vote.
    Learner,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id.
    pub id: MemberId,
    /// Whether the member has a vote. During joint consensus, both the old and the new voters are voters.
    pub role: Role,
    /// The member's name and URLs.
    pub node: Node,
}

/// The members as of one entry of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberSet {
    pub(crate) membership: StoredMembership,
    /// Ids of former members. They are never used again.
    pub(crate) removed: BTreeSet<u64>,
}

impl MemberSet {
    /// The member set after an entry changed the membership.
    pub(crate) fn next(&self, log_id: LogId, membership: crate::types::Membership) -> Self {
        let newly_removed = self.membership.nodes().map(|(id, _)| *id).filter(|id| membership.get_node(id).is_none());
        let removed = self.removed.iter().copied().chain(newly_removed).collect();
        Self { membership: StoredMembership::new(Some(log_id), membership), removed }
    }

    /// All members, ordered by id.
    pub(crate) fn members(&self) -> Vec<Member> {
        let voters: BTreeSet<u64> = self.membership.voter_ids().collect();
        let role = |id: &u64| if voters.contains(id) { Role::Voter } else { Role::Learner };
        let member = |(id, node): (&u64, &Node)| Member { id: MemberId(*id), role: role(id), node: node.clone() };
        self.membership.nodes().map(member).collect()
    }
}
