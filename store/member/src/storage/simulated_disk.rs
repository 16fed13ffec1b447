//! The disk of a member in a simulation.

use engine::{DiskLatency, Engine, EngineDir};

use crate::state_machine;

/// The disk of a simulated member. It outlives the member. Clones share it.
#[derive(Clone, Debug)]
pub struct SimulatedDisk {
    pub(crate) state: EngineDir,
    pub(crate) log: Engine,
}

impl SimulatedDisk {
    /// An empty disk. `latency` determines its speed.
    pub fn new(latency: &DiskLatency) -> Self {
        let state = EngineDir::simulated(&state_machine::keyspaces(), latency.clone());
        Self { state, log: Engine::simulated(raft::KEYSPACES, latency.clone()) }
    }

    /// Simulates a power failure while no member uses the disk. Writes that were not synced are lost, except for the
    /// first ones: `kept` gets their number and returns how many survive.
    pub fn lose_power(&self, mut kept: impl FnMut(usize) -> usize) {
        for engine in [self.log.clone(), self.state.engine()] {
            engine.crash(kept(engine.unsynced_batches()));
        }
    }
}
