//! Batches many callers' commands into few log entries, and sends the entries to the leader.
//!
//! Owns: the queue of commands, and the entries in flight to the leader.
//! In:   commands from [`crate::Raft::propose`].
//! Out:  entries, to openraft if this member is the leader, otherwise to the leader; callers, to [`PendingProposals`].
//!
//! - An entry costs every member about the same, whatever its size. Each entry therefore takes all commands that wait,
//!   and at most [`Config::entries_in_flight_max`] entries are in flight: the busier the members, the larger the
//!   entries.
//! - An entry is sent to the leader of one term. It is sent again only if it is certain that it was not appended, so no
//!   command is applied twice. A leader change only adds latency for callers.
//! - Each caller has a deadline. A command whose caller has cancelled or timed out is not batched and not sent. An
//!   entry carries the earliest deadline of its callers, and the leader does not append it after that.
//! - No caller waits longer than [`Config::request_timeout`]. It then gets [`ProposeError::NoLeader`], or
//!   [`ProposeError::Unknown`] if the entry was sent.

mod leader_connection;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use openraft::{errors::ClientWriteError, impls::ProgressResponder, vote::leader_id_std::CommittedLeaderId};
use proto::peer::ForwardOutcome;
use tokio::{
    sync::{
        OwnedSemaphorePermit, Semaphore,
        mpsc::{self, error::TrySendError},
        oneshot, watch,
    },
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use types::Bug;

use self::leader_connection::{LeaderConnection, SendOutcome};
use crate::{
    Config, Leadership, ProposeError,
    apply::Openraft,
    log::Retention,
    member_state::MemberState,
    peer::Peers,
    pending_proposals::{Caller, EntryState, PendingEntry, PendingProposals},
    types::Proposal,
};

/// A command, and the caller that waits for its response.
struct QueuedCommand<A> {
    command: Bytes,
    caller: Caller<A>,
    /// The command's share of `queue_bytes_max`, released when this is dropped.
    _queue_bytes: OwnedSemaphorePermit,
}

/// The queue of commands, bounded in number and in bytes.
pub(crate) struct ProposalQueue<A> {
    commands: mpsc::Sender<QueuedCommand<A>>,
    free_bytes: Arc<Semaphore>,
    command_bytes_max: usize,
    request_timeout: Duration,
}

impl<A> ProposalQueue<A> {
    /// Adds a command if there is capacity, and returns the receiver of its response. The caller waits until
    /// `deadline`, and at most for `request_timeout`.
    pub(crate) fn add(
        &self,
        command: Bytes,
        deadline: Option<Instant>,
    ) -> Result<oneshot::Receiver<Result<A, ProposeError>>, ProposeError> {
        let too_large = ProposeError::TooLarge { bytes: command.len(), bytes_max: self.command_bytes_max };
        let bytes = u32::try_from(command.len()).ok().filter(|_| command.len() <= self.command_bytes_max);
        let queue_bytes = Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes.ok_or(too_large)?);
        let queue_bytes = queue_bytes.map_err(|_| ProposeError::Busy)?;
        let latest = Instant::now() + self.request_timeout;
        let (caller, response) = Caller::new(deadline.map_or(latest, |deadline| deadline.min(latest)));
        match self.commands.try_send(QueuedCommand { command, caller, _queue_bytes: queue_bytes }) {
            Ok(()) => Ok(response),
            Err(TrySendError::Full(_)) => Err(ProposeError::Busy),
            Err(TrySendError::Closed(_)) => Err(ProposeError::Stopped),
        }
    }
}

/// Batches queued commands into entries until it is stopped.
pub(crate) struct Batcher<A> {
    raft: Openraft,
    queue: mpsc::Receiver<QueuedCommand<A>>,
    /// The next command, already taken from the queue to check its deadline.
    first_queued: Option<QueuedCommand<A>>,
    pending: Arc<PendingProposals<A>>,
    leadership: watch::Receiver<Leadership>,
    member_state: Arc<MemberState>,
    limits: BatcherLimits,
    slots: Arc<Semaphore>,
    leader_connection: LeaderConnection,
    retention: Retention,
    /// Number of the next entry.
    sequence: u64,
    /// Entries that may have to be sent again, with the time when they were batched, by sequence.
    in_flight: BTreeMap<u64, (Proposal, Instant)>,
    /// Entries to retry, by sequence.
    retries: VecDeque<u64>,
    /// When to send the entries in `retries` again. It is delayed if the current leader rejected them.
    retry_at: Instant,
    /// Results of the entries that were given to openraft.
    write_results: FuturesUnordered<BoxFuture<'static, WriteResult>>,
}

/// What openraft did with an entry.
struct WriteResult {
    sequence: u64,
    /// The term that the entry was written for.
    term: u64,
    /// The entry was certainly not appended.
    rejected: bool,
}

#[derive(Clone, Copy)]
struct BatcherLimits {
    entry_commands_max: usize,
    entry_bytes_max: usize,
    entries_in_flight_max: u32,
    request_timeout: Duration,
    /// Backoff before an entry that a leader rejected is retried.
    retry_backoff: Duration,
    /// How long a shutdown waits for entries in flight.
    drain: Duration,
}

impl BatcherLimits {
    fn of(config: &Config) -> Self {
        Self {
            entry_commands_max: config.entry_commands_max,
            entry_bytes_max: config.entry_bytes_max,
            entries_in_flight_max: config.entries_in_flight_max,
            request_timeout: config.request_timeout,
            retry_backoff: config.heartbeat,
            drain: config.election_timeout,
        }
    }
}

/// The contents of the next entry.
struct NextEntry<A> {
    commands: Vec<Bytes>,
    pending_entry: PendingEntry<A>,
}

impl<A: Send + 'static> Batcher<A> {
    pub(crate) fn new(
        config: &Config,
        raft: Openraft,
        pending: Arc<PendingProposals<A>>,
        leadership: watch::Receiver<Leadership>,
        member_state: Arc<MemberState>,
        peers: Arc<Peers>,
    ) -> (ProposalQueue<A>, Self) {
        let (commands, queue) = mpsc::channel(config.queue_commands_max);
        let free_bytes = Arc::new(Semaphore::new(config.queue_bytes_max));
        let limits = BatcherLimits::of(config);
        let command_bytes_max = config.command_bytes_max;
        let request_timeout = limits.request_timeout;
        let sender = ProposalQueue { commands, free_bytes, command_bytes_max, request_timeout };
        let batcher = Self {
            raft,
            queue,
            first_queued: None,
            pending,
            leadership,
            member_state,
            limits,
            slots: Arc::new(Semaphore::new(limits.entries_in_flight_max as usize)),
            retention: peers.retention.clone(),
            leader_connection: LeaderConnection::new(
                peers,
                limits.entries_in_flight_max as usize * 2,
                config.heartbeat,
            ),
            sequence: 0,
            in_flight: BTreeMap::new(),
            retries: VecDeque::new(),
            retry_at: Instant::now(),
            write_results: FuturesUnordered::new(),
        };
        (sender, batcher)
    }

    /// Runs until `stop`. Then rejects what is still queued, and waits for the entries in flight.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        self.follow_leader();
        let mut timeout_check = tokio::time::interval((self.limits.request_timeout / 4).max(Duration::from_millis(1)));
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(result) = self.write_results.next() => self.on_write_result(&result),
                Ok(()) = self.leadership.changed() => self.follow_leader(),
                () = self.pending.lost() => self.retry_lost(),
                outcome = self.leader_connection.next() => self.on_forward_outcome(outcome),
                _ = timeout_check.tick() => self.fail_timed_out(),
                () = tokio::time::sleep_until(self.retry_at), if self.leader_connection.is_connected() && !self.retries.is_empty() => {
                    self.send_retries().await;
                }
                entry = next_entry(&mut self.first_queued, &mut self.queue, &self.slots, self.limits),
                    if self.leader_connection.is_connected() =>
                {
                    match entry {
                        Some(entry) => self.submit(entry).await,
                        None => break,
                    }
                }
            }
        }
        self.drain().await;
    }

    async fn submit(&mut self, entry: NextEntry<A>) {
        let NextEntry { commands, pending_entry } = entry;
        if commands.is_empty() {
            return;
        }
        while let Some(first) = self.in_flight.first_entry()
            && self.pending.entry_state(*first.key()) == EntryState::Completed
        {
            first.remove();
        }
        self.sequence += 1;
        let sequence = self.sequence;
        self.pending.add(sequence, pending_entry);
        let proposal = Proposal { id: self.pending.id(sequence), commands: commands.into() };
        self.in_flight.insert(sequence, (proposal, Instant::now()));
        self.send(sequence).await;
    }

    /// Sends an entry to the leader, or keeps it for later if there is no leader.
    async fn send(&mut self, sequence: u64) {
        let Some((proposal, _)) = self.in_flight.get(&sequence) else { return };
        let Some(term) = self.leader_connection.term() else { return self.retries.push_back(sequence) };
        match self.pending.send(sequence, term) {
            EntryState::Sent(_) => {}
            EntryState::Unsent => return self.retry_later(sequence),
            EntryState::Completed => return drop(self.in_flight.remove(&sequence)),
        }
        match self.leader_connection.send(proposal, || self.pending.deadline(sequence)) {
            SendOutcome::Forwarded => {}
            SendOutcome::Local if self.retention.is_full() => self.on_rejected(sequence, term),
            SendOutcome::Local => self.write(sequence, proposal.clone(), term).await,
            SendOutcome::Failed => self.on_rejected(sequence, term),
        }
    }

    async fn write(&mut self, sequence: u64, proposal: Proposal, term: u64) {
        let (responder, result) = ProgressResponder::complete_only();
        let write = self.raft.write(proposal).with_leader(CommittedLeaderId::new(term)).responder(responder);
        if write.await.is_err() {
            self.in_flight.remove(&sequence);
            self.pending.fail(sequence, &ProposeError::Stopped);
            return;
        }
        self.write_results
            .push(Box::pin(async move { WriteResult { sequence, term, rejected: is_rejected(&result.await) } }));
    }

    /// Handles openraft's result for an entry. A success needs no action, because the apply thread sends the results to
    /// the callers.
    fn on_write_result(&mut self, result: &WriteResult) {
        if result.rejected {
            self.on_rejected(result.sequence, result.term);
        }
    }

    /// Handles what the leader, another member, reports about an entry.
    fn on_forward_outcome(&mut self, outcome: Option<(u64, ForwardOutcome)>) {
        if let (Some((sequence, ForwardOutcome::Refused)), Some(term)) = (outcome, self.leader_connection.term()) {
            self.on_rejected(sequence, term);
        }
        if Bug::ForwardedTwice.is_injected() && outcome.is_none() {
            for sequence in self.in_flight.keys().copied().collect::<Vec<_>>() {
                if let EntryState::Sent(term) = self.pending.entry_state(sequence) {
                    self.on_rejected(sequence, term);
                }
            }
        }
    }

    /// The leader of `term` did not append the entry. It may have a successor, or may accept the entry later.
    fn on_rejected(&mut self, sequence: u64, term: u64) {
        if self.pending.not_appended(sequence, term) {
            self.retry_later(sequence);
        }
    }

    fn retry_later(&mut self, sequence: u64) {
        self.retries.push_back(sequence);
        self.retry_at = Instant::now() + self.limits.retry_backoff;
    }

    /// Retries entries that an earlier leader lost: a later leader is active, and its log does not have them.
    fn retry_lost(&mut self) {
        self.remove_completed();
        let lost = self.in_flight.keys().filter(|sequence| self.pending.entry_state(**sequence) == EntryState::Unsent);
        let lost: Vec<u64> = lost.copied().filter(|sequence| !self.retries.contains(sequence)).collect();
        self.retries.extend(lost);
    }

    async fn send_retries(&mut self) {
        for sequence in std::mem::take(&mut self.retries) {
            self.drop_expired(sequence);
            self.send(sequence).await;
        }
    }

    /// Removes commands whose callers have cancelled or timed out from an entry that no leader has.
    fn drop_expired(&mut self, sequence: u64) {
        let Some(retained) = self.pending.drop_expired(sequence, Instant::now()) else { return };
        if let Some((proposal, _)) = self.in_flight.get_mut(&sequence) {
            proposal.commands = retained.into_iter().map(|position| proposal.commands[position].clone()).collect();
        }
    }

    /// Connects to the current leader.
    fn follow_leader(&mut self) {
        let now = *self.leadership.borrow_and_update();
        if self.leader_connection.follow(now, self.member_state.member()) {
            self.retry_at = Instant::now();
        }
    }

    fn remove_completed(&mut self) {
        let pending = &self.pending;
        self.in_flight.retain(|sequence, _| pending.entry_state(*sequence) != EntryState::Completed);
    }

    /// Fails the callers that have waited for `request_timeout`.
    fn fail_timed_out(&mut self) {
        self.remove_completed();
        let cutoff = Instant::now().checked_sub(self.limits.request_timeout);
        let Some(cutoff) = cutoff else { return };
        for (sequence, _) in self.in_flight.iter().filter(|(_, (_, since))| *since < cutoff) {
            let unsent = self.pending.entry_state(*sequence) == EntryState::Unsent;
            self.pending.fail(*sequence, if unsent { &ProposeError::NoLeader } else { &ProposeError::Unknown });
        }
        self.remove_completed();
        let in_flight = &self.in_flight;
        self.retries.retain(|sequence| in_flight.contains_key(sequence));
        if !self.leader_connection.is_connected() {
            self.fail_expired_in_queue();
        }
    }

    /// Fails the callers at the head of the queue whose deadline has passed. The others keep their order.
    fn fail_expired_in_queue(&mut self) {
        let now = Instant::now();
        while let Some(queued) = self.first_queued.take().or_else(|| self.queue.try_recv().ok()) {
            if !queued.caller.has_expired(now) {
                self.first_queued = Some(queued);
                return;
            }
            queued.caller.reply(Err(ProposeError::NoLeader));
        }
    }

    async fn drain(mut self) {
        self.queue.close();
        while let Some(queued) = self.first_queued.take().or_else(|| self.queue.try_recv().ok()) {
            queued.caller.reply(Err(ProposeError::Stopped));
        }
        let slots = Arc::clone(&self.slots);
        let idle = tokio::time::timeout(self.limits.drain, slots.acquire_many(self.limits.entries_in_flight_max));
        tokio::pin!(idle);
        loop {
            // Entries that were not appended are not sent again.
            for sequence in self.retries.drain(..) {
                self.pending.fail(sequence, &ProposeError::Stopped);
            }
            tokio::select! {
                biased;
                Some(result) = self.write_results.next() => self.on_write_result(&result),
                outcome = self.leader_connection.next() => self.on_forward_outcome(outcome),
                () = self.pending.lost() => self.retry_lost(),
                _ = &mut idle => return,
            }
        }
    }
}

/// The next entry: all queued commands within the limits, as soon as there is a command and a free slot. `None` when
/// the queue is closed. Cancel-safe.
async fn next_entry<A>(
    first_queued: &mut Option<QueuedCommand<A>>,
    queue: &mut mpsc::Receiver<QueuedCommand<A>>,
    slots: &Arc<Semaphore>,
    limits: BatcherLimits,
) -> Option<NextEntry<A>> {
    let slot = Arc::clone(slots).acquire_owned().await.ok()?;
    let mut next = match first_queued.take() {
        Some(queued) => Some(queued),
        None => Some(queue.recv().await?),
    };
    let mut commands = Vec::new();
    let mut callers = Vec::new();
    let mut bytes = 0;
    let now = Instant::now();
    while let Some(QueuedCommand { command, caller, .. }) = next.take() {
        // The command of a caller that has cancelled or timed out can be dropped, because nothing was acknowledged to
        // it.
        if caller.has_expired(now) {
            caller.reply(Err(ProposeError::Expired));
        } else {
            bytes += command.len();
            commands.push(command);
            callers.push(caller);
        }
        if commands.len() < limits.entry_commands_max && bytes < limits.entry_bytes_max {
            next = queue.try_recv().ok();
        }
    }
    Some(NextEntry { commands, pending_entry: PendingEntry { callers, slot, term: None } })
}

/// Whether openraft has certainly not appended the entry. openraft returns `ForwardToLeader` only for an entry that it
/// did not append.
pub(crate) fn is_rejected<T, R, E>(result: &Result<Result<T, ClientWriteError<R>>, E>) -> bool
where
    R: openraft::RaftTypeConfig,
{
    matches!(result, Ok(Err(ClientWriteError::ForwardToLeader(_))))
}
