//! Confirms the leader by the vote of the follower that requests a read index.
//!
//! If the leader and that follower form a quorum, the read needs no round of heartbeats.

use std::collections::BTreeSet;

use crate::{MemberId, ReadError, apply::Openraft, types::Vote};

/// The leader's own view, which is true only if a quorum confirms it.
struct LeaderClaim {
    vote: Vote,
    /// The last committed entry.
    index: u64,
    /// The sets of voters. A quorum is a majority of each set.
    voters: Vec<BTreeSet<u64>>,
}

impl LeaderClaim {
    /// Reads the claim of `member`. `None` if it is not the leader, or has not committed an entry in its term yet.
    /// Until then, it does not know what earlier leaders have committed.
    async fn read(raft: &Openraft, member: MemberId) -> Result<Option<Self>, ReadError> {
        let claim = raft.with_raft_state(move |state| {
            let vote = *state.vote_ref();
            let is_leader = vote.committed && vote.leader_id.voted_for == member.0;
            let committed =
                state.local_committed().filter(|last| is_leader && last.leader_id.term == vote.leader_id.term)?;
            let voters = state.membership_state.effective().get_joint_config().clone();
            Some(Self { vote, index: committed.index, voters })
        });
        claim.await.map_err(|_| ReadError::Stopped)
    }
}

/// The read index, if this member is the leader of `term` and forms a quorum together with `voter`, which says that it
/// voted for this member in `term` and for no later leader. `None` if more voters must confirm.
pub(crate) async fn read_index_with_vote(raft: &Openraft, member: MemberId, (voter, term): (u64, u64)) -> Option<u64> {
    // If openraft has stopped, the next request reports it.
    let claim = LeaderClaim::read(raft, member).await.ok()??;
    let is_confirmed = claim.vote.leader_id.term == term && is_quorum(&claim.voters, &[member.0, voter]);
    is_confirmed.then_some(claim.index)
}

/// Whether `members` are a majority of each set of voters. There are two sets during joint consensus.
fn is_quorum(voters: &[BTreeSet<u64>], members: &[u64]) -> bool {
    let is_majority =
        |voters: &BTreeSet<u64>| members.iter().filter(|member| voters.contains(member)).count() > voters.len() / 2;
    voters.iter().all(is_majority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_a_majority_of_each_set_of_voters() {
        let sets = |sets: &[&[u64]]| sets.iter().map(|set| set.iter().copied().collect()).collect::<Vec<_>>();
        for (voters, members, expected) in [
            (sets(&[&[1, 2, 3]]), [1, 2], true),
            (sets(&[&[1, 2, 3]]), [1, 4], false),
            (sets(&[&[1, 2, 3, 4]]), [1, 2], false),
            (sets(&[&[1, 2, 3, 4, 5]]), [1, 2], false),
            (sets(&[&[1, 2, 3], &[1, 2, 4]]), [1, 2], true),
            (sets(&[&[1, 2, 3], &[1, 3, 4]]), [1, 2], false),
            (sets(&[&[1, 2, 3], &[1, 2, 3, 4]]), [1, 2], false),
            // A leader that is being removed does not count itself.
            (sets(&[&[2, 3, 4]]), [1, 2], false),
            (sets(&[&[2]]), [1, 2], true),
        ] {
            assert_eq!(is_quorum(&voters, &members), expected, "{members:?} of {voters:?}");
        }
    }
}
