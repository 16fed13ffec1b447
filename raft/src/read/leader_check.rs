//! The leader confirms its leadership with a quorum, as Raft's `ReadIndex` requires.
//!
//! Owns: the requests to other voters that are still in flight, at most one for each voter.
//! In:   rounds of reads at the leader.
//! Out:  the read index, after a quorum has confirmed that it follows this leader.
//!
//! - No clock is trusted. A response counts only if its request was sent after the reads arrived. openraft's own read
//!   index does not guarantee that: it takes a response to one append request as a response to all requests that end at
//!   the same entry.
//! - A request is never cancelled. A slow voter gets another request after it has responded.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{MemberId, ReadError, apply::Openraft, peer::Peers, types::Vote};

/// The leader's own view, which is true only if a quorum confirms it.
struct LeaderClaim {
    vote: Vote,
    /// The last committed entry.
    index: u64,
    /// The sets of voters. A quorum is a majority of each set.
    voters: Vec<BTreeSet<u64>>,
}

impl LeaderClaim {
    /// `None` if `member` is not the leader, or has not committed an entry in its term. Only then does it know what earlier
    /// leaders have committed.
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

/// The read index, if this member is the leader of `term` and forms a quorum together with `voter`, which says that it voted for
/// this member in `term` and for no later leader. `None` if more voters must confirm.
pub(crate) async fn read_index_with_vote(raft: &Openraft, member: MemberId, (voter, term): (u64, u64)) -> Option<u64> {
    // If openraft has stopped, the next request reports it.
    let claim = LeaderClaim::read(raft, member).await.ok()??;
    let is_confirmed = claim.vote.leader_id.term == term && is_quorum(&claim.voters, &[member.0, voter]);
    is_confirmed.then_some(claim.index)
}

/// Sends heartbeats to the other voters, to confirm that they follow this leader.
pub(crate) struct LeaderCheck {
    raft: Openraft,
    member: MemberId,
    peers: Arc<Peers>,
    /// Number of the current round.
    round: u64,
    /// Voters that have not responded yet, in this round or an earlier one.
    in_flight: BTreeSet<u64>,
    replies: FuturesUnordered<BoxFuture<'static, VoterReply>>,
}

struct VoterReply {
    voter: u64,
    round: u64,
    /// `None` if there was no response.
    follows: Option<bool>,
}

impl LeaderCheck {
    pub(crate) fn new(raft: Openraft, member: MemberId, peers: Arc<Peers>) -> Self {
        Self { raft, member, peers, round: 0, in_flight: BTreeSet::new(), replies: FuturesUnordered::new() }
    }

    /// The read index, if this member is the leader and a quorum follows it.
    pub(crate) async fn read_index(&mut self) -> Result<u64, ReadError> {
        let LeaderClaim { vote, index, voters } =
            LeaderClaim::read(&self.raft, self.member).await?.ok_or(ReadError::NoLeader)?;
        self.round += 1;
        let mut following = vec![self.member.0];
        // A follower that requests the read index waits for a whole election timeout.
        let deadline = Instant::now() + self.peers.config.election_timeout / 2;
        while !is_quorum(&voters, &following) {
            for voter in voters.iter().flatten().filter(|voter| !following.contains(voter)) {
                if self.in_flight.insert(*voter) {
                    self.replies.push(self.send_heartbeat(*voter, vote));
                }
            }
            let Ok(Some(reply)) = timeout_at(deadline, self.replies.next()).await else {
                return Err(ReadError::NoQuorum);
            };
            self.in_flight.remove(&reply.voter);
            match reply.follows.filter(|_| reply.round == self.round) {
                Some(true) => following.push(reply.voter),
                Some(false) => return Err(ReadError::NoLeader),
                None => {}
            }
        }
        Ok(index)
    }

    fn send_heartbeat(&self, voter: u64, vote: Vote) -> BoxFuture<'static, VoterReply> {
        let peers = Arc::clone(&self.peers);
        let round = self.round;
        let reply = async move {
            let follows = peers.follows(voter, vote).await.ok();
            if follows.is_none() {
                sleep(peers.config.heartbeat).await;
            }
            VoterReply { voter, round, follows }
        };
        reply.boxed()
    }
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
