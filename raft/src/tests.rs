//! Tests of the whole crate, with a small state machine that records the commands it applied.

mod bounds;
mod cluster;
mod corrupt_disks;
mod elections;
mod force_new_cluster;
mod membership;
mod net;
mod proposals;
mod releases;
mod restarts;
mod snapshots;
mod stale_disks;
mod state_check;
pub(crate) mod state_machine;

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use engine::{Batch, Durability, Engine, Keyspace, Options, Read};

use self::state_machine::{PartialSnapshots, TestStateMachine};
use crate::{ClusterId, Config, KEYSPACES, MemberId, NoPeers, Raft, RaftError};

/// A member's disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) log: Engine,
    pub(crate) state: Engine,
    pub(crate) partial_snapshots: PartialSnapshots,
}

impl Disk {
    pub(crate) fn in_memory() -> Self {
        Self {
            log: Engine::in_memory(KEYSPACES),
            state: Engine::in_memory(state_machine::KEYSPACES),
            partial_snapshots: PartialSnapshots::default(),
        }
    }

    fn open(dir: &Path) -> Self {
        let options = Options::default();
        Self {
            log: Engine::journal(&dir.join("log"), KEYSPACES).unwrap(),
            state: Engine::open(&dir.join("state"), state_machine::KEYSPACES, &options).unwrap(),
            partial_snapshots: PartialSnapshots::default(),
        }
    }

    /// A copy of the current contents.
    fn copy(&self) -> Self {
        Self {
            // Copied in this order, the log has everything that is applied, even if the member writes meanwhile.
            state: copy(&self.state, state_machine::KEYSPACES),
            log: copy(&self.log, KEYSPACES),
            partial_snapshots: PartialSnapshots::default(),
        }
    }

    pub(crate) async fn start(&self, config: Config) -> Result<Raft<TestStateMachine>, RaftError> {
        Raft::start(config, self.log.clone(), TestStateMachine::new(self.state.clone()), Arc::new(NoPeers)).await
    }
}

pub(crate) fn copy(from: &Engine, keyspaces: &'static [Keyspace]) -> Engine {
    let to = Engine::in_memory(keyspaces);
    let mut batch = Batch::new();
    for keyspace in keyspaces {
        from.rows(*keyspace).unwrap().into_iter().for_each(|(key, value)| batch.put(*keyspace, key, value));
    }
    to.write(batch, Durability::Synced).unwrap();
    to
}

/// The election timeout is longer than any test: what passes does not depend on it.
pub(crate) fn config() -> Config {
    let election_timeout = Duration::from_hours(1);
    Config { election_timeout, ..Config::new(ClusterId(0xc1), MemberId(0xa)) }
}

pub(crate) fn command(number: usize) -> Bytes {
    Bytes::from(format!("command {number}"))
}
