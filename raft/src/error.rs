//! Errors, grouped by what the caller can do about them.

use std::{error::Error, sync::Arc};

use types::Release;

use crate::{ClusterId, MemberId};

/// Why a member could not start, or why it stopped.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RaftError {
    /// The configuration is invalid.
    #[error("raft configuration: {reason}")]
    Config {
        /// Which field, and why.
        reason: String,
    },
    /// The log on this disk belongs to another member or cluster.
    #[error(
        "this log belongs to member {found_member} of cluster {found_cluster}, \
         but this is member {member} of cluster {cluster}: is it the right data directory?"
    )]
    WrongOwner {
        /// The configured cluster.
        cluster: ClusterId,
        /// The configured member.
        member: MemberId,
        /// The cluster that the log belongs to.
        found_cluster: ClusterId,
        /// The member that the log belongs to.
        found_member: MemberId,
    },
    /// A record is corrupt or missing. The log was not changed. Restore this member from a backup, or replace it.
    #[error("corrupt raft log: {what}: {reason}")]
    Corrupt {
        /// The record, such as `entry 17` or `vote`.
        what: String,
        /// What is wrong with the record.
        reason: String,
    },
    /// Other members recorded a later state of this member, or another disk: it has lost votes or entries, and its vote
    /// could undo acknowledged writes. It refuses to start on this disk from now on. Start it on its original disk. If
    /// that is lost, replace the member.
    #[error(
        "this member has lost data: {reason}; start it on its original disk, \
         or replace it (`meshstore cluster replace`, or `member remove` and `member add`)"
    )]
    LostData {
        /// Which member noticed, and what.
        reason: String,
    },
    /// `--force-new-cluster` was rejected. The log was not changed.
    #[error("--force-new-cluster is rejected: {reason}")]
    ForceNewCluster {
        /// Why, and what to do.
        reason: String,
    },
    /// The member was removed from the cluster. Its id is never used again: add a new member on an empty disk.
    #[error("this member was removed from the cluster")]
    Removed,
    /// The cluster version enables data formats that this release cannot decode.
    #[error(
        "this is release {release}, and the cluster is at {version}, which it does not understand: \
         start this member with release {version} or the next one"
    )]
    TooOld {
        /// This member's release.
        release: Release,
        /// The cluster's version.
        version: Release,
    },
    /// The cluster is older than the release before this one, or than the first release.
    #[error(
        "this is release {release}, and the cluster is at {version}: releases cannot be skipped, \
         and the oldest that this one upgrades from is {}",
        .release.previous()
    )]
    TooNew {
        /// This member's release.
        release: Release,
        /// The cluster's version, or the leader's release if there is no version yet.
        version: Release,
    },
    /// An intact record of a later release, which this release cannot decode.
    #[error(
        "{what} was written by a later release, in format {format}, which release {} cannot read: \
         start this member with the release that the others run",
        Release::CURRENT
    )]
    NewerFormat {
        /// The record, such as `entry 17` or `vote`.
        what: String,
        /// The record's format version.
        format: u8,
    },
    /// The log's disk failed. Failed writes are not retried, because the state of the disk is unknown after them.
    #[error("the disk of the raft log failed")]
    Log(#[source] Arc<engine::EngineError>),
    /// The state machine failed.
    #[error(transparent)]
    StateMachine(#[from] StateMachineError),
    /// A thread or task of the member exited unexpectedly.
    #[error("raft stopped: {reason}")]
    Stopped {
        /// Which one exited, and why.
        reason: String,
    },
}

impl From<engine::EngineError> for RaftError {
    fn from(error: engine::EngineError) -> Self {
        Self::Log(Arc::new(error))
    }
}

/// The state machine failed, so this member cannot continue.
#[derive(Clone, Debug, thiserror::Error)]
#[error("state machine failed: {0}")]
pub struct StateMachineError(#[source] Arc<dyn Error + Send + Sync>);

impl StateMachineError {
    /// Wraps the state machine's error.
    pub fn new(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(Arc::from(source.into()))
    }
}

/// Why a proposal has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command was not appended: no leader accepted it within [`crate::Config::request_timeout`]. Try again.
    #[error("no leader")]
    NoLeader,
    /// The command was not appended: too many proposals are waiting. Try later.
    #[error("too many proposals are waiting")]
    Busy,
    /// The command was not appended: it is longer than [`crate::Config::command_bytes_max`].
    #[error("command of {bytes} bytes is longer than the {bytes_max} allowed")]
    TooLarge {
        /// The command's length.
        bytes: usize,
        /// The maximum length of a command.
        bytes_max: usize,
    },
    /// The command may have been applied, may be applied later, or never: there was no response within
    /// [`crate::Config::request_timeout`], or the member stopped.
    #[error("the outcome of the proposal is unknown")]
    Unknown,
    /// The command was not appended, and never will be: its deadline passed before a leader accepted it.
    #[error("no leader accepted the proposal before its deadline")]
    Expired,
    /// The command was not appended: the member is shutting down, or was stopped by an error.
    #[error("this member is stopped")]
    Stopped,
}

/// Why a read cannot be linearizable now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader was found within [`crate::Config::request_timeout`]. Try again.
    #[error("no leader")]
    NoLeader,
    /// The leader could not confirm in time that it is still the leader.
    #[error("no quorum confirmed the read in time")]
    NoQuorum,
    /// Too many reads are waiting. Try later.
    #[error("too many reads are waiting")]
    Busy,
    /// The member is shutting down, or was stopped by an error.
    #[error("this member is stopped")]
    Stopped,
}

/// Why the membership was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipChangeError {
    /// Nothing was changed: no leader was found within [`crate::Config::request_timeout`]. Try again.
    #[error("no leader")]
    NoLeader,
    /// The change may or may not have been made: list the members.
    #[error("the outcome of the change is unknown")]
    Unknown,
    /// Nothing was changed: another change is in progress. Try again.
    #[error("another membership change is in progress")]
    InProgress,
    /// There is already a member with this id.
    #[error("member {0} already exists")]
    Exists(MemberId),
    /// Another member has the name.
    #[error(
        "there is a member named {name} already ({by}): choose another name (--name), or replace that member with \
         'meshstore cluster replace'"
    )]
    NameTaken {
        /// The name.
        name: String,
        /// The member that has the name.
        by: MemberId,
    },
    /// The id belonged to a removed member, and is never used again.
    #[error("member {0} was removed, and its id cannot be used again")]
    Removed(MemberId),
    /// There is no member with this id.
    #[error("member {0} not found")]
    NotFound(MemberId),
    /// The member is already a voter.
    #[error("member {0} is not a learner")]
    NotLearner(MemberId),
    /// The member is a learner, so it cannot be the leader.
    #[error("member {0} is not a voter")]
    NotVoter(MemberId),
    /// The learner has not caught up yet. Try later.
    #[error("learner {member} has not caught up: its log ends at entry {matched}, the leader's at {last}")]
    NotReady {
        /// The learner.
        member: MemberId,
        /// The learner's match index.
        matched: u64,
        /// The leader's last entry.
        last: u64,
    },
    /// The reachable voters that remain would not be a quorum.
    #[error("the remaining voters that are reachable would not be a quorum")]
    WouldLoseQuorum,
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The member is shutting down, or was stopped by an error.
    #[error("this member is stopped")]
    Stopped,
}
