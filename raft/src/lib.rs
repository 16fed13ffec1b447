//! Replicates a log of opaque commands with the Raft protocol, and applies it to a state machine.
//!
//! Owns: the replicated log (entries, vote, commit index) on [`engine`], elections and membership, the communication
//!       between members, and the thread that applies committed entries to a [`StateMachine`]. Only this crate uses
//!       `openraft`, and none of its types is public here.
//! In:   commands from [`Raft::propose`], reads from [`Raft::read_barrier`], membership changes; connections to other
//!       members from a [`Dialer`], and their calls at [`Raft::service`].
//! Out:  committed entries to [`StateMachine::apply`]; each command's response to its caller; a [`StateSnapshot`] of
//!       the state to a member that is far behind.
//!
//! - Nothing is acknowledged before a quorum has it on stable storage, the local disk included.
//! - Each committed entry is applied exactly once and in log order, also after a crash: the state machine stores the
//!   applied index (`applied_state`) in the same atomic write as the effects.
//! - A command is applied at most once, even if the leader changes while it is forwarded.
//! - A failed write or sync of the log stops the member ([`Raft::fatal`]). It is never retried.
//! - A corrupt record is an error that names it. It is never skipped, and the log is never truncated there.
//! - The log is the only record of an entry until the state is durable, and is purged only up to there.
//! - Every queue is bounded, and so is the log, in bytes. A command that is rejected because a queue is full was not
//!   appended.
//! - A voter that lost its data is detected by the other members, and is excluded from the cluster.

mod apply;
mod boot_history;
mod codec;
mod config;
mod dialer;
mod error;
mod fatal;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod housekeeping;
mod identity;
mod log;
mod member;
mod member_state;
mod membership;
mod membership_change;
mod peer;
mod pending_proposals;
mod propose;
mod read;
mod release;
mod service;
mod state_machine;
mod status;
mod threads;
mod types;
mod watchdog;

use engine::Keyspace;

pub use config::{Config, InitialClusterState};
pub use dialer::{ConnectionClass, DialError, Dialer, NoPeers, tune_endpoint};
pub use error::{MembershipChangeError, ProposeError, RaftError, ReadError, StateMachineError};
pub use identity::{ClusterId, MemberId, Node};
pub use log::{StateCheck, check_state, is_complete, recorded_members};
pub use member::Raft;
pub use membership::{Member, Role};
pub use service::{AuthenticatedPeer, ProgressReports};
pub use state_machine::{CommittedEntry, SnapshotPart, SnapshotReceiver, StateMachine, StateSnapshot};
pub use status::{Leadership, Progress, Status};

/// The keyspaces that the engine for [`Raft::start`] must have.
pub const KEYSPACES: &[Keyspace] = log::KEYSPACES;

#[cfg(test)]
mod tests;
