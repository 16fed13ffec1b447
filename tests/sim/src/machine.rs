//! A simulated machine: the host, disk and clock of one member. It outlives the member's process.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use engine::DiskLatency;
use futures_util::FutureExt;
use member::{AuthConfig, Config, InitialCluster, InitialMember, Member, ServerError, SimulatedDisk};
use raft::{ClusterId, MemberId, RaftError};
use tokio::{sync::Notify, time::sleep};
use tonic::service::Routes;

use crate::{
    network::{CLIENT_PORT, PEER_PORT, SimulatedDialer, serve},
    plan::Plan,
    wall_clock::WallClock,
};

/// Longest usual duration of a sync.
const SYNC_MICROS: u64 = 1_500;

/// Interval for polling whether the member is in joint consensus.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One member's machine. Clones share it.
#[derive(Clone)]
pub(crate) struct Machine(Arc<Inner>);

struct Inner {
    name: String,
    initial: InitialCluster,
    joined: Option<(ClusterId, MemberId)>,
    plan: Plan,
    disk: SimulatedDisk,
    sync_latency: Arc<SyncLatency>,
    wall_clock: WallClock,
    /// Signals the member to shut down.
    shutdown_requested: Notify,
    /// The member stopped because it was removed.
    removed: AtomicBool,
    /// Whether the member was in joint consensus at the last poll.
    is_in_joint_consensus: AtomicBool,
}

/// The sync latency of a disk.
#[derive(Default)]
struct SyncLatency {
    sync_micros_max: AtomicU64,
}

impl SyncLatency {
    async fn wait(&self) {
        let max = self.sync_micros_max.load(Ordering::Relaxed);
        let micros = rand::random_range(0..=max);
        sleep(Duration::from_micros(micros)).await;
    }
}

impl Machine {
    /// The machine of one of the initial members, which are named `m1`, `m2` and so on.
    pub(crate) fn initial_member(number: usize, plan: &Plan) -> Self {
        let others =
            (1..=plan.members).map(|number| InitialMember { name: name(number), peer_urls: peer_urls(number) });
        let initial =
            if plan.members == 1 { InitialCluster::Single } else { InitialCluster::Members(others.collect()) };
        Self::new(number, initial, None, plan)
    }

    /// The machine of a member that was added later.
    pub(crate) fn joiner(number: usize, ids: (ClusterId, MemberId), plan: &Plan) -> Self {
        Self::new(number, InitialCluster::Single, Some(ids), plan)
    }

    fn new(number: usize, initial: InitialCluster, joined: Option<(ClusterId, MemberId)>, plan: &Plan) -> Self {
        let sync_latency = Arc::new(SyncLatency { sync_micros_max: AtomicU64::new(SYNC_MICROS) });
        let latency = {
            let sync_latency = Arc::clone(&sync_latency);
            DiskLatency::new(move || {
                let sync_latency = Arc::clone(&sync_latency);
                Box::pin(async move { sync_latency.wait().await })
            })
        };
        let (disk, plan, wall_clock) = (SimulatedDisk::new(&latency), plan.clone(), WallClock::new(plan.seed, number));
        let name = name(number);
        let shutdown_requested = Notify::new();
        let removed = AtomicBool::new(false);
        let is_in_joint_consensus = AtomicBool::new(false);
        Self(Arc::new(Inner {
            name,
            initial,
            joined,
            plan,
            disk,
            sync_latency,
            wall_clock,
            shutdown_requested,
            removed,
            is_in_joint_consensus,
        }))
    }

    /// The host's name.
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    /// Runs the member, at each start of the host. Returns after a requested shutdown, and fails if the member stopped
    /// by an error.
    pub(crate) async fn run(self) -> Result<(), Box<dyn Error>> {
        self.0.wall_clock.install();
        match self.run_member().await {
            Err(ServerError::Raft(RaftError::Removed)) => {
                self.0.removed.store(true, Ordering::Relaxed);
                Ok(())
            }
            result => result.map_err(|error| format!("member {} stopped: {error}", self.name()).into()),
        }
    }

    async fn run_member(&self) -> Result<(), ServerError> {
        // Discards a shutdown request that was meant for the previous process.
        let _stale = self.0.shutdown_requested.notified().now_or_never();
        // The flush at a graceful shutdown may fail, too.
        self.0.disk.lose_power(|_| 0);
        let config = self.config();
        let raft = raft::Config {
            heartbeat: config.heartbeat,
            election_timeout: config.election_timeout,
            ..raft::Config::new(ClusterId(0), MemberId(0))
        };
        let member = Member::simulated(config, &self.0.disk, self.0.joined, Arc::new(SimulatedDialer(raft))).await?;
        let ports = [serving(PEER_PORT, member.simulated_peer_routes()), serving(CLIENT_PORT, member.routes())];
        let result = tokio::select! {
            error = member.fatal() => {
                drop(member.shutdown().await);
                Err(error)
            }
            () = self.0.shutdown_requested.notified() => member.shutdown().await,
            () = self.poll_joint_consensus(&member) => Ok(()),
        };
        ports.iter().for_each(tokio::task::JoinHandle::abort);
        result
    }

    /// Keeps recording whether the member is in joint consensus, until the future is dropped.
    async fn poll_joint_consensus(&self, member: &Member) {
        loop {
            self.0.is_in_joint_consensus.store(member.is_in_joint_consensus(), Ordering::Relaxed);
            sleep(POLL_INTERVAL).await;
        }
    }

    fn config(&self) -> Config {
        let Inner { name, initial, plan, .. } = &*self.0;
        let defaults = store::Limits::default();
        Config {
            name: name.clone(),
            advertise_client_urls: vec![format!("http://{name}:{CLIENT_PORT}")],
            advertise_peer_urls: vec![format!("https://{name}:{PEER_PORT}")],
            initial_cluster: initial.clone(),
            learners_max: 2,
            heartbeat: plan.heartbeat,
            election_timeout: plan.election_timeout,
            snapshot_count: plan.snapshot_count,
            snapshot_catchup_entries: plan.snapshot_catchup_entries,
            store: store::Limits {
                lease_ttl_min: Duration::from_secs(1),
                watch_queue: store::QueueLimits { revisions: plan.watch_queue, ..defaults.watch_queue },
                compaction_batch_limit: plan.compaction_batch_limit,
                lease_checkpoint_interval: Duration::from_secs(2),
                row_cache_bytes_max: 4 << 10,
                ..defaults
            },
            auth: AuthConfig { bcrypt_cost: 4, token_ttl: plan.token_ttl, ..AuthConfig::default() },
            watch_progress_interval: Duration::from_secs(1),
            ..Config::default()
        }
    }

    pub(crate) fn wall_clock(&self) -> &WallClock {
        &self.0.wall_clock
    }

    /// Requests a graceful shutdown of the member.
    pub(crate) fn request_shutdown(&self) {
        self.0.shutdown_requested.notify_one();
    }

    /// Whether the member stopped because it was removed.
    pub(crate) fn is_removed(&self) -> bool {
        self.0.removed.load(Ordering::Relaxed)
    }

    /// Whether the member recently reported an unfinished membership change.
    pub(crate) fn is_in_joint_consensus(&self) -> bool {
        self.0.is_in_joint_consensus.load(Ordering::Relaxed)
    }

    /// Drops unsynced writes from the disk of a stopped member, except for those that `kept` selects.
    pub(crate) fn lose_power(&self, kept: impl FnMut(usize) -> usize) {
        self.0.disk.lose_power(kept);
    }

    /// Sets the longest duration of a sync. `None` restores the usual one.
    pub(crate) fn slow_disk(&self, sync_max: Option<Duration>) {
        let micros = sync_max.map_or(SYNC_MICROS, |sync| u64::try_from(sync.as_micros()).unwrap_or(u64::MAX));
        self.0.sync_latency.sync_micros_max.store(micros, Ordering::Relaxed);
    }
}

/// Serves a port for as long as the host runs.
fn serving(port: u16, routes: Routes) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        serve(port, routes).await.expect("a simulated port can be served");
    })
}

/// The name of a member's host.
pub(crate) fn name(number: usize) -> String {
    format!("m{number}")
}

/// A member's URLs for other members.
pub(crate) fn peer_urls(number: usize) -> Vec<String> {
    vec![format!("https://{}:{PEER_PORT}", name(number))]
}
