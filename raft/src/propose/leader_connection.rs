//! The connection to the leader on which entries are sent: openraft itself if this member is the leader, otherwise a
//! stream to the leader.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use proto::peer::ForwardOutcome;
use tokio::time::Instant;
use tracing::debug;

use crate::{
    Leadership, MemberId,
    peer::{Peers, ProposalStream},
    types::Proposal,
};

/// The connection to the leader of one term.
pub(super) struct LeaderConnection {
    peers: Arc<Peers>,
    /// Capacity of the stream, in entries.
    entries_max: usize,
    /// Backoff before the stream is reopened.
    retry_backoff: Duration,
    state: ConnectionState,
}

enum ConnectionState {
    /// No leader is known.
    NoLeader,
    /// This member is the leader.
    Local { term: u64 },
    /// Another member is the leader, and the stream to it is being opened.
    Connecting { leader: MemberId, term: u64, connecting: BoxFuture<'static, Option<Box<ProposalStream>>> },
    /// The stream to the leader is open.
    Connected { leader: MemberId, proposal_stream: Box<ProposalStream> },
}

/// What happened to an entry.
pub(super) enum SendOutcome {
    /// This member is the leader: the caller must give the entry to openraft.
    Local,
    /// The entry was sent to the leader.
    Forwarded,
    /// The entry was not sent.
    Failed,
}

impl LeaderConnection {
    pub(super) fn new(peers: Arc<Peers>, entries_max: usize, retry_backoff: Duration) -> Self {
        Self { peers, entries_max, retry_backoff, state: ConnectionState::NoLeader }
    }

    /// Connects to the current leader if it has changed, and returns whether it has.
    pub(super) fn follow(&mut self, now: Leadership, me: MemberId) -> bool {
        let before = match &self.state {
            ConnectionState::NoLeader => None,
            ConnectionState::Local { term } => Some((me, *term)),
            ConnectionState::Connecting { leader, term, .. } => Some((*leader, *term)),
            ConnectionState::Connected { leader, proposal_stream } => Some((*leader, proposal_stream.term)),
        };
        let leader = now.leader.map(|leader| (leader, now.term));
        if before == leader {
            return false;
        }
        self.state = match leader {
            None => ConnectionState::NoLeader,
            Some((leader, term)) if leader == me => ConnectionState::Local { term },
            Some((leader, term)) => self.connect(leader, term, Duration::ZERO),
        };
        true
    }

    fn connect(&self, leader: MemberId, term: u64, after: Duration) -> ConnectionState {
        let peers = Arc::clone(&self.peers);
        let entries_max = self.entries_max;
        let connecting = async move {
            tokio::time::sleep(after).await;
            let connected = peers.forward(leader, term, entries_max).await;
            connected.inspect_err(|error| debug!(%error, "cannot forward proposals")).ok().map(Box::new)
        };
        ConnectionState::Connecting { leader, term, connecting: Box::pin(connecting) }
    }

    /// Whether entries can be sent now.
    pub(super) fn is_connected(&self) -> bool {
        matches!(self.state, ConnectionState::Local { .. } | ConnectionState::Connected { .. })
    }

    /// The term in which the leader appends what is sent now.
    pub(super) fn term(&self) -> Option<u64> {
        match &self.state {
            ConnectionState::Local { term } => Some(*term),
            ConnectionState::Connected { proposal_stream, .. } => Some(proposal_stream.term),
            ConnectionState::NoLeader | ConnectionState::Connecting { .. } => None,
        }
    }

    /// Sends an entry. The leader does not append it after `deadline`.
    pub(super) fn send(&self, proposal: &Proposal, deadline: impl FnOnce() -> Option<Instant>) -> SendOutcome {
        match &self.state {
            ConnectionState::Local { .. } => SendOutcome::Local,
            ConnectionState::Connected { proposal_stream, .. } if proposal_stream.send(proposal, deadline()) => {
                SendOutcome::Forwarded
            }
            ConnectionState::NoLeader | ConnectionState::Connecting { .. } | ConnectionState::Connected { .. } => {
                SendOutcome::Failed
            }
        }
    }

    /// The next outcome that the leader reports. `None` when the stream was opened or broke. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<(u64, ForwardOutcome)> {
        match &mut self.state {
            ConnectionState::NoLeader | ConnectionState::Local { .. } => pending().await,
            ConnectionState::Connecting { leader, term, connecting } => {
                let leader = *leader;
                let term = *term;
                self.state = match connecting.await {
                    Some(proposal_stream) => ConnectionState::Connected { leader, proposal_stream },
                    None => self.connect(leader, term, self.retry_backoff),
                };
                None
            }
            ConnectionState::Connected { leader, proposal_stream } => {
                let leader = *leader;
                let term = proposal_stream.term;
                let outcome = proposal_stream.next().await;
                if outcome.is_none() {
                    // The leader may have appended what was sent: the apply thread determines the outcome.
                    self.state = self.connect(leader, term, self.retry_backoff);
                }
                outcome
            }
        }
    }
}
