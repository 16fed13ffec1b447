//! Linearizable reads.
//!
//! Owns: the callers that wait for the index that must be applied before their read.
//! In:   callers from [`crate::Raft::read_barrier`], and requests of other members if this one is the leader.
//! Out:  the read index, to each caller.
//!
//! - One round requests the read index on behalf of all callers that arrived before it began.
//! - The leader confirms its leadership by a round of openraft's heartbeats. A follower sends the leader a read index
//!   request with the term in which it voted for it. The follower thereby counts towards the quorum: in a cluster of
//!   three, the leader need not contact another voter (see [`follower_vote`]).
//! - A round that finds no leader is repeated until [`crate::Config::request_timeout`].

mod follower_vote;

use std::{sync::Arc, time::Duration};

use openraft::{
    ReadPolicy,
    errors::{LinearizableReadError, RaftError},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout_at},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::follower_vote::read_index_with_vote;
use crate::{
    Leadership, MemberId, ReadError,
    apply::Openraft,
    log::LastVote,
    peer::{Peers, ReadIndexStream},
};

/// Receives the read index of one caller.
pub(crate) type ReadWaiter = oneshot::Sender<Result<u64, ReadError>>;

/// Runs one round after another for the callers that wait.
pub(crate) struct ReadIndexLoop {
    pub(crate) member: MemberId,
    pub(crate) raft: Openraft,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) last_vote: LastVote,
    pub(crate) peers: Arc<Peers>,
    /// The open stream to the leader of the last request.
    pub(crate) read_index_stream: Option<ReadIndexStream>,
}

impl ReadIndexLoop {
    /// Runs until `stop`, or until the queue is closed.
    pub(crate) async fn run(mut self, mut queue: mpsc::Receiver<ReadWaiter>, stop: CancellationToken) {
        while let Some(Some(first)) = stop.run_until_cancelled(queue.recv()).await {
            let mut readers = vec![first];
            readers.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            let Some(index) = stop.run_until_cancelled(self.round()).await else { break };
            for reader in readers {
                // A caller that has cancelled needs no index.
                drop(reader.send(index.clone()));
            }
        }
    }

    /// The read index, from the current leader.
    async fn round(&mut self) -> Result<u64, ReadError> {
        let request_deadline = Instant::now() + self.peers.config.request_timeout;
        loop {
            let leader = self.leadership.borrow_and_update().leader;
            let index = match leader {
                Some(leader) if leader == self.member => read_index_as_leader(&self.raft).await,
                Some(leader) => {
                    let leader = (leader, self.term_voted_for(leader));
                    let deadline = self.deadline();
                    self.peers.read_index(&mut self.read_index_stream, leader, deadline).await
                }
                None => Err(ReadError::NoLeader),
            };
            if index != Err(ReadError::NoLeader) || Instant::now() >= request_deadline {
                return index;
            }
            let soon = Instant::now() + self.peers.config.heartbeat;
            tokio::select! {
                changed = timeout_at(request_deadline, self.leadership.changed()) => if let Ok(Err(_)) = changed {
                    return Err(ReadError::Stopped);
                },
                // The round is repeated soon with the same leader, which may not have been ready, or whose response was
                // lost.
                () = sleep_until(soon), if leader.is_some() => {}
            }
        }
    }

    /// The term in which this member follows `leader` or voted for it. `None` if it follows or voted for another
    /// member.
    ///
    /// Called after the reads arrived, and read from a value that changes before a vote is sent. So no later leader
    /// that needed this member's vote can have committed anything before the reads arrived.
    fn term_voted_for(&self, leader: MemberId) -> Option<u64> {
        let last_vote = self.last_vote.vote()?.leader_id;
        (last_vote.voted_for == leader.0).then_some(last_vote.term)
    }

    /// The timeout of a read index request. It is longer than the leader takes to report that it has no quorum.
    fn deadline(&self) -> Duration {
        self.peers.config.election_timeout
    }
}

/// The read index, after a quorum has responded to heartbeats that were sent after this call. No lease is trusted.
async fn read_index_as_leader(raft: &Openraft) -> Result<u64, ReadError> {
    match raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
        Ok(linearizer) => Ok(linearizer.read_log_id().index()),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(ReadError::NoLeader),
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(ReadError::NoQuorum),
        Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
    }
}
