//! What the log says about the state, before either is opened for writing. Nothing here changes the log.

use bytes::Bytes;
use engine::Engine;
use openraft::log_id::LogIdOptionExt;

use super::disk;
use crate::{Member, RaftError, codec, membership::MemberSet};

/// How a state relates to its member's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateCheck {
    /// The state has all that was durable. The log has the rest.
    Intact,
    /// The state has lost entries that were durable, for this reason. The log still has them.
    Replayable(String),
    /// The state lacks entries that the log no longer has, for this reason.
    Lost(String),
}

/// Compares a state with the log's record of it. `applied_state`: its [`StateMachine::applied_state`].
///
/// [`StateMachine::applied_state`]: crate::StateMachine::applied_state
///
/// # Errors
/// If the log cannot be read or lacks its beginning, or a later release has written the state.
pub fn check_state(log: &Engine, applied_state: Option<Bytes>) -> Result<StateCheck, RaftError> {
    let applied = match applied_state.map(codec::decode_applied_state).transpose() {
        Ok(state) => state.and_then(|state| state.applied),
        Err(error) if error.newer_format().is_some() => return Err(error.of("state machine's applied state")),
        Err(error) => return Ok(StateCheck::Lost(format!("its applied index is corrupt: {error}"))),
    };
    disk::check_beginning(log)?;
    let purged = disk::purged(log)?;
    let durable = disk::durable(log)?.and_then(|state| state.applied).max(purged);
    let Some(durable) = durable.filter(|durable| Some(*durable) > applied) else { return Ok(StateCheck::Intact) };
    let has = applied.map_or("it is empty".to_owned(), |applied| format!("it ends with entry {}", applied.index));
    let reason = format!("{has}, but it had all entries up to {} on stable storage", durable.index);
    let is_in_log = applied.next_index() >= purged.next_index() && disk::has_entry(log, durable.index)?;
    Ok(if is_in_log { StateCheck::Replayable(reason) } else { StateCheck::Lost(reason) })
}

/// Whether the log begins with the cluster's first entry, so that it can rebuild a state from nothing.
///
/// # Errors
/// If the log cannot be read.
pub fn is_complete(log: &Engine) -> Result<bool, RaftError> {
    let durable = disk::durable(log)?.and_then(|state| state.applied);
    Ok(disk::has_entry(log, 0)? && disk::has_entry(log, durable.map_or(0, |durable| durable.index))?)
}

/// The latest members that the log knows without the state. Empty before the cluster's version is 0.6.
///
/// # Errors
/// If the log cannot be read, or is corrupt.
pub fn recorded_members(log: &Engine) -> Result<Vec<Member>, RaftError> {
    let Some(recorded) = disk::durable(log)?.map(|state| state.member_set) else { return Ok(Vec::new()) };
    let later = disk::last_membership(log)?.filter(|later| later.log_id() > recorded.membership.log_id());
    Ok(later.map_or(recorded, |membership| MemberSet { membership, ..MemberSet::default() }).members())
}
