//! The server side of calls from other members.

mod progress;
mod snapshot_receiver;

use std::sync::Arc;

use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::BoxStream, stream::FuturesUnordered};
use openraft::{
    async_runtime::watch::WatchReceiver, impls::ProgressResponder, raft::AppendEntriesRequest,
    vote::leader_id_std::CommittedLeaderId,
};
use proto::peer::{self as pb, peer_server::Peer};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};
use tonic::{Request, Response, Status, Streaming};
use types::Release;

pub use self::progress::ProgressReports;
pub(crate) use self::snapshot_receiver::{SnapshotOffer, SnapshotSlot};
use crate::{
    Config, Leadership, MemberId, MembershipChangeError, ReadError,
    apply::{Openraft, WeakApplyHandle},
    codec,
    log::LastVote,
    membership_change::{Change, MembershipChanges},
    peer::{
        Peers, Rejection, message_bytes_max,
        wire::{self, InvalidMessage},
    },
    propose::is_rejected,
    read::{ReadWaiter, read_index_with_vote},
    types::{LogId, Proposal, ReceivedSnapshot, Types},
};

/// Proposals of one member that are appended at the same time.
const FORWARDED_MAX: usize = 64;

/// The gRPC service `meshstore.peer.v1.Peer` of one member. Clones share it.
#[derive(Clone)]
pub(crate) struct Service(Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) raft: Openraft,
    pub(crate) last_vote: LastVote,
    pub(crate) apply_handle: WeakApplyHandle,
    pub(crate) peers: Arc<Peers>,
    pub(crate) readers: mpsc::Sender<ReadWaiter>,
    pub(crate) changes: Arc<MembershipChanges>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) applied: watch::Receiver<Option<LogId>>,
    pub(crate) snapshot_slot: SnapshotSlot,
}

impl Service {
    pub(crate) fn new(inner: Inner) -> Self {
        Self(Arc::new(inner))
    }

    /// The tonic service with its message limits.
    pub(crate) fn server(self) -> ProgressReports<pb::peer_server::PeerServer<Self>> {
        let bytes_max = message_bytes_max(&self.0.config);
        let interval = self.0.config.heartbeat;
        let server = pb::peer_server::PeerServer::new(self);
        ProgressReports::new(
            server.max_decoding_message_size(bytes_max).max_encoding_message_size(usize::MAX),
            interval,
        )
    }
}

/// The member that the certificate of a connection belongs to. A listener that verifies certificates adds this to the
/// request's extensions. The service then rejects requests that claim to come from another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthenticatedPeer(pub MemberId);

type Authenticated = Option<AuthenticatedPeer>;

/// Splits a request into its message and the member that its connection authenticated.
fn split_request<T>(request: Request<T>) -> (Authenticated, T) {
    (request.extensions().get().copied(), request.into_inner())
}

fn invalid(error: InvalidMessage) -> Status {
    Rejection::from(error).status()
}

fn stopped<E>(_: E) -> Status {
    Rejection::Stopped.status()
}

impl Inner {
    async fn check_caller(&self, authenticated: Authenticated, header: Option<&pb::Header>) -> Result<u64, Status> {
        if let (Some(AuthenticatedPeer(authenticated)), Some(header)) = (authenticated, header)
            && authenticated.0 != header.sender
        {
            return Err(Status::permission_denied(format!("the certificate belongs to member {authenticated}")));
        }
        if let Some((header, before)) =
            header.and_then(|header| Some((header, self.peers.known.previous_boot_id(header)?)))
            && self.peers.is_running(header.sender, before).await
        {
            let member = MemberId(header.sender);
            let reason = format!("member {member} is already running on another disk: this disk is a copy");
            return Err(Rejection::LostData(reason).status());
        }
        self.peers.known.check_caller(header).await.map_err(|rejection| rejection.status())
    }

    /// Rejects a leader's message. Stops this member if the message is in a newer format.
    fn reject_invalid(&self, rejection: &Rejection) -> Status {
        if let Rejection::Invalid(error) = rejection {
            self.peers.known.stop_if_newer_format(*error);
        }
        rejection.status()
    }

    /// Checks that a candidate or leader sends its own vote.
    fn own_vote(sender: u64, vote: Option<&pb::Vote>) -> Result<(), Status> {
        match vote {
            Some(vote) if vote.member == sender => Ok(()),
            _ => Err(invalid(InvalidMessage::Inconsistent("vote"))),
        }
    }

    async fn vote(&self, request: Request<pb::VoteRequest>, is_pre_vote: bool) -> Result<pb::VoteResponse, Status> {
        let (authenticated, request) = split_request(request);
        let sender = self.check_caller(authenticated, request.header.as_ref()).await?;
        Self::own_vote(sender, request.vote.as_ref())?;
        let is_transfer = request.leadership_transfer;
        let mut request = wire::vote_request_from_wire(&request).map_err(invalid)?;
        if request.vote.committed {
            return Err(invalid(InvalidMessage::Inconsistent("vote")));
        }
        if is_transfer {
            // The leader of the previous term has requested this election. The request must not depose any other
            // leader.
            let term = request.vote.leader_id.term;
            request.leadership_transfer_from = self.last_vote.vote().filter(|vote| vote.leader_id.term + 1 == term);
        }
        let response = if is_pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        response.map(|response| wire::vote_response_to_wire(&response)).map_err(stopped)
    }

    /// Appends a proposal, unless its deadline has passed or the log is full.
    async fn append_proposal(
        &self,
        from: ProposalSource,
        request: pb::ForwardRequest,
    ) -> Result<ProposalOutcome, Status> {
        let ProposalSource { sender, term, opened } = from;
        let proposal = codec::decode_proposal(request.proposal);
        let proposal = proposal.map_err(|error| invalid(InvalidMessage::Corrupt("proposal", error)))?;
        self.check_proposal(sender, &proposal)?;
        let sequence = proposal.id.sequence;
        let outcome = pb::ForwardOutcome::Refused.into();
        let rejection = pb::ForwardResponse { sequence, outcome };
        let deadline = wire::deadline_from_wire(opened, request.deadline_us);
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) || self.peers.retention.is_full() {
            return Ok(std::future::ready(Some(rejection)).boxed());
        }
        let (responder, write_result) = ProgressResponder::complete_only();
        let write = self.raft.write(proposal).with_leader(CommittedLeaderId::new(term)).responder(responder);
        write.await.map_err(stopped)?;
        Ok(write_result.map(move |write_result| is_rejected(&write_result).then_some(rejection)).boxed())
    }

    fn check_proposal(&self, sender: u64, proposal: &Proposal) -> Result<(), Status> {
        let is_from_sender = proposal.id.member == sender;
        let is_within_limits = proposal.commands.len() <= self.config.entry_commands_max
            && proposal.commands.iter().all(|command| command.len() <= self.config.command_bytes_max)
            && proposal.bytes() <= self.config.entry_bytes_max + self.config.command_bytes_max;
        if is_from_sender && is_within_limits { Ok(()) } else { Err(invalid(InvalidMessage::Inconsistent("proposal"))) }
    }

    /// Appends the proposals of a stream, and reports those that were not appended and never will be.
    fn forwarded(
        self: Arc<Self>,
        from: ProposalSource,
        requests: Streaming<pb::ForwardRequest>,
    ) -> impl Stream<Item = Result<pb::ForwardResponse, Status>> {
        let state = (self, Some(requests), FuturesUnordered::<ProposalOutcome>::new());
        futures_util::stream::unfold(state, move |(inner, mut requests, mut write_results)| async move {
            loop {
                let open = requests.is_some() && write_results.len() < FORWARDED_MAX;
                let request = async {
                    match &mut requests {
                        Some(requests) => requests.message().await,
                        None => Ok(None),
                    }
                };
                let request = tokio::select! {
                    biased;
                    Some(rejection) = write_results.next() => match rejection {
                        Some(rejection) => return Some((Ok(rejection), (inner, requests, write_results))),
                        None => continue,
                    },
                    request = request, if open => request,
                    else => return None,
                };
                let write_result = match request {
                    Ok(Some(request)) => inner.append_proposal(from, request).await,
                    Ok(None) => {
                        requests = None;
                        continue;
                    }
                    Err(status) => Err(status),
                };
                match write_result {
                    Ok(write_result) => write_results.push(write_result),
                    Err(status) => return Some((Err(status), (inner, None, FuturesUnordered::new()))),
                }
            }
        })
    }

    /// The read index, for a member that voted for this one in `term`.
    async fn read_index(&self, sender: u64, term: u64) -> Result<u64, Status> {
        let member = self.config.member;
        if self.leadership.borrow().leader != Some(member) {
            return Err(Status::unavailable("this member is not the leader"));
        }
        if let Some(index) = read_index_with_vote(&self.raft, member, (sender, term)).await {
            return Ok(index);
        }
        let (reader, index) = oneshot::channel();
        let queued = self.readers.try_send(reader);
        queued.map_err(|_| Status::resource_exhausted(ReadError::Busy.to_string()))?;
        index.await.map_err(stopped)?.map_err(|error| match error {
            ReadError::NoQuorum => Status::deadline_exceeded(error.to_string()),
            error => Status::unavailable(error.to_string()),
        })
    }

    async fn receive_snapshot(
        &self,
        offer: pb::SnapshotOffer,
        mut requests: Streaming<pb::InstallSnapshotRequest>,
        progress_sender: ReceivedBytesSender,
    ) -> SnapshotOutcome {
        let (permit, cancellation) = self.snapshot_slot.acquire(self.config.election_timeout).await?;
        let offer = SnapshotOffer::read(offer).map_err(|rejection| self.reject_invalid(&rejection))?;
        let partial = self.apply_handle.receive_snapshot(offer.id.clone()).await;
        let partial = partial.map_err(|error| Status::internal(error.to_string()))?;
        let (bytes, received) = snapshot_receiver::received_bytes(
            offer.parts.clone(),
            ReceivedSnapshot { receiver: partial, execution_mode: self.snapshot_slot.execution_mode, permit },
        )
        .await?;
        if progress_sender.send(pb::SnapshotProgress { bytes }).is_err() {
            return Err(Status::cancelled("the sender has disconnected"));
        }
        let received = snapshot_receiver::receive_chunks(&offer.parts, received, &mut requests, &cancellation).await?;
        let (vote, snapshot) = offer.snapshot(received);
        let installed = self.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        Ok(wire::vote_to_wire(&installed.vote))
    }
}

/// The member that forwards proposals, and the term of this leader that they are meant for.
#[derive(Clone, Copy)]
struct ProposalSource {
    sender: u64,
    term: u64,
    /// Deadlines of proposals count from here. A delay in transit therefore extends them by no more than the delay of
    /// the opening message.
    opened: Instant,
}

/// Resolves when a proposal is appended or rejected, with the rejection if there is one.
type ProposalOutcome = BoxFuture<'static, Option<pb::ForwardResponse>>;
type ReceivedBytesSender = oneshot::Sender<pb::SnapshotProgress>;
type SnapshotOutcome = Result<pb::Vote, Status>;

fn snapshot_response(step: pb::install_snapshot_response::Step) -> pb::InstallSnapshotResponse {
    pb::InstallSnapshotResponse { step: Some(step) }
}

#[tonic::async_trait]
impl Peer for Service {
    async fn ping(&self, request: Request<pb::PingRequest>) -> Result<Response<pb::PingResponse>, Status> {
        let Inner { peers, raft, applied, leadership, .. } = &*self.0;
        let known_peers = &peers.known;
        let (authenticated, request) = split_request(request);
        self.0.check_caller(authenticated, request.header.as_ref()).await?;
        let known = known_peers.all().into_iter().map(|(member, known)| wire::last_seen_to_wire(member, &known));
        let own = known_peers.own();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        Ok(Response::new(pb::PingResponse {
            known: known.collect(),
            term: metrics.current_term,
            leader: metrics.current_leader.unwrap_or(0),
            log_index: metrics.last_log_index.unwrap_or(0),
            commit_index: metrics.local_committed.map_or(0, |committed| committed.index),
            applied_index: applied.borrow().map_or(0, |applied| applied.index),
            release: known_peers.releases.own().number(),
            // Only the leader reports the cluster's version, because another member may not have applied the latest
            // one.
            cluster_version: known_peers
                .releases
                .version()
                .filter(|_| leadership.borrow().is_ready_leader)
                .map_or(0, Release::number),
            boot_ids: own.boot_ids.clone(),
            log_end_at_start: Some(wire::log_id_to_wire(&own.log_end)),
        }))
    }

    async fn identify(&self, _: Request<pb::IdentifyRequest>) -> Result<Response<pb::IdentifyResponse>, Status> {
        let Config { cluster, member, .. } = self.0.config;
        let boot_id = self.0.peers.known.own().boot_id();
        Ok(Response::new(pb::IdentifyResponse { cluster: cluster.0, member: member.0, boot_id }))
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        self.0.vote(request, true).await.map(Response::new)
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        self.0.vote(request, false).await.map(Response::new)
    }

    type AppendStream = BoxStream<'static, Result<pb::AppendResponse, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let (authenticated, mut requests) = split_request(request);
        let opening = requests.message().await?.ok_or_else(|| invalid(InvalidMessage::Missing("header")))?;
        let sender = self.0.check_caller(authenticated, opening.header.as_ref()).await?;
        let (error_sender, error_receiver) = oneshot::channel();
        let requests = append_requests(Arc::clone(&self.0), sender, requests, error_sender);
        let boot_count = self.0.peers.known.own().disk.boot_count;
        let skip_duplicates = opening.skip_duplicates;
        let mut last_sent = None;
        let outcomes = self.0.raft.stream_append(requests).filter_map(move |outcome| {
            let outcome = match outcome {
                Ok(Ok(matched)) if skip_duplicates && last_sent.replace(matched) == Some(matched) => None,
                Ok(result) => Some(Ok(wire::append_result_to_wire(&result, boot_count))),
                Err(fatal) => Some(Err(stopped(fatal))),
            };
            std::future::ready(outcome)
        });
        // An error of a request is reported after the outcomes of the requests before it.
        let end = futures_util::stream::once(error_receiver).filter_map(|error| async { error.ok().map(Err) });
        Ok(Response::new(outcomes.chain(end).boxed()))
    }

    async fn heartbeat(&self, request: Request<pb::AppendRequest>) -> Result<Response<pb::AppendResponse>, Status> {
        let (authenticated, request) = split_request(request);
        let sender = self.0.check_caller(authenticated, request.header.as_ref()).await?;
        Inner::own_vote(sender, request.vote.as_ref())?;
        let request = wire::append_from_wire(request).map_err(|error| self.0.reject_invalid(&error.into()))?;
        let boot_count = self.0.peers.known.own().disk.boot_count;
        self.0.peers.stalls.record(self.0.config.member.0, &request);
        let mut outcome = Box::pin(self.0.raft.stream_append(futures_util::stream::once(async { request })));
        match outcome.next().await {
            Some(Ok(result)) => Ok(Response::new(wire::append_result_to_wire(&result, boot_count))),
            Some(Err(_)) | None => Err(Rejection::Stopped.status()),
        }
    }

    type InstallSnapshotStream = BoxStream<'static, Result<pb::InstallSnapshotResponse, Status>>;

    /// Receives a snapshot.
    async fn install_snapshot(
        &self,
        request: Request<Streaming<pb::InstallSnapshotRequest>>,
    ) -> Result<Response<Self::InstallSnapshotStream>, Status> {
        use pb::install_snapshot_request::Step;
        let (authenticated, mut requests) = split_request(request);
        let Some(Step::Offer(offer)) = requests.message().await?.and_then(|request| request.step) else {
            return Err(invalid(InvalidMessage::Missing("offer")));
        };
        let sender = self.0.check_caller(authenticated, offer.header.as_ref()).await?;
        Inner::own_vote(sender, offer.vote.as_ref())?;
        let (progress_sender, progress_receiver) = oneshot::channel();
        let inner = Arc::clone(&self.0);
        let receiving = async move { inner.receive_snapshot(*offer, requests, progress_sender).await };
        // The transfer is aborted when the sender drops the response stream.
        let steps = InstallSnapshotResponses {
            progress_receiver: Some(progress_receiver),
            receiving: Some(Box::pin(receiving)),
        };
        let responses = futures_util::stream::unfold(steps, |mut steps| async move {
            let step = steps.next().await?;
            Some((step.map(snapshot_response), steps))
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let (authenticated, request) = split_request(request);
        let sender = self.0.check_caller(authenticated, request.header.as_ref()).await?;
        Inner::own_vote(sender, request.vote.as_ref())?;
        let request = wire::transfer_from_wire(&request).map_err(invalid)?;
        let result = self.0.raft.handle_transfer_leader(request).await.map_err(stopped)?;
        let rejected = result.err().map_or_default(|error| error.to_string());
        Ok(Response::new(pb::TransferLeaderResponse { refused: rejected }))
    }

    type ForwardStream = BoxStream<'static, Result<pb::ForwardResponse, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let (authenticated, mut requests) = split_request(request);
        let opening = requests.message().await?.ok_or_else(|| invalid(InvalidMessage::Missing("header")))?;
        let sender = self.0.check_caller(authenticated, opening.header.as_ref()).await?;
        let now = *self.0.leadership.borrow();
        if now.leader != Some(self.0.config.member) || now.term != opening.term {
            return Err(Status::unavailable("this member is not the leader of that term"));
        }
        let from = ProposalSource { sender, term: opening.term, opened: Instant::now() };
        Ok(Response::new(Arc::clone(&self.0).forwarded(from, requests).boxed()))
    }

    type ReadIndexStream = BoxStream<'static, Result<pb::ReadIndexResponse, Status>>;

    async fn read_index(
        &self,
        request: Request<Streaming<pb::ReadIndexRequest>>,
    ) -> Result<Response<Self::ReadIndexStream>, Status> {
        let (authenticated, mut requests) = split_request(request);
        let opening = requests.message().await?.ok_or_else(|| invalid(InvalidMessage::Missing("header")))?;
        let sender = self.0.check_caller(authenticated, opening.header.as_ref()).await?;
        let inner = Arc::clone(&self.0);
        let requests = futures_util::stream::iter([Ok(opening)]).chain(requests);
        let responses = requests.then(move |request| {
            let inner = Arc::clone(&inner);
            async move { inner.read_index(sender, request?.term).await.map(|index| pb::ReadIndexResponse { index }) }
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn change(&self, request: Request<pb::ChangeRequest>) -> Result<Response<pb::ChangeResponse>, Status> {
        use pb::change_response::Outcome;
        let (authenticated, request) = split_request(request);
        self.0.check_caller(authenticated, request.header.as_ref()).await?;
        let change = Change::from_wire(request.change.ok_or_else(|| invalid(InvalidMessage::Missing("change")))?);
        let made = tokio::time::timeout(self.0.config.request_timeout, self.0.changes.change_as_leader(change)).await;
        let outcome = match made.unwrap_or(Err(MembershipChangeError::Unknown)) {
            Ok(index) => Outcome::Index(index),
            Err(error) => Outcome::Rejection(wire::rejection_to_wire(&error)),
        };
        Ok(Response::new(pb::ChangeResponse { outcome: Some(outcome) }))
    }
}

/// The leader's append requests, up to the first invalid one. `error_sender` gets its error.
fn append_requests(
    inner: Arc<Inner>,
    sender: u64,
    requests: Streaming<pb::AppendRequest>,
    error_sender: oneshot::Sender<Status>,
) -> impl Stream<Item = AppendEntriesRequest<Types>> + Send + 'static {
    futures_util::stream::unfold((requests, Some(error_sender)), move |(mut requests, mut error_sender)| {
        let inner = Arc::clone(&inner);
        async move {
            let request = async {
                inner.peers.retention.wait_for_apply().await;
                let Some(request) = requests.message().await? else { return Ok(None) };
                Inner::own_vote(sender, request.vote.as_ref())?;
                wire::append_from_wire(request).map(Some).map_err(|error| inner.reject_invalid(&error.into()))
            };
            match request.await {
                Ok(request) => request.map(|request| (request, (requests, error_sender))),
                Err(status) => {
                    if let Some(error_sender) = error_sender.take() {
                        // If the receiver is closed, the stream itself is closed.
                        drop(error_sender.send(status));
                    }
                    None
                }
            }
        }
    })
}

/// The responses to one snapshot: first what is already there, then that it is installed.
struct InstallSnapshotResponses {
    progress_receiver: Option<oneshot::Receiver<pb::SnapshotProgress>>,
    receiving: Option<BoxFuture<'static, SnapshotOutcome>>,
}

impl InstallSnapshotResponses {
    async fn next(&mut self) -> Option<Result<pb::install_snapshot_response::Step, Status>> {
        use pb::install_snapshot_response::Step;
        let receiving = self.receiving.as_mut()?;
        if let Some(progress_receiver) = &mut self.progress_receiver {
            tokio::select! {
                biased;
                Ok(progress) = progress_receiver => {
                    self.progress_receiver = None;
                    return Some(Ok(Step::Progress(progress)));
                }
                result = receiving => {
                    self.receiving = None;
                    return Some(result.map(Step::Installed));
                }
            }
        }
        let result = receiving.await;
        self.receiving = None;
        Some(result.map(Step::Installed))
    }
}
