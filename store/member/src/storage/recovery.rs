//! Opens the state and the log at a start, after proving that they fit together.
//!
//! - All of the state is read first, without changing a file, and compared with the log's record of it.
//! - A damaged state is rebuilt from the log, if the log has enough entries. Otherwise it is marked for a repair from
//!   the other members, if they can form a majority. Otherwise the start fails, and has changed nothing.
//! - The damaged files are kept.

use std::path::PathBuf;

use engine::{Databases, Engine, EngineDir, EngineError};
use raft::{Member, MemberId, Role, StateCheck};
use tracing::warn;

use crate::{
    config::Config,
    error::ServerError,
    state_machine,
    storage::{
        corruption::recovery_advice,
        data_dir::{STATE, engine_error, lock_state, open_log},
        log_dir,
    },
};

/// The databases of a member.
pub(crate) struct Disks {
    pub(crate) state: EngineDir,
    pub(crate) log: Engine,
    pub(crate) log_dir: PathBuf,
    /// Nothing that was applied has reached the disk.
    pub(crate) is_new: bool,
}

/// Opens the databases of `member`. `may_repair`: the member will contact the others.
///
/// # Errors
/// [`ServerError::NeedsRepair`], [`ServerError::Corrupt`], and the errors of the disk.
pub(crate) fn open(config: &Config, member: MemberId, may_repair: bool) -> Result<Disks, ServerError> {
    let path = config.data_dir.join(STATE);
    let failed = engine_error(&path);
    let databases = lock_state(&path)?;
    if let Some((mark, reason)) = databases.damage().map_err(&failed)? {
        return Err(if may_repair {
            ServerError::NeedsRepair(reason)
        } else {
            let mark = mark.display();
            ServerError::Corrupt(format!("the state is damaged: {reason}. To use it as it is, delete {mark}"))
        });
    }
    let applied_state = match read_applied_state(&databases) {
        Err(EngineError::Corrupt(reason)) => Err(reason),
        read => Ok(read.map_err(&failed)?),
    };
    let is_new = applied_state == Ok(None);
    let log_dir = log_dir::locate(&config.data_dir, config.wal_dir.as_deref(), is_new)?;
    let log = open_log(&log_dir)?;
    match applied_state.map_or_else(|reason| Ok(StateCheck::Lost(reason)), |state| raft::check_state(&log, state))? {
        StateCheck::Intact => {}
        StateCheck::Replayable(reason) => {
            warn!(reason, "the state is damaged: replaying the log from where the state ends");
            databases.keep_damaged(&reason).map_err(&failed)?;
        }
        StateCheck::Lost(reason) if raft::is_complete(&log)? => {
            warn!(reason, "the state is damaged: replaying the whole log");
            databases.keep_damaged(&reason).and_then(|()| databases.replace_by_empty()).map_err(&failed)?;
        }
        StateCheck::Lost(reason) if may_repair && others_are_a_majority(&raft::recorded_members(&log)?, member) => {
            databases.mark_damaged(&reason).map_err(&failed)?;
            return Err(ServerError::NeedsRepair(reason));
        }
        StateCheck::Lost(reason) => {
            return Err(ServerError::Corrupt(recovery_advice(&format!(
                "the state in {} is corrupt: {reason}",
                path.display()
            ))));
        }
    }
    Ok(Disks { state: EngineDir::of(databases).map_err(&failed)?, log, log_dir, is_new })
}

fn read_applied_state(databases: &Databases) -> Result<Option<bytes::Bytes>, EngineError> {
    databases.verify()?.map_or(Ok(None), |state| state_machine::applied_state_of(&state))
}

/// Whether the cluster has a quorum without `member`, from which that member can repair its state.
pub(crate) fn others_are_a_majority(members: &[Member], member: MemberId) -> bool {
    let voters = || members.iter().filter(|voter| voter.role == Role::Voter);
    2 * voters().filter(|voter| voter.id != member).count() > voters().count()
}
