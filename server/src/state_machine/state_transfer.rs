//! Raft's `InstallSnapshot`: sends the state to a member that is too far behind the log, and receives it there. The snapshot is a
//! RocksDB checkpoint, and has that name here to distinguish it from the snapshot files of `meshstore snapshot`.
//!
//! - Store, ledger and raft's record are in one database, so the checkpoint is consistent.

use std::{any::Any, sync::Arc};

use bytes::Bytes;
use engine::{Checkpoint, EngineDir, IncomingCheckpoint};
use raft::{CheckpointPart, CheckpointReceiver, MachineError};

/// A checkpoint of this member's state, for raft to send.
struct OutgoingState {
    checkpoint: Checkpoint,
    parts: Vec<CheckpointPart>,
}

/// A checkpoint of another member's state, as raft receives it.
struct IncomingState(IncomingCheckpoint);

/// Creates a checkpoint of the applied state.
pub(crate) fn create_checkpoint(engine_dir: &EngineDir) -> Result<Arc<dyn raft::Checkpoint>, MachineError> {
    let checkpoint = engine_dir.create_checkpoint().map_err(MachineError::new)?;
    let parts =
        checkpoint.parts().iter().map(|part| CheckpointPart { name: part.name.clone(), bytes: part.bytes }).collect();
    Ok(Arc::new(OutgoingState { checkpoint, parts }))
}

/// Prepares to receive another member's state.
pub(crate) fn receive(engine_dir: &EngineDir, id: &str) -> Result<Box<dyn CheckpointReceiver>, MachineError> {
    Ok(Box::new(IncomingState(engine_dir.receive_checkpoint(id).map_err(MachineError::new)?)))
}

/// The received state.
pub(crate) fn received(receiver: Box<dyn CheckpointReceiver>) -> Result<IncomingCheckpoint, MachineError> {
    let receiver: Box<dyn Any> = receiver;
    match receiver.downcast::<IncomingState>() {
        Ok(incoming) => Ok(incoming.0),
        Err(_) => Err(MachineError::new("the received checkpoint belongs to another kind of state machine")),
    }
}

impl raft::Checkpoint for OutgoingState {
    fn id(&self) -> &str {
        self.checkpoint.id()
    }

    fn parts(&self) -> &[CheckpointPart] {
        &self.parts
    }

    fn read(&self, part: usize, offset: u64, bytes: usize) -> Result<Bytes, MachineError> {
        self.checkpoint.read(part, offset, bytes).map_err(MachineError::new)
    }
}

impl CheckpointReceiver for IncomingState {
    fn received_bytes(&self, part: &CheckpointPart) -> u64 {
        self.0.received_bytes(&of(part))
    }

    fn write(&mut self, part: &CheckpointPart, offset: u64, data: Bytes) -> Result<(), MachineError> {
        self.0.write(&of(part), offset, &data).map_err(MachineError::new)
    }

    fn finish(&mut self, parts: &[CheckpointPart]) -> Result<(), MachineError> {
        let parts: Vec<engine::Part> = parts.iter().map(of).collect();
        self.0.finish(&parts).map_err(MachineError::new)
    }
}

fn of(part: &CheckpointPart) -> engine::Part {
    engine::Part { name: part.name.clone(), bytes: part.bytes }
}
