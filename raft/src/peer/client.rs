//! The client side of calls to other members.
//!
//! Owns: the channels, one for each member and connection class.
//!
//! - A member's address comes from the latest membership in the log, which is read at each call.
//! - A channel is dialed when it is first needed, and again when the member's URLs change.
//! - This member stops if another member's rejection requires it.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use engine::ExecutionMode;
use futures_util::Stream;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use proto::peer::{self as pb, peer_client::PeerClient};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use tonic::{Code, Request, Response, Status, Streaming, transport::Channel};

use super::{
    KnownPeers, ReplicationStalls,
    rejection::{StopReason, stop_reason},
    wire,
};
use crate::{
    Config, ConnectionClass, Dialer, MemberId, MembershipChangeError, Node, ReadError, codec,
    log::Retention,
    types::{Proposal, ServerMetrics, Types},
};

/// Longest message from another member: a full entry, and one command beyond its limit.
pub(crate) fn message_bytes_max(config: &Config) -> usize {
    const OVERHEAD_BYTES: usize = 1 << 20;
    let entries = config.append_bytes_max.max(config.entry_bytes_max + config.command_bytes_max);
    let commands = config.entry_commands_max * size_of::<u32>();
    entries.max(Config::SNAPSHOT_CHUNK_BYTES_MAX) + commands + OVERHEAD_BYTES
}

/// Calls to the other members. Shared.
pub(crate) struct Peers {
    pub(crate) known: Arc<KnownPeers>,
    pub(crate) config: Config,
    pub(crate) stalls: ReplicationStalls,
    pub(crate) retention: Retention,
    /// Where snapshots are read and written.
    pub(crate) execution_mode: ExecutionMode,
    dialer: Arc<dyn Dialer>,
    channels: Mutex<BTreeMap<(u64, ConnectionClass), DialedChannel>>,
    /// openraft's metrics, which have the latest membership. Set once openraft has started.
    server: OnceLock<ServerMetrics>,
}

/// A channel, and the URLs that it was dialed with.
struct DialedChannel {
    urls: Vec<String>,
    channel: Channel,
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// There is no connection, or the member rejected the call.
    #[error("member {member}: {reason}")]
    Unreachable { member: MemberId, reason: String },
    /// There was no response in time.
    #[error("member {member}: no response within {deadline:?}")]
    Timeout { member: MemberId, deadline: Duration },
}

/// The response to a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PingReply {
    pub(crate) round_trip: Duration,
    pub(crate) applied_index: u64,
}

/// An open stream of proposals to the leader of one term.
pub(crate) struct ProposalStream {
    pub(crate) term: u64,
    /// When opening the stream began. Deadlines are sent relative to this, and the leader counts them from when it saw
    /// the stream open.
    opened: Instant,
    proposals: mpsc::Sender<pb::ForwardRequest>,
    outcomes: Streaming<pb::ForwardResponse>,
}

/// An open stream of read index requests to a leader. The next one is sent only after the response.
pub(crate) struct ReadIndexStream {
    leader: MemberId,
    next: mpsc::Sender<pb::ReadIndexRequest>,
    responses: Streaming<pb::ReadIndexResponse>,
}

impl Peers {
    pub(crate) fn new(
        known_peers: Arc<KnownPeers>,
        config: Config,
        retention: Retention,
        (dialer, execution_mode): (Arc<dyn Dialer>, ExecutionMode),
    ) -> Self {
        let stalls = ReplicationStalls::new(config.election_timeout);
        Self {
            known: known_peers,
            config,
            stalls,
            retention,
            execution_mode,
            dialer,
            channels: Mutex::default(),
            server: OnceLock::new(),
        }
    }

    /// Takes the addresses of members from `server`. openraft needs its network first, so [`Self::new`] cannot do this.
    pub(crate) fn follow_membership(&self, server: ServerMetrics) {
        self.server.get_or_init(|| server);
    }

    /// The member's record in the latest membership. Waits briefly for an unknown member, because openraft calls a new
    /// member before it publishes the membership.
    async fn node(&self, member: u64) -> Option<Node> {
        let mut server = self.server.get()?.clone();
        let published = async move {
            loop {
                let node = server.borrow_watched().membership_config.get_node(&member).cloned();
                if node.is_some() || server.changed().await.is_err() {
                    return node;
                }
            }
        };
        timeout(self.config.heartbeat, published).await.ok()?
    }

    /// A client for `member` at its current address.
    pub(super) async fn client(&self, member: u64, class: ConnectionClass) -> Result<PeerClient<Channel>, CallError> {
        let unreachable = |reason: String| CallError::Unreachable { member: MemberId(member), reason };
        let node = self.node(member).await.unwrap_or_default();
        let mut channels = self.channels.lock();
        let channel = match channels.get(&(member, class)) {
            Some(DialedChannel { urls, channel }) if *urls == node.peer_urls => channel.clone(),
            _ => {
                let dialed = self.dialer.dial(MemberId(member), &node, class);
                let channel = dialed.map_err(|error| unreachable(error.to_string()))?;
                channels.insert((member, class), DialedChannel { urls: node.peer_urls, channel: channel.clone() });
                channel
            }
        };
        drop(channels);
        let bytes_max = message_bytes_max(&self.config);
        Ok(PeerClient::new(channel).max_decoding_message_size(bytes_max).max_encoding_message_size(usize::MAX))
    }

    /// Waits for a response until `deadline`, and handles a rejection.
    pub(super) async fn await_response<T>(
        &self,
        member: u64,
        deadline: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, CallError> {
        match timeout(deadline, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.call_error(member, &status)),
            Err(_) => Err(CallError::Timeout { member: MemberId(member), deadline }),
        }
    }

    /// The error of a failed call. Stops this member if the rejection requires it.
    pub(super) fn call_error(&self, member: u64, status: &Status) -> CallError {
        let id = MemberId(member);
        match stop_reason(status) {
            Some(StopReason::LostData) => {
                self.known.stop_data_lost(&format!("member {id} reports: {}", status.message()));
            }
            Some(StopReason::Removed) => self.known.stop_removed(),
            Some(StopReason::TooOld(version)) => self.known.stop_too_old(version),
            None => {}
        }
        CallError::Unreachable { member: id, reason: status.to_string() }
    }

    pub(super) fn header(&self, member: u64) -> pb::Header {
        self.known.header(member)
    }

    pub(super) async fn vote(
        &self,
        member: u64,
        request: &VoteRequest<Types>,
        is_pre_vote: bool,
        deadline: Duration,
    ) -> Result<VoteResponse<Types>, CallError> {
        let mut client = self.client(member, ConnectionClass::Heartbeat).await?;
        let request = wire::vote_request_to_wire(self.header(member), request);
        let response = if is_pre_vote {
            self.await_response(member, deadline, client.pre_vote(request)).await?
        } else {
            self.await_response(member, deadline, client.vote(request)).await?
        };
        wire::vote_response_from_wire(response).map_err(|error| invalid(member, &error))
    }

    pub(super) async fn transfer(
        &self,
        member: u64,
        request: &TransferLeaderRequest<Types>,
        deadline: Duration,
    ) -> Result<(), CallError> {
        let mut client = self.client(member, ConnectionClass::Heartbeat).await?;
        let request = wire::transfer_to_wire(self.header(member), request);
        let response = self.await_response(member, deadline, client.transfer_leader(request)).await?;
        if response.refused.is_empty() {
            Ok(())
        } else {
            Err(CallError::Unreachable { member: MemberId(member), reason: response.refused })
        }
    }

    /// Calls `Ping`: both sides exchange their boot histories, and the response has the callee's records of the other
    /// members.
    pub(super) async fn ping(&self, member: u64, deadline: Duration) -> Result<PingReply, CallError> {
        let mut client = self.client(member, ConnectionClass::Heartbeat).await?;
        let request = pb::PingRequest { header: Some(self.header(member)) };
        let started = Instant::now();
        let response = self.await_response(member, deadline, client.ping(request)).await?;
        let round_trip = started.elapsed();
        let to_call_error = |error| invalid(member, &error);
        let known = response.known.iter().map(|known| Ok((known.member, wire::last_seen_from_wire(known)?)));
        let known: BTreeMap<_, _> = known.collect::<Result<_, _>>().map_err(to_call_error)?;
        let own = known.get(&member).ok_or(wire::InvalidMessage::Missing("disk")).map_err(to_call_error)?;
        let history = wire::boot_history_from_wire(own.disk, &response.boot_ids, response.log_end_at_start)
            .map_err(to_call_error)?;
        let checked = self.known.check_and_persist(member, &history).await;
        checked
            .map_err(|rejection| CallError::Unreachable { member: MemberId(member), reason: rejection.to_string() })?;
        self.known.merge(member, known).await;
        self.known.check_ping_release(member, &response);
        Ok(PingReply { round_trip, applied_index: response.applied_index })
    }

    /// Whether an earlier boot of a member, identified by its boot ID, is still running at the member's address. The
    /// later boot waits for this check, so the check has a shorter timeout than that boot's ping.
    pub(crate) async fn is_running(&self, member: u64, boot_id: u64) -> bool {
        let Ok(mut client) = self.client(member, ConnectionClass::Heartbeat).await else { return false };
        let response = timeout(self.config.election_timeout * 3 / 4, client.identify(pb::IdentifyRequest {})).await;
        let is_same_boot = |there: pb::IdentifyResponse| {
            (there.cluster, there.member, there.boot_id) == (self.config.cluster.0, member, boot_id)
        };
        response.is_ok_and(|response| response.is_ok_and(|response| is_same_boot(response.into_inner())))
    }

    /// Requests the read index from the leader. `term` is the term in which this member voted for the leader. `open` is
    /// the stream of the last request, and keeps the stream for the next one.
    pub(crate) async fn read_index(
        &self,
        open: &mut Option<ReadIndexStream>,
        (leader, term): (MemberId, Option<u64>),
        deadline: Duration,
    ) -> Result<u64, ReadError> {
        let request = pb::ReadIndexRequest { header: None, term: term.unwrap_or(0) };
        let reusable_stream = open.take().filter(|stream| stream.leader == leader);
        let call = async {
            let result = match reusable_stream {
                Some(stream) => stream.request(request.clone()).await,
                None => Err(stream_ended()),
            };
            let result = match result {
                // The stream may have broken since the last request, so the request is repeated on a new stream.
                Err(status) if status.code() != Code::DeadlineExceeded => self.open_read_index(leader, request).await,
                result => result,
            };
            match result {
                // A timeout means that the member is the leader, but has no quorum.
                Err(status) if status.code() == Code::DeadlineExceeded => Ok(Response::new(None)),
                result => result.map(|result| Response::new(Some(result))),
            }
        };
        let result = self.await_response(leader.0, deadline, call).await.map_err(|_| ReadError::NoLeader)?;
        let (index, reusable_stream) = result.ok_or(ReadError::NoQuorum)?;
        *open = Some(reusable_stream);
        Ok(index)
    }

    /// Opens a stream with a first request. The stream is returned for the next request.
    async fn open_read_index(
        &self,
        leader: MemberId,
        request: pb::ReadIndexRequest,
    ) -> Result<(u64, ReadIndexStream), Status> {
        let client = self.client(leader.0, ConnectionClass::Log).await;
        let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
        let (next, queue) = mpsc::channel(1);
        let opening = pb::ReadIndexRequest { header: Some(self.header(leader.0)), ..request };
        let mut responses = client.read_index(opened_by(opening, queue)).await?.into_inner();
        let index = next_index(&mut responses).await?;
        Ok((index, ReadIndexStream { leader, next, responses }))
    }

    /// Forwards a membership change to the leader.
    pub(crate) async fn change(
        &self,
        leader: MemberId,
        change: pb::change_request::Change,
        deadline: Duration,
    ) -> Result<u64, MembershipChangeError> {
        use pb::change_response::Outcome;
        let mut client =
            self.client(leader.0, ConnectionClass::Log).await.map_err(|_| MembershipChangeError::NoLeader)?;
        let request = pb::ChangeRequest { header: Some(self.header(leader.0)), change: Some(change) };
        match self.await_response(leader.0, deadline, client.change(request)).await.map(|response| response.outcome) {
            Ok(Some(Outcome::Index(index))) => Ok(index),
            Ok(Some(Outcome::Rejection(rejection))) => Err(wire::rejection_from_wire(rejection)),
            Ok(None) | Err(_) => Err(MembershipChangeError::Unknown),
        }
    }

    /// Opens a stream of proposals to the leader of `term`, with capacity for `entries_max` entries.
    pub(crate) async fn forward(
        self: Arc<Self>,
        leader: MemberId,
        term: u64,
        entries_max: usize,
    ) -> Result<ProposalStream, CallError> {
        let mut client = self.client(leader.0, ConnectionClass::Log).await?;
        let (proposals, queue) = mpsc::channel(entries_max + 1);
        let opening = pb::ForwardRequest { header: Some(self.header(leader.0)), term, ..pb::ForwardRequest::default() };
        let opened = Instant::now();
        let call = client.forward(with_progress(opened_by(opening, queue)));
        let outcomes = self.await_response(leader.0, self.config.election_timeout, call).await?;
        Ok(ProposalStream { term, opened, proposals, outcomes })
    }
}

impl ProposalStream {
    /// Sends a proposal that must not be appended after `deadline`. Returns `false` if the stream is broken or full.
    pub(crate) fn send(&self, proposal: &Proposal, deadline: Option<Instant>) -> bool {
        let proposal = codec::encode_proposal(proposal);
        let deadline_us = deadline.map_or(0, |deadline| wire::deadline_to_wire(self.opened, deadline));
        self.proposals.try_send(pb::ForwardRequest { proposal, deadline_us, ..pb::ForwardRequest::default() }).is_ok()
    }

    /// The next outcome and the entry's sequence number. `None` when the stream is broken.
    pub(crate) async fn next(&mut self) -> Option<(u64, pb::ForwardOutcome)> {
        let response = self.outcomes.message().await.ok()??;
        // A progress report has the outcome `Unknown`, which needs no action.
        Some((response.sequence, response.outcome()))
    }
}

impl ReadIndexStream {
    async fn request(mut self, request: pb::ReadIndexRequest) -> Result<(u64, Self), Status> {
        self.next.send(request).await.map_err(|_| stream_ended())?;
        Ok((next_index(&mut self.responses).await?, self))
    }
}

async fn next_index(responses: &mut Streaming<pb::ReadIndexResponse>) -> Result<u64, Status> {
    Ok(responses.message().await?.ok_or_else(stream_ended)?.index)
}

fn stream_ended() -> Status {
    Status::unavailable("the stream has ended")
}

/// The metadata by which a caller asks for progress reports. A member of 0.5 would take one for an invalid response.
pub(crate) const PROGRESS_KEY: &str = "meshstore-progress";

/// A request whose responder sends an empty message whenever a part of a long message has arrived.
pub(super) fn with_progress<T>(messages: T) -> Request<T> {
    let mut request = Request::new(messages);
    request.metadata_mut().insert(PROGRESS_KEY, tonic::metadata::MetadataValue::from_static("1"));
    request
}

/// The request that opens a stream, followed by those in `queue`.
fn opened_by<T: Send + 'static>(opening: T, queue: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send + 'static {
    futures_util::stream::unfold((Some(opening), queue), |(opening, mut queue)| async move {
        match opening {
            Some(opening) => Some((opening, (None, queue))),
            None => queue.recv().await.map(|request| (request, (None, queue))),
        }
    })
}

pub(super) fn invalid(member: u64, error: &wire::InvalidMessage) -> CallError {
    CallError::Unreachable { member: MemberId(member), reason: format!("its response is invalid: {error}") }
}
