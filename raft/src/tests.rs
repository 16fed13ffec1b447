//! Tests of the whole crate, with a small state machine that keeps a journal of the commands it applied.

mod checkpoints;
mod cluster;
mod corrupt_disks;
mod elections;
mod force_new_cluster;
pub(crate) mod journal;
mod membership;
mod net;
mod proposals;
mod releases;
mod restarts;
mod stale_disks;

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use engine::{Batch, Durability, Engine, Options, Read, Space};

use self::journal::{Journal, PartialCheckpoints};
use crate::{ClusterId, Config, MemberId, NoPeers, Raft, RaftError, SPACES};

/// A member's disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) log: Engine,
    pub(crate) state: Engine,
    pub(crate) partial_checkpoints: PartialCheckpoints,
}

impl Disk {
    pub(crate) fn in_memory() -> Self {
        Self {
            log: Engine::in_memory(SPACES),
            state: Engine::in_memory(journal::SPACES),
            partial_checkpoints: PartialCheckpoints::default(),
        }
    }

    fn open(dir: &Path) -> Self {
        let options = Options::default();
        Self {
            log: Engine::open(&dir.join("log"), SPACES, &options).unwrap(),
            state: Engine::open(&dir.join("state"), journal::SPACES, &options).unwrap(),
            partial_checkpoints: PartialCheckpoints::default(),
        }
    }

    /// A copy of the current contents.
    fn copy(&self) -> Self {
        Self {
            // Copied in this order, the log has everything that is applied, even if the member writes meanwhile.
            state: copy(&self.state, journal::SPACES),
            log: copy(&self.log, SPACES),
            partial_checkpoints: PartialCheckpoints::default(),
        }
    }

    pub(crate) async fn start(&self, config: Config) -> Result<Raft<Journal>, RaftError> {
        Raft::start(config, self.log.clone(), Journal::new(self.state.clone()), Arc::new(NoPeers)).await
    }
}

pub(crate) fn copy(from: &Engine, spaces: &'static [Space]) -> Engine {
    let to = Engine::in_memory(spaces);
    let mut batch = Batch::new();
    for space in spaces {
        from.rows(*space).unwrap().into_iter().for_each(|(key, value)| batch.put(*space, key, value));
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
