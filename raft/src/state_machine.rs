//! The interface of the state machine that the log is applied to.

use std::{any::Any, sync::Arc};

use bytes::Bytes;
use types::Release;

use crate::StateMachineError;

/// A deterministic state machine: the same entries in the same order give the same state and results on every member.
pub trait StateMachine: Send + 'static {
    /// The result of one command, rejections included. Returned to the caller that proposed it.
    type Response: Send + 'static;

    /// Raft's last applied log id and membership, as the last [`StateMachine::apply`] or [`StateMachine::install`]
    /// stored them. `None` if nothing was ever applied. What it returns at a start must be on stable storage.
    ///
    /// # Errors
    /// A disk error. The member does not start, or stops.
    fn applied_state(&self) -> Result<Option<Bytes>, StateMachineError>;

    /// The cluster's version as of the last applied entry. All members are of this release or a later one, so from here
    /// on the log may contain commands and formats of this release. `None` until the cluster has agreed on a version,
    /// and always for a state machine without versions. Never decreases.
    fn version(&self) -> Option<Release> {
        None
    }

    /// Applies committed entries in order, and stores `applied_state`, which is opaque to the state machine, in the
    /// same atomic write. Returns the responses of each entry, one for each command.
    ///
    /// Called only on the apply thread. The write need not be synced: until [`StateMachine::sync`] the log can restore
    /// it.
    ///
    /// # Errors
    /// Only failures that do not depend on the state, such as a failed disk or an undecodable command. The member
    /// stops.
    fn apply(
        &mut self,
        entries: Vec<CommittedEntry>,
        applied_state: Bytes,
    ) -> Result<Vec<Vec<Self::Response>>, StateMachineError>;

    /// Whether an entry with these commands must be the last one of its call of [`StateMachine::apply`], because a
    /// command needs the state as of exactly this entry.
    fn ends_batch(_commands: &[Bytes]) -> bool {
        false
    }

    /// Makes everything durable that was applied before the call, so that the log up to there can be purged. Called
    /// only on the apply thread. The returned future is awaited in an async task, so it must not block.
    ///
    /// # Errors
    /// A disk error. The member stops.
    fn sync(&self) -> impl Future<Output = Result<(), StateMachineError>> + Send + 'static;

    /// Creates a snapshot of the state, with its [`StateMachine::applied_state`]. The snapshot is on stable storage,
    /// and later applies do not change it. It is dropped when no member needs it any more, and must then free its
    /// space.
    ///
    /// Called only on the apply thread, which waits for it: it must not copy large amounts of data.
    ///
    /// # Errors
    /// A disk error. The member stops. The default, which makes no snapshots, suits a member that is alone in its
    /// cluster.
    fn snapshot(&mut self) -> Result<Arc<dyn StateSnapshot>, StateMachineError> {
        Err(StateMachineError::new("this state machine does not create snapshots"))
    }

    /// Starts or resumes receiving another member's snapshot, without changing the current state. If the same snapshot
    /// was received in part before, that part is still there. Parts of other snapshots are deleted. Called only on the
    /// apply thread.
    ///
    /// `id` is the snapshot's [`StateSnapshot::id`] as another member sent it. Do not trust it as part of a path.
    ///
    /// # Errors
    /// A disk error. The snapshot is not received, and the member continues.
    fn receive_snapshot(&mut self, id: &str) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
        Err(StateMachineError::new(format!("this state machine does not accept snapshots, and rejects {id:?}")))
    }

    /// Atomically replaces the whole state by a received and finished snapshot. [`StateMachine::applied_state`] then
    /// returns the snapshot's applied state. Called only on the apply thread.
    ///
    /// # Errors
    /// Any error stops the member.
    fn install(&mut self, received: Box<dyn SnapshotReceiver>) -> Result<(), StateMachineError> {
        drop(received);
        Err(StateMachineError::new("this state machine does not accept snapshots"))
    }
}

/// One part of a snapshot, such as a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPart {
    /// Unique within the snapshot. If it comes from another member, do not trust it as part of a path.
    pub name: String,
    /// The length of the part.
    pub bytes: u64,
}

/// The state machine's state at one moment: the snapshot that is sent to a member that is far behind. Its parts can be
/// read in any order, concurrently, on any thread.
pub trait StateSnapshot: Send + Sync + 'static {
    /// A globally unique name of this snapshot.
    fn id(&self) -> &str;

    /// The snapshot's parts, in the order in which they are sent.
    fn parts(&self) -> &[SnapshotPart];

    /// Reads up to `bytes` bytes of the part at position `part` of [`StateSnapshot::parts`], from `offset` on. Returns
    /// fewer only at the end of the part.
    ///
    /// # Errors
    /// On a disk error, or if the part is corrupt.
    fn read(&self, part: usize, offset: u64, bytes: usize) -> Result<Bytes, StateMachineError>;
}

/// Receives another member's snapshot. [`StateMachine::install`] gets it back, and can downcast it to its own type.
/// If it is dropped before it is finished, it keeps what was received for a later attempt.
pub trait SnapshotReceiver: Any + Send {
    /// How many bytes of `part` were received, from its start.
    fn received_bytes(&self, part: &SnapshotPart) -> u64;

    /// Appends `data` to `part`. `offset` equals [`SnapshotReceiver::received_bytes`].
    ///
    /// # Errors
    /// On a disk error, or if no snapshot of this state machine has such a part.
    fn write(&mut self, part: &SnapshotPart, offset: u64, data: Bytes) -> Result<(), StateMachineError>;

    /// All of `parts` were received: makes them durable, and checks that they are a complete snapshot.
    ///
    /// # Errors
    /// On a disk error, or if the snapshot is invalid. Nothing of it is kept then.
    fn finish(&mut self, parts: &[SnapshotPart]) -> Result<(), StateMachineError>;
}

/// An entry of the log that a quorum has on stable storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// The entry's position in the log. Entries have consecutive indexes.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// The proposed commands, in the order in which they are applied. Empty for elections and membership changes.
    pub commands: Vec<Bytes>,
}
