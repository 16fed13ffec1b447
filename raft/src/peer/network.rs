//! The network that openraft sends its requests on.
//!
//! - Entries are sent on one pipelined stream for each session. openraft gets the outcomes in order.
//! - If a member does not respond for two election timeouts, it is considered unreachable, and a new stream is opened.
//!   Its progress reports count as responses, so a slow link has as long as it needs.
//! - A stream is ended when its member has fallen too far behind. openraft then purges the log, and sends a snapshot.
//! - A member that lost entries which it had acknowledged to the leader of this term is also considered unreachable. It
//!   cannot be trusted with further entries, and openraft assumes that this never happens.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::BoxStream};
use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{
    client::{CallError, Peers, invalid, with_progress},
    snapshot_sender::SnapshotSender,
    wire,
};
use crate::{
    ConnectionClass, MemberId, Node,
    apply::ApplyHandle,
    boot_history::AcknowledgedEntry,
    types::{LogId, Snapshot, SnapshotContent, Types, Vote},
};

/// The result of an append request, and the boot count of the member that responded.
type Outcome = (u64, AppendResult<Types>);
type Outcomes<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

/// Creates the connections to members.
pub(crate) struct Network {
    peers: Arc<Peers>,
    apply_handle: ApplyHandle,
    acknowledged: Arc<MatchedLogIds>,
}

/// What the last request to a member contained.
#[derive(Clone, Copy, Debug)]
struct RequestState {
    term: u64,
    committed: Option<LogId>,
    /// The last entry that the member had acknowledged in this term before the call began. A later acknowledgement may
    /// overtake the call's response, so only a conflict with this entry proves that the member lost data.
    acknowledged: Option<LogId>,
}

/// The last entry that each member has acknowledged, and the term of the leader it responded to.
#[derive(Debug, Default)]
struct MatchedLogIds(Mutex<BTreeMap<u64, (u64, Option<LogId>)>>);

impl MatchedLogIds {
    fn record(&self, member: u64, term: u64, matched: Option<LogId>) {
        let mut members = self.0.lock();
        let (of_term, highest) = members.entry(member).or_default();
        match term.cmp(of_term) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => *highest = matched.max(*highest),
            std::cmp::Ordering::Greater => (*of_term, *highest) = (term, matched),
        }
    }

    /// The state of a call to `member` that begins with `request`.
    fn request_state(&self, member: u64, request: &AppendEntriesRequest<Types>) -> RequestState {
        let term = request.vote.leader_id.term;
        let (of_term, highest) = self.0.lock().get(&member).copied().unwrap_or_default();
        RequestState { term, committed: request.leader_commit, acknowledged: highest.filter(|_| of_term == term) }
    }
}

impl Network {
    pub(crate) fn new(peers: Arc<Peers>, apply_handle: ApplyHandle) -> Self {
        Self { peers, apply_handle, acknowledged: Arc::default() }
    }

    fn connection(&self, target: u64, class: ConnectionClass) -> MemberConnection {
        let peers = Arc::clone(&self.peers);
        let acknowledged = Arc::clone(&self.acknowledged);
        let snapshot_sender = SnapshotSender::new(self.apply_handle.clone());
        MemberConnection { peers, acknowledged, target, class, snapshot_sender }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = MemberConnection;

    async fn new_client(&mut self, target: u64, _node: &Node) -> MemberConnection {
        self.connection(target, ConnectionClass::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &Node) -> MemberConnection {
        self.connection(target, ConnectionClass::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, _node: &Node) -> MemberConnection {
        self.connection(target, ConnectionClass::Snapshots)
    }
}

/// The connection to one member on one connection class.
pub(crate) struct MemberConnection {
    peers: Arc<Peers>,
    acknowledged: Arc<MatchedLogIds>,
    target: u64,
    class: ConnectionClass,
    snapshot_sender: SnapshotSender,
}

impl MemberConnection {
    /// Records what the member has acknowledged. If it lost some of that, openraft sees an unreachable member.
    fn check_outcome(
        &self,
        request_state: &RequestState,
        (boot_count, result): Outcome,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let known_peers = &self.peers.known;
        match &result {
            Ok(matched) => {
                self.acknowledged.record(self.target, request_state.term, *matched);
                if let Some(acknowledged) = (*matched).min(request_state.committed) {
                    known_peers
                        .record_acknowledged(self.target, AcknowledgedEntry { boot_count, log_id: acknowledged });
                }
            }
            Err(AppendError::Conflict { log_id: at, .. }) if Some(*at) <= request_state.acknowledged => {
                known_peers.report_lost_entries(self.target, at);
                let reason = "it lost entries that it had acknowledged".to_owned();
                return Err(rpc_error(&CallError::Unreachable { member: MemberId(self.target), reason }));
            }
            Err(_) => {}
        }
        Ok(result)
    }

    /// Sends one append request without a stream.
    async fn append_once(&self, request: AppendEntriesRequest<Types>) -> Result<AppendResult<Types>, RPCError<Types>> {
        let request_state = self.acknowledged.request_state(self.target, &request);
        let mut client = self.peers.client(self.target, self.class).await.map_err(|error| rpc_error(&error))?;
        let request = wire::append_to_wire(Some(self.peers.header(self.target)), &request);
        // Reads wait for heartbeats, so a response must count even if it takes longer than a heartbeat interval.
        let deadline = self.peers.config.election_timeout;
        let response = self.peers.await_response(self.target, deadline, client.heartbeat(request)).await;
        let outcome = self.outcome(response.map_err(|error| rpc_error(&error))?)?;
        self.check_outcome(&request_state, outcome)
    }

    fn outcome(&self, response: proto::peer::AppendResponse) -> Result<Outcome, RPCError<Types>> {
        let boot_count = response.boot_count;
        let result = wire::append_result_from_wire(response);
        Ok((boot_count, result.map_err(|error| rpc_error(&invalid(self.target, &error)))?))
    }

    async fn stream<S>(
        &self,
        input: S,
    ) -> Result<impl Stream<Item = Result<Outcome, RPCError<Types>>> + Send + '_, RPCError<Types>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let deadline = self.peers.config.election_timeout;
        let mut client = self.peers.client(self.target, self.class).await.map_err(|error| rpc_error(&error))?;
        // The index after the last sent entry.
        let sent = Arc::new(AtomicU64::new(0));
        let stop = CancellationToken::new();
        let header = Some(self.peers.header(self.target));
        let opening =
            proto::peer::AppendRequest { header, skip_duplicates: true, ..proto::peer::AppendRequest::default() };
        let requests = {
            let sent = Arc::clone(&sent);
            input.map(move |request| {
                if let Some(last) = request.entries.last() {
                    sent.store(last.log_id.index + 1, Ordering::Relaxed);
                }
                wire::append_to_wire(None, &request)
            })
        };
        // The connection's task owns the input, and must release it when the outcomes are dropped.
        let requests = requests.take_until(stop.clone().cancelled_owned());
        let requests = futures_util::stream::once(async { opening }).chain(requests);
        let outcomes = self
            .peers
            .await_response(self.target, deadline, client.append(with_progress(requests)))
            .await
            .map_err(|error| rpc_error(&error))?;
        // The index after the last entry that the member has. `None` until it has responded.
        let matched = None;
        let state = (outcomes, sent, matched, Some(stop.drop_guard()));
        Ok(futures_util::stream::unfold(state, move |(mut outcomes, sent, matched, guard)| async move {
            let guard = guard?;
            let next = loop {
                match tokio::time::timeout(deadline * 2, outcomes.message()).await {
                    Ok(Ok(Some(progress))) if progress == proto::peer::AppendResponse::default() => {}
                    Ok(next) => break next,
                    Err(_) if matched.is_some_and(|matched| sent.load(Ordering::Relaxed) <= matched) => {}
                    Err(_) => {
                        let timed_out = CallError::Timeout { member: MemberId(self.target), deadline: deadline * 2 };
                        return Some((Err(rpc_error(&timed_out)), (outcomes, sent, matched, None)));
                    }
                }
            };
            let outcome = match next {
                Ok(Some(response)) => self.outcome(response),
                Ok(None) => return None,
                Err(status) => Err(rpc_error(&self.peers.call_error(self.target, &status))),
            };
            let guard = outcome.is_ok().then_some(guard);
            let matched = match &outcome {
                Ok((_, Ok(last))) => Some(last.map_or(0, |last| last.index + 1)),
                Ok((_, Err(_))) | Err(_) => matched,
            };
            Some((outcome, (outcomes, sent, matched, guard)))
        }))
    }
}

/// Converts a failed call to openraft's error. openraft backs off before it retries, whichever kind of error it gets.
fn rpc_error(error: &CallError) -> RPCError<Types> {
    match error {
        CallError::Unreachable { .. } => Unreachable::new(error).into(),
        CallError::Timeout { .. } => NetworkError::new(error).into(),
    }
}

impl RaftNetworkV2<Types> for MemberConnection {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.append_once(request).await
    }

    fn stream_append<S>(&mut self, input: S, _option: RPCOption) -> BoxFuture<'_, Result<Outcomes<'_>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        if self.class != ConnectionClass::Heartbeat {
            return self.checked_stream(input).boxed();
        }
        let connection = &*self;
        let outcomes = input.then(move |request| {
            connection.peers.stalls.record(connection.target, &request);
            connection.append_once(request)
        });
        async move { Ok(outcomes.boxed()) }.boxed()
    }

    /// Entries are retried after a heartbeat interval. Snapshots are retried with exponential backoff: a member that
    /// cannot accept a snapshot can rarely do so a moment later.
    fn backoff(&self) -> Option<Backoff> {
        let heartbeat = self.peers.config.heartbeat;
        let doublings_max = if self.class == ConnectionClass::Snapshots { 5 } else { 0 };
        Some(Backoff::new((0..).map(move |failures: u32| heartbeat * (1 << failures.min(doublings_max)))))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.peers.vote(self.target, &request, false, option.soft_ttl()).await.map_err(|error| rpc_error(&error))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.peers.vote(self.target, &request, true, option.soft_ttl()).await.map_err(|error| rpc_error(&error))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        _snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = self.snapshot_sender.send(&self.peers, self.target, vote);
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = sending => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => {
                    tracing::warn!(member = %MemberId(self.target), %error, "cannot send a snapshot");
                    Err(Unreachable::new(&error).into())
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<openraft::raft::TransferLeaderResponse<Types>, RPCError<Types>> {
        self.peers.transfer(self.target, &request, option.soft_ttl()).await.map_err(|error| rpc_error(&error))?;
        Ok(Ok(()))
    }
}

impl MemberConnection {
    /// A stream whose outcomes are checked against what the member acknowledged in the same term.
    ///
    /// It is opened with its first request, because a stream that gets no first response counts as failed.
    async fn checked_stream<S>(&self, mut input: S) -> Result<Outcomes<'_>, RPCError<Types>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let Some(first) = input.next().await else { return Ok(futures_util::stream::empty().boxed()) };
        // A replication session belongs to one leader, so all its requests have the same term.
        let request_state = Arc::new(Mutex::new(self.acknowledged.request_state(self.target, &first)));
        let input = futures_util::stream::iter([first]).chain(input);
        let tracked = {
            let request_state = Arc::clone(&request_state);
            input.inspect(move |request| request_state.lock().committed = request.leader_commit)
        };
        let outcomes = self.stream(tracked).await?;
        let checked = outcomes.map(move |outcome| {
            let request_state = *request_state.lock();
            match self.check_outcome(&request_state, outcome?)? {
                Ok(matched) if self.peers.retention.is_too_far_behind(matched) => {
                    let reason = "it is too far behind for the log".to_owned();
                    Err(rpc_error(&CallError::Unreachable { member: MemberId(self.target), reason }))
                }
                result => Ok(result),
            }
        });
        Ok(checked.boxed())
    }
}
