//! One member of the cluster: starts its threads and tasks, and shuts them down.

mod startup;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use engine::Engine;
use openraft::{Instant as _, async_runtime::watch::WatchReceiver, metrics::RaftMetrics};
use proto::peer::peer_server::{Peer, PeerServer};
use tokio::{
    sync::{
        Mutex,
        mpsc::{self, error::TrySendError},
        oneshot, watch,
    },
    time::Instant,
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::{info, warn};
use types::{Bug, DurationHistogram, Release};

use crate::{
    Config, Dialer, Leadership, Member, MemberId, MembershipChangeError, Node, Progress, ProposeError, RaftError,
    ReadError, StateMachine, Status,
    apply::{self, Openraft},
    fatal::Fatal,
    housekeeping,
    log::LogClosed,
    member::startup::{MemberComponents, openraft_config, prepare, start_openraft, stop_on_fatal, stopped},
    member_state::{MemberState, watch_leadership},
    membership::MemberSet,
    membership_change::{Change, MembershipChanges},
    peer::{self, KnownPeers, Network, PingResults},
    propose::{Batcher, ProposalQueue},
    read::{ReadIndexLoop, ReadWaiter},
    service::{self, ProgressReports, Service, SnapshotSlot},
    threads::Threads,
    types::{LogId, Types},
    watchdog::Watchdog,
};

/// How often [`Raft::purge_applied`] checks for its snapshot.
const SNAPSHOT_POLL: Duration = Duration::from_millis(10);

/// A member of a cluster. Clones share it. Call [`Raft::shutdown`] at the end: if the last clone is only dropped, the
/// member stops as if it had crashed.
#[derive(derive_more::Debug)]
#[debug("Raft {{ member: {:?}, .. }}", _0.member)]
pub struct Raft<M: StateMachine>(Arc<Inner<M>>);

struct Inner<M: StateMachine> {
    member: MemberId,
    openraft: Openraft,
    commands: ProposalQueue<M::Response>,
    readers: mpsc::Sender<ReadWaiter>,
    applied: watch::Receiver<Option<LogId>>,
    member_set: watch::Receiver<Arc<MemberSet>>,
    leadership: watch::Receiver<Leadership>,
    member_state: Arc<MemberState>,
    election_timeout: Duration,
    changes: Arc<MembershipChanges>,
    ping_results: Arc<PingResults>,
    known_peers: Arc<KnownPeers>,
    service: Service,
    log_fsync_durations: Arc<DurationHistogram>,
    fatal: Fatal,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// The member's tasks and threads. The first shutdown takes them.
    running: Mutex<Option<Running>>,
    _stop_on_drop: DropGuard,
}

/// The tasks and threads that a shutdown waits for.
struct Running {
    batcher: tokio::task::JoinHandle<()>,
    threads: Threads,
    log: LogClosed,
}

impl<M: StateMachine> Inner<M> {
    /// Whether `leader`, the last leader known to this member, is still one. This member is the leader if a quorum
    /// has acknowledged it recently; another member is the leader if it has sent something recently. openraft reports
    /// the old leader until the next one is known.
    fn is_active(&self, leader: u64, metrics: &RaftMetrics<Types>) -> bool {
        // The window is longer than the time after which a follower begins an election.
        let window = self.election_timeout * 2;
        if leader != self.member.0 {
            // A member that gets no entries serves stale data, so its clients must fail over as if it were partitioned.
            let gets_entries = self.changes.peers.stalls.stalled_at(self.member.0).is_none();
            return gets_entries && metrics.last_leader_contact.is_some_and(|contact| contact.elapsed() < window);
        }
        let is_sole_voter = metrics.membership_config.voter_ids().all(|voter| voter == leader);
        is_sole_voter || metrics.last_quorum_acked.is_some_and(|acked| acked.elapsed() < window)
    }
}

impl<M: StateMachine> Clone for Raft<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M: StateMachine> Raft<M> {
    /// Starts a member on the log in `log`. On an empty log it does what [`Config::initial_state`] says. The only voter
    /// of a cluster returns when it is the leader and has applied all committed entries. Any other member returns
    /// immediately: then mount [`Raft::service`], and wait for [`Raft::leadership`] or [`Raft::read_barrier`]. `log`
    /// must have [`crate::KEYSPACES`], and may be the state machine's own engine.
    ///
    /// # Errors
    /// [`RaftError::WrongOwner`] if the log belongs to another member or cluster, [`RaftError::Corrupt`] if it is
    /// corrupt.
    pub async fn start(config: Config, log: Engine, machine: M, dialer: Arc<dyn Dialer>) -> Result<Self, RaftError> {
        config.validate()?;
        let openraft_config = openraft_config(&config)?;
        let fatal = Fatal::new();
        let (components, store) = prepare(config, log, machine, dialer, fatal.clone()).await?;
        let network = Network::new(Arc::clone(&components.peers), components.apply_handle.clone());
        let member = components.config.member;
        let openraft = start_openraft(member, openraft_config, network, store, components.apply_handle.clone()).await;
        let openraft = openraft.map_err(|error| fatal.get().unwrap_or(error))?;
        components.peers.follow_membership(openraft.server_metrics());
        let initial_voters = components.config.initial_voters()?;
        let raft = Self::run(components, openraft);
        if let Err(error) = raft.bootstrap_or_join(initial_voters).await {
            // If the shutdown fails, it only repeats the error that is returned below.
            drop(raft.shutdown().await);
            return Err(error);
        }
        Ok(raft)
    }

    /// Starts the tasks around openraft.
    fn run(components: MemberComponents<M::Response>, openraft: Openraft) -> Self {
        let MemberComponents {
            config,
            fatal,
            pending,
            apply_handle,
            progress,
            peers,
            stall,
            last_vote,
            log_fsync_durations,
            threads,
            log,
        } = components;
        let apply::ApplyProgress { applied, member_set, version: _, stall: apply_stall } = progress;
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let member_state = Arc::new(MemberState::new(config.member));
        let leadership = watch_leadership(&openraft, Arc::clone(&member_state), applied.clone(), fatal.clone(), &tasks);
        let (commands, batcher) = {
            let member_state = Arc::clone(&member_state);
            let peers = Arc::clone(&peers);
            Batcher::new(&config, openraft.clone(), pending, leadership.clone(), member_state, peers)
        };
        let batcher = tokio::spawn(fatal.clone().guard("raft-batcher", batcher.run(stop.clone())));
        tasks.spawn(stop_on_fatal(openraft.clone(), fatal.clone(), stop.clone()));

        let (readers, queue) = mpsc::channel(config.queue_reads_max);
        let read_index_loop = ReadIndexLoop {
            member: config.member,
            raft: openraft.clone(),
            leadership: leadership.clone(),
            last_vote: last_vote.clone(),
            peers: Arc::clone(&peers),
            read_index_stream: None,
        };
        tasks.spawn(fatal.clone().guard("raft-reads", read_index_loop.run(queue, stop.clone())));
        let ping_results = Arc::new(PingResults::default());
        let pings =
            peer::ping_peers(Arc::clone(&peers), openraft.server_metrics(), Arc::clone(&ping_results), stop.clone());
        tasks.spawn(fatal.clone().guard("raft-pings", pings));
        let changes = Arc::new(MembershipChanges {
            config: config.clone(),
            raft: openraft.clone(),
            member_state: Arc::clone(&member_state),
            leadership: leadership.clone(),
            member_set: member_set.clone(),
            peers: Arc::clone(&peers),
            change_lock: Mutex::default(),
        });
        let watchdog = Watchdog {
            config: config.clone(),
            changes: Arc::clone(&changes),
            stall,
            apply_stall,
            member_set: member_set.clone(),
            fatal: fatal.clone(),
        };
        tasks.spawn(fatal.clone().guard("raft-watchdog", watchdog.run(stop.clone())));
        let housekeeping = housekeeping::run(openraft.clone(), peers.retention.clone(), stop.clone());
        tasks.spawn(fatal.clone().guard("raft-housekeeping", housekeeping));
        tasks.close();

        let member = config.member;
        let election_timeout = config.election_timeout;
        let service = Service::new(service::Inner {
            config,
            raft: openraft.clone(),
            last_vote,
            apply_handle: apply_handle.downgrade(),
            peers: Arc::clone(&peers),
            readers: readers.clone(),
            changes: Arc::clone(&changes),
            leadership: leadership.clone(),
            applied: applied.clone(),
            snapshot_slot: SnapshotSlot::new(peers.execution_mode),
        });
        let running = Mutex::new(Some(Running { batcher, threads, log }));
        let stop_on_drop = stop.clone().drop_guard();
        Self(Arc::new(Inner {
            member,
            openraft,
            commands,
            readers,
            applied,
            member_set,
            leadership,
            member_state,
            election_timeout,
            changes,
            ping_results,
            known_peers: Arc::clone(&peers.known),
            service,
            log_fsync_durations,
            fatal,
            stop,
            tasks,
            running,
            _stop_on_drop: stop_on_drop,
        }))
    }

    /// The gRPC service `meshstore.peer.v1.Peer`. Mount it where the other members' [`Dialer`] connects to, until the
    /// member has shut down. The listener must authenticate callers as members of this cluster; the service checks
    /// which member a caller claims to be.
    pub fn service(&self) -> ProgressReports<PeerServer<impl Peer + Clone>> {
        self.0.service.clone().server()
    }

    /// Replicates and applies `command`, and returns the state machine's response. Works on any member. Dropping the
    /// future does not cancel a command that is already batched into an entry.
    ///
    /// # Errors
    /// After [`ProposeError::Unknown`] the command may or may not be applied. After any other error it never is.
    pub async fn propose(&self, command: Bytes) -> Result<M::Response, ProposeError> {
        self.propose_with_deadline(command, None).await
    }

    /// As [`Raft::propose`], with a deadline of the caller's own. After it, the command is not sent to any leader. It
    /// may be in a log by then, and be applied later.
    ///
    /// # Errors
    /// As [`Raft::propose`].
    pub async fn propose_with_deadline(
        &self,
        command: Bytes,
        deadline: Option<Instant>,
    ) -> Result<M::Response, ProposeError> {
        if self.0.member_state.is_stalled() {
            return Err(ProposeError::NoLeader);
        }
        let response = self.0.commands.add(command, deadline)?;
        response.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Returns when this member's state includes everything that was acknowledged before the call, so that a read of it
    /// is linearizable. Works on any member. Calls that wait at the same time share one request to the leader, and the
    /// leader's check of its quorum. The only voter of a cluster returns immediately: it acknowledges nothing before it
    /// has applied it.
    ///
    /// # Errors
    /// If there is no leader, or the leader cannot confirm in time that it is still the leader.
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        let is_sole_voter = self.0.member_state.is_sole_leader() || Bug::ReadWithoutQuorum.is_injected();
        if is_sole_voter && !self.0.fatal.happened() {
            return Ok(());
        }
        if self.0.member_state.is_stalled() {
            return Err(ReadError::NoLeader);
        }
        self.wait_for_read_index().await
    }

    /// Gets a read index from the leader, then waits until it is applied here.
    pub(crate) async fn wait_for_read_index(&self) -> Result<(), ReadError> {
        let (reader, index) = oneshot::channel();
        self.0.readers.try_send(reader).map_err(|error| match error {
            TrySendError::Full(_) => ReadError::Busy,
            TrySendError::Closed(_) => ReadError::Stopped,
        })?;
        let index = index.await.map_err(|_| ReadError::Stopped)??;
        if Bug::ReadBeforeApplied.is_injected() {
            return Ok(());
        }
        let mut applied = self.0.applied.clone();
        let applied = applied.wait_for(|applied| applied.is_some_and(|applied| applied.index >= index)).await;
        applied.map(|_| ()).map_err(|_| ReadError::Stopped)
    }

    /// This member's view of the cluster.
    pub fn status(&self) -> Status {
        let metrics = self.0.openraft.metrics();
        let metrics = metrics.borrow_watched();
        // The applied index comes from the apply thread, because openraft's metrics may lag behind it.
        let applied_index = self.0.applied.borrow().map_or(0, |applied| applied.index);
        let commit_index = metrics.local_committed.map_or(0, |committed| committed.index).max(applied_index);
        Status {
            member: self.0.member,
            leader: metrics.current_leader.filter(|leader| self.0.is_active(*leader, &metrics)).map(MemberId),
            term: metrics.current_term,
            log_index: metrics.last_log_index.unwrap_or(0).max(commit_index),
            commit_index,
            applied_index,
        }
    }

    /// Whether this member is a learner. Costs one atomic load.
    pub fn is_learner(&self) -> bool {
        self.0.member_state.is_learner()
    }

    /// The term that this member is in, as [`Status::term`]. Costs one atomic load.
    pub fn term(&self) -> u64 {
        self.0.member_state.term()
    }

    /// The cluster's version as of the last applied entry: see [`StateMachine::version`].
    pub fn version(&self) -> Option<Release> {
        self.0.known_peers.releases.version()
    }

    /// The members as of the last applied entry, ordered by id. Empty on a member that waits to be added.
    pub fn members(&self) -> Vec<Member> {
        self.0.member_set.borrow().members()
    }

    /// Whether the cluster is in joint consensus, as far as this member knows. Until it ends, a quorum of both
    /// the old and the new voters is needed.
    pub fn is_in_joint_consensus(&self) -> bool {
        self.0.changes.metrics().membership_config.get_joint_config().len() > 1
    }

    /// The state of the other members, ordered by id.
    pub fn progress(&self) -> Vec<Progress> {
        let metrics = self.0.changes.metrics();
        let ping_results = self.0.ping_results.last();
        let others = metrics.membership_config.nodes().map(|(member, _)| *member);
        let others = others.filter(|member| *member != self.0.member.0);
        others
            .map(|member| {
                let last_ack = metrics.heartbeat.as_ref().and_then(|acks| acks.get(&member).copied().flatten());
                let contact = ping_results.get(&member);
                Progress {
                    member: MemberId(member),
                    last_contact: last_ack.map(|last_ack| last_ack.elapsed()),
                    round_trip: contact.map(|contact| contact.round_trip),
                    applied_index: contact.map(|contact| contact.applied_index),
                    release: self.0.known_peers.releases.of(MemberId(member)),
                    boot_id: self.0.known_peers.boot_id(member),
                }
            })
            .collect()
    }

    /// Round-trip times to the other members, measured every ten seconds since this one started.
    pub fn round_trips(&self) -> Vec<(MemberId, Arc<DurationHistogram>)> {
        self.0.ping_results.round_trips().into_iter().map(|(member, histogram)| (MemberId(member), histogram)).collect()
    }

    /// Adds a learner. It may start with [`crate::InitialClusterState::Existing`] before or after this call. Like all
    /// membership changes this works on any member, and returns when the change is applied here.
    ///
    /// # Errors
    /// See [`MembershipChangeError`]. After [`MembershipChangeError::Unknown`] the change may have been made.
    pub async fn add_learner(&self, member: MemberId, node: Node) -> Result<(), MembershipChangeError> {
        self.0.changes.change(Change::AddLearner(member, node)).await
    }

    /// Promotes a learner to voter, if it has at least nine tenths of the leader's log.
    ///
    /// # Errors
    /// See [`MembershipChangeError`]. After [`MembershipChangeError::Unknown`] the change may have been made.
    pub async fn promote(&self, member: MemberId) -> Result<(), MembershipChangeError> {
        self.0.changes.change(Change::Promote(member)).await
    }

    /// Removes a member permanently. The leader transfers leadership before it is removed. A removed member stops when
    /// it is notified.
    ///
    /// # Errors
    /// See [`MembershipChangeError`]. After [`MembershipChangeError::Unknown`] the change may have been made.
    pub async fn remove(&self, member: MemberId) -> Result<(), MembershipChangeError> {
        self.0.changes.change(Change::Remove(member)).await
    }

    /// Changes a member's name and URLs.
    ///
    /// # Errors
    /// See [`MembershipChangeError`]. After [`MembershipChangeError::Unknown`] the change may have been made.
    pub async fn update(&self, member: MemberId, node: Node) -> Result<(), MembershipChangeError> {
        self.0.changes.change(Change::Update(member, node)).await
    }

    /// Makes `member` the leader, and returns when the old leader has stepped down.
    ///
    /// # Errors
    /// See [`MembershipChangeError`]. After [`MembershipChangeError::Unknown`] there will be a new leader soon.
    pub async fn transfer_leadership(&self, member: MemberId) -> Result<(), MembershipChangeError> {
        self.0.changes.change(Change::Transfer(member)).await
    }

    /// Purges all applied entries from the log, so that a new member gets a snapshot of the state. Needed once if the
    /// initial state did not come from the log, as after a restore: call it before any member joins, because the log
    /// alone would give another state.
    ///
    /// # Errors
    /// The error that has stopped this member.
    pub async fn purge_applied(&self) -> Result<(), RaftError> {
        let openraft = &self.0.openraft;
        // The applied entry comes from the apply thread, because openraft's metrics may not show it yet.
        let Some(applied) = *self.0.applied.borrow() else { return Ok(()) };
        let stop_error = |reason: String| self.0.fatal.get().unwrap_or_else(|| stopped(&reason));
        // openraft ignores a trigger while it takes an earlier snapshot.
        while openraft.metrics().borrow_watched().snapshot < Some(applied) {
            openraft.trigger().snapshot().await.map_err(|error| stop_error(error.to_string()))?;
            tokio::time::sleep(SNAPSHOT_POLL).await;
        }
        openraft.trigger().purge_log(applied.index).await.map_err(|error| stop_error(error.to_string()))?;
        let wait = openraft.wait(None);
        let purged = wait.metrics(|metrics| metrics.purged >= Some(applied), "the log is purged").await;
        purged.map(drop).map_err(|error| stop_error(error.to_string()))
    }

    /// Says whether the member's disk is short of space. The log then keeps no entries for other members, and is purged
    /// after a few megabytes.
    pub fn set_disk_short(&self, is_short: bool) {
        self.0.changes.peers.retention.set_disk_short(is_short);
    }

    /// The fsync latency of the log, since startup.
    pub fn log_fsync_durations(&self) -> &DurationHistogram {
        &self.0.log_fsync_durations
    }

    /// The current leader, and whether this member may act as the leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// Resolves when an error has stopped this member, and never after a mere [`Raft::shutdown`]. The error is logged
    /// already.
    pub async fn fatal(&self) -> RaftError {
        self.0.fatal.wait().await
    }

    /// Shuts the member down: rejects queued commands, finishes those in flight, transfers leadership if possible,
    /// stops threads and tasks, and releases the state machine and the log's engine. A second call waits for the first.
    ///
    /// # Errors
    /// The error that had stopped this member before.
    pub async fn shutdown(&self) -> Result<(), RaftError> {
        let mut running = self.0.running.lock().await;
        if let Some(Running { batcher, threads, log }) = running.take() {
            self.0.stop.cancel();
            // If the batcher has panicked, that was reported already.
            drop(batcher.await);
            self.transfer_to_any_voter().await;
            drop(self.0.openraft.shutdown().await);
            self.0.tasks.wait().await;
            threads.join().await;
            log.wait().await;
            info!(member = %self.0.member, "member shut down");
        }
        self.0.fatal.get().map_or(Ok(()), Err)
    }

    async fn transfer_to_any_voter(&self) {
        if !self.0.leadership.borrow().is_ready_leader || self.0.fatal.happened() {
            return;
        }
        match self.0.changes.transfer_to_any_voter().await {
            Ok(Some(to)) => info!(%to, "transferred leadership"),
            Ok(None) => {}
            Err(error) => warn!(%error, "could not transfer leadership"),
        }
    }

    /// Bootstraps the cluster if the configuration says so. The only voter of a cluster returns when it is the leader.
    async fn bootstrap_or_join(&self, initial_voters: Option<BTreeMap<u64, Node>>) -> Result<(), RaftError> {
        let Inner { openraft, member, fatal, .. } = &*self.0;
        let failed = |error: RaftError| fatal.get().unwrap_or(error);
        let is_new = !openraft.is_initialized().await.map_err(|error| failed(stopped(&error)))?;
        if is_new && let Some(initial_voters) = initial_voters {
            openraft.initialize(initial_voters).await.map_err(|error| failed(stopped(&error)))?;
        }
        // Elections are enabled only now, because one that overtakes the first entry makes openraft warn of ignored
        // messages.
        openraft.runtime_config().elect(true);
        let voters: Vec<u64> = {
            // The voters come from openraft's state, because its metrics may not show the new membership yet.
            let voters = openraft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect());
            voters.await.map_err(|error| failed(stopped(&error)))?
        };
        if voters != [member.0] {
            info!(%member, voters = voters.len(), "member started");
            return Ok(());
        }
        let mut leadership = self.leadership();
        tokio::select! {
            error = fatal.wait() => Err(error),
            elected = leadership.wait_for(|leadership| leadership.is_ready_leader) => {
                let elected = elected.map_err(|error| stopped(&error))?;
                info!(%member, term = elected.term, "member started as the only voter and is the leader");
                Ok(())
            }
        }
    }
}

/// Accessors for this crate's tests.
#[cfg(test)]
impl<M: StateMachine> Raft<M> {
    pub(crate) fn openraft(&self) -> &Openraft {
        &self.0.openraft
    }

    /// The joint configuration of the latest membership.
    pub(crate) fn joint_config(&self) -> Vec<std::collections::BTreeSet<u64>> {
        self.0.changes.metrics().membership_config.get_joint_config().clone()
    }

    /// What is known of all members, this one first.
    pub(crate) fn known(&self) -> Vec<(u64, crate::boot_history::LastSeen)> {
        self.0.known_peers.all()
    }

    pub(crate) fn known_peers(&self) -> &KnownPeers {
        &self.0.known_peers
    }

    /// How many members responded to the last ping.
    pub(crate) fn pinged(&self) -> usize {
        self.0.ping_results.last().len()
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::tests::{Disk, command, config};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_dropped_member_releases_its_disk() {
        let disk = Disk::in_memory();
        let raft = disk.start(config()).await.unwrap();
        raft.propose(command(0)).await.unwrap();
        let Running { threads, log, .. } = raft.0.running.lock().await.take().unwrap();
        drop(raft);
        threads.join().await;
        log.wait().await;
        let raft = disk.start(config()).await.unwrap();
        assert_eq!(raft.propose(command(1)).await, Ok((1, command(1))));
        raft.shutdown().await.unwrap();
    }

    /// Log lines, as text.
    #[derive(Clone, Default)]
    struct Logged(Arc<parking_lot::Mutex<Vec<u8>>>);

    impl io::Write for Logged {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The test runs on one thread, so that only its own logs are captured.
    #[tokio::test]
    async fn a_first_boot_and_a_restart_log_no_unexpected_warnings() {
        let logged = Logged::default();
        let writer = logged.clone();
        let subscriber = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
        let _captured = tracing::subscriber::set_default(subscriber.with_writer(move || writer.clone()).finish());
        let disk = Disk::in_memory();
        for number in 0..2 {
            let raft = disk.start(config()).await.unwrap();
            raft.propose(command(number)).await.unwrap();
            raft.shutdown().await.unwrap();
        }
        // openraft's `initialize` appends the first entry in term 0, and starts an election at once. If the member wins
        // before it learns that the entry is flushed, openraft ignores that notification and warns of it.
        let is_late_flush = |line: &str| line.contains("sent by vote: <T0-") && line.contains("LocalIO Notification");
        let text = String::from_utf8_lossy(&logged.0.lock()).into_owned();
        assert_eq!(text.lines().find(|line| !is_late_flush(line)), None);
    }
}
