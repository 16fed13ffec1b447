//! Everything that a member opens before it runs: identity, databases, connections to other members.
//!
//! - In a simulation the disk and the network belong to the simulation.

use std::{path::PathBuf, sync::Arc};

use engine::{Engine, EngineDir};
use raft::{ClusterId, Dialer, InitialClusterState, MemberId};

use crate::{
    config::Config,
    error::ServerError,
    identity::member_file::Identity,
    peers::{certificates::PeerSecurity, dialer::PeerDialer, traffic::PeerTraffic},
    startup::bootstrap::{self, KnownMember},
    storage::{
        recovery::{self, Disks},
        simulated_disk::SimulatedDisk,
    },
};

/// What a member needs to run.
pub(crate) struct MemberResources {
    pub(crate) identity: Identity,
    /// How the member starts if its log is empty.
    pub(crate) initial_state: InitialClusterState,
    pub(crate) state: EngineDir,
    pub(crate) log: Engine,
    /// Directories on each disk that the member uses, to watch the free space.
    pub(crate) dirs: Vec<PathBuf>,
    /// How the member authenticates to other members.
    pub(crate) security: Option<PeerSecurity>,
    /// Connects to other members. `None`: this member cannot.
    pub(crate) dialer: Option<Arc<dyn Dialer>>,
    /// Counts the traffic between members.
    pub(crate) traffic: Arc<PeerTraffic>,
}

impl MemberResources {
    /// Opens an existing data directory. A member that `is_offline` contacts no other member, so it needs no key.
    pub(crate) async fn of_data_dir(config: &Config, is_offline: bool) -> Result<Self, ServerError> {
        let KnownMember { identity, initial_cluster } = bootstrap::load_or_create(config).await?;
        let ids = (identity.cluster(), identity.member());
        let security = if is_offline {
            None
        } else {
            PeerSecurity::open(config.peer_files.as_ref(), &config.member_ca_keys(), ids)?
        };
        let may_repair = !is_offline && !config.force_new_cluster;
        let Disks { state, log, log_dir, is_new } = recovery::open(config, identity.member(), may_repair)?;
        let initial_state = bootstrap::initial_state(config, initial_cluster, &identity, is_new).await?;
        let traffic = Arc::<PeerTraffic>::default();
        let dialer = security.clone().map(|security| -> Arc<dyn Dialer> {
            let raft_config = raft_config(config, identity.cluster(), identity.member(), initial_state.clone());
            Arc::new(PeerDialer::new(security, raft_config, Arc::clone(&traffic)))
        });
        let dirs = vec![config.data_dir.clone(), log_dir];
        Ok(Self { identity, initial_state, state, log, dirs, security, dialer, traffic })
    }

    /// Creates a member's resources in a simulation.
    pub(crate) fn simulated(
        config: &Config,
        disk: &SimulatedDisk,
        joined: Option<(ClusterId, MemberId)>,
        dialer: Arc<dyn Dialer>,
    ) -> Self {
        let (identity, initial_state) = bootstrap::simulated_identity(config, joined);
        let state = disk.state.clone();
        let log = disk.log.clone();
        let traffic = Arc::default();
        Self { identity, initial_state, state, log, dirs: vec![], security: None, dialer: Some(dialer), traffic }
    }
}

pub(crate) fn raft_config(
    config: &Config,
    cluster: ClusterId,
    member: MemberId,
    initial_state: InitialClusterState,
) -> raft::Config {
    raft::Config {
        initial_state,
        force_new_cluster: config.force_new_cluster,
        request_timeout: config.request_timeout(),
        heartbeat: config.heartbeat,
        election_timeout: config.election_timeout,
        snapshot_count: config.snapshot_count,
        snapshot_catchup_entries: config.snapshot_catchup_entries,
        ..raft::Config::new(cluster, member)
    }
}
