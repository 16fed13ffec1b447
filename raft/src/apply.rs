//! The apply thread.
//!
//! Owns: the state machine, on a thread of its own, and its applied index.
//! In:   committed entries from openraft, in log order.
//! Out:  results to [`PendingProposals`]; the applied index, the membership and the cluster version to their
//!       watchers.
//!
//! - All committed entries that are queued are applied in one batch.
//! - openraft runs ahead: it considers an entry applied as soon as it is queued here. Reads, snapshots and the applied
//!   index after a restart need the true applied index, so they query this thread, and are served after the entries
//!   queued before them.
//! - No entry is applied twice. If an entry comes again, the member stops.
//! - While a snapshot is sent to another member, the entries that follow it stay in the log, up to a limit.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, Stream, TryStreamExt, future::BoxFuture};
use openraft::{
    EntryPayload, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};
use tracing::info;
use types::Release;

use crate::{
    CommittedEntry, Config, ProposeError, RaftError, SnapshotReceiver, StateMachine, StateMachineError, StateSnapshot,
    codec::{self, AppliedState, payload_bytes},
    fatal::Fatal,
    log::Retention,
    membership::MemberSet,
    pending_proposals::PendingProposals,
    release::check_not_too_old,
    threads::WorkLoop,
    types::{
        Entry, LogId, ProposalId, ReceivedSnapshot, Snapshot, SnapshotContent, SnapshotMeta, StoredMembership, Types,
    },
};

/// Capacity of the queue. openraft waits when it is full.
const REQUESTS_MAX: usize = 64;
/// A batch takes no further entries once it holds this many, or this many bytes.
const BATCH_ENTRIES_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 16 << 20;

pub(crate) type Openraft = openraft::Raft<Types, ApplyHandle>;

enum Request {
    Apply(Vec<Entry>),
    Query(Query),
}

enum Query {
    /// Queries the applied state.
    AppliedState(oneshot::Sender<AppliedState>),
    /// Starts a snapshot: returns its metadata, the state that will be durable, and the future that makes it so.
    Sync(oneshot::Sender<(SnapshotMeta, AppliedState, Syncing)>),
    /// Completes a snapshot: it is durable now, or the member stops.
    Synced(SnapshotMeta, Result<(), StateMachineError>, oneshot::Sender<()>),
    /// Queries the last snapshot's metadata.
    LastSnapshot(oneshot::Sender<Option<SnapshotMeta>>),
    /// Requests a snapshot of the applied state, to send to another member.
    OutgoingSnapshot(oneshot::Sender<Arc<SharedSnapshot>>),
    /// Starts to receive another member's snapshot with this ID.
    ReceiveSnapshot(String, oneshot::Sender<Result<Box<dyn SnapshotReceiver>, StateMachineError>>),
    /// Replaces the state by a received snapshot.
    Install(Box<SnapshotMeta>, ReceivedSnapshot, oneshot::Sender<()>),
}

/// Resolves when everything that was applied is on stable storage.
type Syncing = BoxFuture<'static, Result<(), StateMachineError>>;

/// A snapshot, shared by all transfers that send it.
pub(crate) struct SharedSnapshot {
    /// The snapshot's metadata.
    pub(crate) applied_state: AppliedState,
    pub(crate) data: Arc<dyn StateSnapshot>,
    /// The log no longer keeps the entries that follow the snapshot.
    is_stale: AtomicBool,
}

impl SharedSnapshot {
    /// Whether the log still has the entries that follow the snapshot.
    pub(crate) fn is_recent(&self) -> bool {
        !self.is_stale.load(Ordering::Relaxed)
    }
}

/// openraft's view of the state machine. Sends every request to the apply thread, which exits when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub(crate) struct ApplyHandle {
    requests: mpsc::Sender<Request>,
    retention: Retention,
}

/// A handle that does not keep the apply thread alive.
#[derive(Clone, Debug)]
pub(crate) struct WeakApplyHandle {
    requests: mpsc::WeakSender<Request>,
    retention: Retention,
}

impl WeakApplyHandle {
    /// Starts to receive the snapshot with this ID.
    pub(crate) async fn receive_snapshot(&self, id: String) -> io::Result<Box<dyn SnapshotReceiver>> {
        let apply_handle = ApplyHandle {
            requests: self.requests.upgrade().ok_or_else(apply_thread_stopped)?,
            retention: self.retention.clone(),
        };
        apply_handle.query(|reply_to| Query::ReceiveSnapshot(id, reply_to)).await?.map_err(io::Error::other)
    }
}

/// Measures what the apply thread is doing.
#[derive(Clone, Debug, Default)]
pub(crate) struct ApplyStall(Arc<Mutex<Option<Instant>>>);

impl ApplyStall {
    /// How long the current batch or query has taken. Zero if there is none.
    pub(crate) fn now(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |started| started.elapsed())
    }
}

/// The state machine and everything that the apply thread needs.
pub(crate) struct ApplyThread<M: StateMachine> {
    machine: M,
    applied_state: AppliedState,
    last_snapshot: Option<SnapshotMeta>,
    /// The snapshot that is being sent, if any.
    outgoing_snapshot: Weak<SharedSnapshot>,
    /// After this many further entries log purging no longer waits for a snapshot transfer.
    transfer_lag_entries_max: u64,
    retention: Retention,
    stall: ApplyStall,
    requests: mpsc::Receiver<Request>,
    pending: Arc<PendingProposals<M::Response>>,
    applied: watch::Sender<Option<LogId>>,
    member_set: watch::Sender<Arc<MemberSet>>,
    version: watch::Sender<Option<Release>>,
    release: Release,
    fatal: Fatal,
}

/// The progress that the apply thread publishes.
pub(crate) struct ApplyProgress {
    /// The last applied entry.
    pub(crate) applied: watch::Receiver<Option<LogId>>,
    /// The membership as of the last applied entry.
    pub(crate) member_set: watch::Receiver<Arc<MemberSet>>,
    /// The cluster's version as of the last applied entry.
    pub(crate) version: watch::Receiver<Option<Release>>,
    pub(crate) stall: ApplyStall,
}

/// Creates the apply thread's body, the handle to it, and what it publishes.
pub(crate) fn new_apply_thread<M: StateMachine>(
    machine: M,
    applied_state: AppliedState,
    pending: Arc<PendingProposals<M::Response>>,
    config: &Config,
    retention: Retention,
    fatal: Fatal,
) -> (ApplyHandle, ApplyThread<M>, ApplyProgress) {
    let (sender, requests) = mpsc::channel(REQUESTS_MAX);
    let (applied, applied_receiver) = watch::channel(applied_state.applied);
    let (member_set, member_set_receiver) = watch::channel(Arc::new(applied_state.member_set.clone()));
    let (version, version_receiver) = watch::channel(machine.version());
    let transfer_lag_entries_max =
        config.snapshot_count.saturating_mul(10).saturating_add(config.snapshot_catchup_entries);
    let stall = ApplyStall::default();
    retention.set_applied(applied_state.applied, machine.version());
    let thread = ApplyThread {
        machine,
        applied_state,
        last_snapshot: None,
        outgoing_snapshot: Weak::new(),
        transfer_lag_entries_max,
        retention: retention.clone(),
        stall: stall.clone(),
        requests,
        pending,
        applied,
        member_set,
        version,
        release: config.release,
        fatal,
    };
    (
        ApplyHandle { requests: sender, retention },
        thread,
        ApplyProgress { applied: applied_receiver, member_set: member_set_receiver, version: version_receiver, stall },
    )
}

impl<M: StateMachine> ApplyThread<M> {
    /// Runs until the last handle is dropped, the member is dropped, or the state machine fails.
    pub(crate) async fn run(mut self, work: WorkLoop) {
        let mut next = None;
        loop {
            let request = match next.take() {
                Some(request) => request,
                None => match work.next(&mut self.requests).await {
                    Some(request) => request,
                    None => return,
                },
            };
            *self.stall.0.lock() = Some(Instant::now());
            let done = match request {
                Request::Apply(entries) => {
                    let entries = self.batch_with_queued(entries, &mut next);
                    self.apply_in_batches(entries)
                }
                Request::Query(query) => self.run_query(query),
            };
            *self.stall.0.lock() = None;
            if let Err(error) = done {
                return self.fatal.report(error);
            }
        }
    }

    /// Adds the entries that are queued behind `entries`. A request of another kind ends the batch and is stored in
    /// `next`.
    fn batch_with_queued(&mut self, mut entries: Vec<Entry>, next: &mut Option<Request>) -> Vec<Entry> {
        let mut bytes: usize = entries.iter().map(payload_bytes).sum();
        while entries.len() < BATCH_ENTRIES_MAX && bytes < BATCH_BYTES_MAX {
            match self.requests.try_recv() {
                Ok(Request::Apply(more)) => {
                    bytes += more.iter().map(payload_bytes).sum::<usize>();
                    entries.extend(more);
                }
                Ok(other) => {
                    *next = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }
        entries
    }

    /// Applies the entries together, except that some end a batch: see [`StateMachine::ends_batch`].
    fn apply_in_batches(&mut self, mut entries: Vec<Entry>) -> Result<(), RaftError> {
        let ends_batch = |entry: &Entry| matches!(&entry.payload, EntryPayload::Normal(proposal) if M::ends_batch(&proposal.commands));
        while let Some(last) = entries.iter().position(ends_batch).filter(|last| last + 1 < entries.len()) {
            let rest = entries.split_off(last + 1);
            self.apply(std::mem::replace(&mut entries, rest))?;
        }
        self.apply(entries)
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), RaftError> {
        let mut committed = Vec::with_capacity(entries.len());
        let mut proposal_ids = Vec::with_capacity(entries.len());
        for entry in entries {
            let (entry, id) = self.advance(entry)?;
            committed.push(entry);
            proposal_ids.push(id);
        }
        let expected: Vec<usize> = committed.iter().map(|entry| entry.commands.len()).collect();
        let responses = self.machine.apply(committed, codec::encode_applied_state(&self.applied_state))?;
        self.check_version()?;
        if !responses.iter().map(Vec::len).eq(expected) {
            return Err(StateMachineError::new("it did not return one result for each command").into());
        }
        let before = self.publish();
        for (id, responses) in proposal_ids.into_iter().zip(responses) {
            if let Some(id) = id {
                self.pending.complete(id, responses);
            }
        }
        let term = |applied: Option<LogId>| applied.map(|applied| applied.leader_id.term);
        if let Some(now) = term(self.applied_state.applied).filter(|now| Some(*now) != term(before)) {
            self.pending.mark_lost_before(now);
        }
        Ok(())
    }

    /// Publishes the new applied log ID, and returns the previous one.
    fn publish(&self) -> Option<LogId> {
        let member_set = &self.applied_state.member_set;
        self.member_set.send_if_modified(|before| {
            let changed = before.membership.log_id() != member_set.membership.log_id();
            if changed {
                *before = Arc::new(member_set.clone());
            }
            changed
        });
        let version = self.machine.version();
        self.version.send_if_modified(|before| std::mem::replace(before, version) != version);
        self.retention.set_applied(self.applied_state.applied, version);
        self.applied.send_replace(self.applied_state.applied)
    }

    /// Fails if this member's release is too old for the cluster's version.
    fn check_version(&self) -> Result<(), RaftError> {
        self.machine.version().map_or(Ok(()), |version| check_not_too_old(self.release, version))
    }

    /// Moves the applied state past `entry`, and returns what the state machine gets.
    fn advance(&mut self, entry: Entry) -> Result<(CommittedEntry, Option<ProposalId>), RaftError> {
        let Entry { log_id, payload } = entry;
        if self.applied_state.applied.is_some_and(|applied| applied.index >= log_id.index) {
            let reason = format!("entry {} was already applied", log_id.index);
            return Err(RaftError::Stopped { reason });
        }
        self.applied_state.applied = Some(log_id);
        let (id, commands) = match payload {
            EntryPayload::Blank => (None, Vec::new()),
            EntryPayload::Normal(proposal) => (Some(proposal.id), proposal.commands.to_vec()),
            EntryPayload::Membership(membership) => {
                self.applied_state.member_set = self.applied_state.member_set.next(log_id, membership);
                (None, Vec::new())
            }
        };
        Ok((CommittedEntry { index: log_id.index, term: log_id.leader_id.term, commands }, id))
    }

    /// Handles a query. If the caller has cancelled it, the response is dropped.
    fn run_query(&mut self, query: Query) -> Result<(), RaftError> {
        match query {
            Query::AppliedState(reply_to) => drop(reply_to.send(self.applied_state.clone())),
            Query::LastSnapshot(reply_to) => drop(reply_to.send(self.last_snapshot.clone())),
            Query::Sync(reply_to) => {
                let meta = meta(
                    self.current_outgoing_snapshot()
                        .as_deref()
                        .map_or(&self.applied_state, |snapshot| &snapshot.applied_state),
                );
                drop(reply_to.send((meta, self.applied_state.clone(), self.machine.sync().boxed())));
            }
            Query::Synced(meta, synced, reply_to) => {
                synced?;
                // A newer snapshot from another member may have been installed during the sync, and must stay the last
                // snapshot.
                if self.last_snapshot.as_ref().is_none_or(|last| last.last_log_id < meta.last_log_id) {
                    self.last_snapshot = Some(meta);
                }
                reply_to.send(()).ok();
            }
            Query::OutgoingSnapshot(reply_to) => {
                let snapshot = match self.current_outgoing_snapshot() {
                    Some(snapshot) => snapshot,
                    None => self.new_outgoing_snapshot()?,
                };
                drop(reply_to.send(snapshot));
            }
            Query::ReceiveSnapshot(id, reply_to) => drop(reply_to.send(self.machine.receive_snapshot(&id))),
            Query::Install(meta, received, reply_to) => {
                self.install(&meta, received)?;
                reply_to.send(()).ok();
            }
        }
        Ok(())
    }

    /// The snapshot that is being sent, unless it is too far behind the log.
    fn current_outgoing_snapshot(&self) -> Option<Arc<SharedSnapshot>> {
        let index = |applied_state: &AppliedState| applied_state.applied.map_or(0, |applied| applied.index);
        let snapshot = self.outgoing_snapshot.upgrade()?;
        if index(&self.applied_state) - index(&snapshot.applied_state) > self.transfer_lag_entries_max
            || self.retention.is_too_far_behind(snapshot.applied_state.applied)
        {
            snapshot.is_stale.store(true, Ordering::Relaxed);
        }
        Some(snapshot).filter(|snapshot| snapshot.is_recent())
    }

    fn new_outgoing_snapshot(&mut self) -> Result<Arc<SharedSnapshot>, RaftError> {
        let applied_state = self.applied_state.clone();
        let snapshot = self.machine.snapshot()?;
        let snapshot = Arc::new(SharedSnapshot { applied_state, data: snapshot, is_stale: AtomicBool::new(false) });
        self.outgoing_snapshot = Arc::downgrade(&snapshot);
        Ok(snapshot)
    }

    /// Replaces the state by a snapshot from another member. Callers whose proposals are in the snapshot get no
    /// response, because their entries are never applied here one by one.
    fn install(&mut self, meta: &SnapshotMeta, received: ReceivedSnapshot) -> Result<(), RaftError> {
        let ReceivedSnapshot { receiver, permit, .. } = received;
        self.machine.install(receiver)?;
        drop(permit);
        let applied_state = read_applied_state(&self.machine)?;
        let installed = (applied_state.applied, applied_state.member_set.membership.log_id());
        if installed != (meta.last_log_id, meta.last_membership.log_id()) {
            let reason = format!("it ends at {:?}, but {:?} was offered", applied_state.applied, meta.last_log_id);
            return Err(RaftError::Corrupt { what: "snapshot".to_owned(), reason });
        }
        self.check_version()?;
        info!(index = applied_state.applied.map_or(0, |applied| applied.index), "installed a snapshot from the leader");
        self.applied_state = applied_state;
        self.last_snapshot = Some(meta.clone());
        self.pending.fail_all(&ProposeError::Unknown);
        self.publish();
        Ok(())
    }
}

fn meta(applied_state: &AppliedState) -> SnapshotMeta {
    SnapshotMeta { last_log_id: applied_state.applied, last_membership: applied_state.member_set.membership.clone() }
}

/// However the apply thread exits, every caller gets a response or an error, because nothing can be queued after the
/// queue is closed.
impl<M: StateMachine> Drop for ApplyThread<M> {
    fn drop(&mut self) {
        self.requests.close();
        self.pending.close();
    }
}

/// Decodes the last applied log id and membership that the state machine stored.
pub(crate) fn read_applied_state<M: StateMachine>(machine: &M) -> Result<AppliedState, RaftError> {
    let Some(bytes) = machine.applied_state()? else { return Ok(AppliedState::default()) };
    codec::decode_applied_state(bytes).map_err(|error| error.of("state machine's applied state"))
}

impl ApplyHandle {
    async fn send(&self, request: Request) -> io::Result<()> {
        self.requests.send(request).await.map_err(|_| apply_thread_stopped())
    }

    async fn query<T>(&self, query: impl FnOnce(oneshot::Sender<T>) -> Query) -> io::Result<T> {
        let (reply_to, reply) = oneshot::channel();
        self.send(Request::Query(query(reply_to))).await?;
        reply.await.map_err(|_| apply_thread_stopped())
    }

    /// A snapshot of the applied state. Transfers that run at the same time share it.
    pub(crate) async fn snapshot(&self) -> io::Result<Arc<SharedSnapshot>> {
        self.query(Query::OutgoingSnapshot).await
    }

    pub(crate) fn downgrade(&self) -> WeakApplyHandle {
        WeakApplyHandle { requests: self.requests.downgrade(), retention: self.retention.clone() }
    }
}

fn apply_thread_stopped() -> io::Error {
    io::Error::other("the apply thread has stopped")
}

impl RaftStateMachine<Types> for ApplyHandle {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied_state = self.query(Query::AppliedState).await?;
        Ok((applied_state.applied, applied_state.member_set.membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let (entries, responders): (Vec<_>, Vec<_>) = entries.try_collect::<Vec<_>>().await?.into_iter().unzip();
        self.send(Request::Apply(entries)).await?;
        // openraft's own responders only report failures. Callers get their responses by the entry's proposal ID.
        responders.into_iter().flatten().for_each(|responder| responder.send(()));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotContent) -> io::Result<()> {
        match snapshot {
            SnapshotContent::OwnState => Ok(()),
            SnapshotContent::Received(received) => {
                self.query(|reply_to| Query::Install(Box::new(meta.clone()), received, reply_to)).await?;
                self.retention.set_durable(self.query(Query::AppliedState).await?).await
            }
        }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let meta = self.query(Query::LastSnapshot).await?;
        Ok(meta.map(|meta| Snapshot { meta, snapshot: SnapshotContent::OwnState }))
    }
}

/// A snapshot is the machine's own state, as soon as it is durable. Entries are applied meanwhile.
impl RaftSnapshotBuilder<Types> for ApplyHandle {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, state, syncing) = self.query(Query::Sync).await?;
        let synced = syncing.await;
        self.query(|reply_to| Query::Synced(meta.clone(), synced, reply_to)).await?;
        self.retention.set_durable(state).await?;
        Ok(Snapshot { meta, snapshot: SnapshotContent::OwnState })
    }
}
