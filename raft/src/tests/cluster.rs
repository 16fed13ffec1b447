//! Clusters of members in one process, each on a disk of its own.

use std::{collections::BTreeMap, future::Future, time::Duration};

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::{Disk, net::Net, state_machine, state_machine::TestStateMachine};
use crate::{ClusterId, Config, InitialClusterState, Leadership, MemberId, Node, Raft, RaftError};

/// Longer than anything in a test takes.
const TEST_TIMEOUT: Duration = Duration::from_mins(2);

pub(super) struct Cluster {
    pub(super) net: Net,
    pub(super) members: BTreeMap<u64, Running>,
    pub(super) disks: BTreeMap<u64, Disk>,
    /// The configuration of all members, apart from their ids.
    pub(super) config: Config,
    pub(super) initial_voters: Vec<u64>,
}

pub(super) struct Running {
    pub(super) raft: Raft<TestStateMachine>,
    server: JoinHandle<()>,
}

pub(super) fn node(member: u64) -> Node {
    Node { name: format!("m{member}"), peer_urls: vec![format!("http://m{member}:2380")], ..Node::default() }
}

impl Cluster {
    /// Starts a new cluster of members 1 to `initial_voters`.
    pub(super) async fn with_members(initial_voters: u64) -> Self {
        Self::with_config(initial_voters, |config| config).await
    }

    pub(super) async fn with_config(initial_voters: u64, change: impl FnOnce(Config) -> Config) -> Self {
        let config = Config {
            heartbeat: Duration::from_millis(40),
            election_timeout: Duration::from_millis(600),
            request_timeout: TEST_TIMEOUT,
            ..Config::new(ClusterId(0xc1), MemberId(1))
        };
        let initial_voters: Vec<u64> = (1..=initial_voters).collect();
        let members = BTreeMap::new();
        let disks = BTreeMap::new();
        let mut cluster =
            Self { net: Net::new(), members, disks, config: change(config), initial_voters: initial_voters.clone() };
        for member in initial_voters {
            cluster.start(member).await;
        }
        cluster
    }

    /// The initial cluster state that the initial members start with.
    pub(super) fn new_cluster(&self) -> InitialClusterState {
        InitialClusterState::New(self.initial_voters.iter().map(|voter| (MemberId(*voter), node(*voter))).collect())
    }

    pub(super) async fn try_start(&mut self, member: u64, initial_state: InitialClusterState) -> Result<(), RaftError> {
        let disk = self.disks.entry(member).or_insert_with(Disk::in_memory).clone();
        let raft = self.launch(member, initial_state, &disk).await?;
        let server = self.net.serve(member, &raft);
        self.members.insert(member, Running { raft, server });
        Ok(())
    }

    /// Starts a member that no other member can reach.
    pub(super) async fn launch(
        &self,
        member: u64,
        initial_state: InitialClusterState,
        disk: &Disk,
    ) -> Result<Raft<TestStateMachine>, RaftError> {
        let config = Config { member: MemberId(member), initial_state, ..self.config.clone() };
        let dialer = self.net.dialer(&config);
        let machine = TestStateMachine::new(disk.state.clone()).receiving_snapshots_in(disk.partial_snapshots.clone());
        Raft::start(config, disk.log.clone(), machine, dialer).await
    }

    pub(super) async fn start(&mut self, member: u64) {
        let initial_state =
            if self.initial_voters.contains(&member) { self.new_cluster() } else { InitialClusterState::Existing };
        self.try_start(member, initial_state).await.unwrap();
    }

    /// Shuts a member down.
    pub(super) async fn stop(&mut self, member: u64) -> Result<(), RaftError> {
        let Running { raft, server } = self.members.remove(&member).unwrap();
        let stopped = raft.shutdown().await;
        self.net.close(member);
        server.abort();
        stopped
    }

    pub(super) async fn shutdown(mut self) {
        self.net.heal();
        while let Some(member) = self.members.keys().next().copied() {
            drop(self.stop(member).await);
        }
    }

    pub(super) fn raft(&self, member: u64) -> Raft<TestStateMachine> {
        self.members[&member].raft.clone()
    }

    pub(super) fn applied_commands(&self, member: u64) -> Vec<Bytes> {
        state_machine::read(&self.disks[&member].state)
    }

    /// Waits until all of `among` know the same leader, and that one acts as the leader.
    pub(super) async fn leader_among(&self, among: &[u64]) -> u64 {
        self.until("a leader that all members agree on", || {
            let known: Vec<Leadership> =
                among.iter().map(|member| *self.members[member].raft.leadership().borrow()).collect();
            let leader = known[0].leader?.0;
            let all_agree = known.iter().all(|now| now.leader == known[0].leader && now.term == known[0].term);
            let is_ready_leader =
                among.contains(&leader) && self.members[&leader].raft.leadership().borrow().is_ready_leader;
            (all_agree && is_ready_leader).then_some(leader)
        })
        .await
    }

    pub(super) async fn leader(&self) -> u64 {
        let all: Vec<u64> = self.members.keys().copied().collect();
        self.leader_among(&all).await
    }

    pub(super) async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        *self.members.keys().find(|member| **member != leader).unwrap()
    }

    /// Waits until every member has pinged every other one.
    pub(super) async fn all_pinged(&self) {
        let others = self.members.len() - 1;
        let all = || self.members.values().all(|running| running.raft.pinged() == others);
        self.until("pings", || all().then_some(())).await;
    }

    /// Waits until all of `among` have applied the same `count` commands.
    pub(super) async fn wait_for_agreement(&self, among: &[u64], count: usize) -> Vec<Bytes> {
        self.until("the same commands everywhere", || {
            let first = self.applied_commands(among[0]);
            let equal = first.len() == count && among.iter().all(|member| self.applied_commands(*member) == first);
            equal.then_some(first)
        })
        .await
    }

    /// Waits until `probe` returns something.
    pub(super) async fn until<T>(&self, what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
        let polling = async {
            loop {
                if let Some(seen) = probe() {
                    return seen;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        with_timeout(what, polling).await
    }
}

/// Awaits `future`, and panics if it takes too long.
pub(super) async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future).await.unwrap_or_else(|_| panic!("no {what} after {TEST_TIMEOUT:?}"))
}
