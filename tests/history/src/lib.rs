//! Records what clients of a cluster see, and checks whether a correct store could have produced it.
//!
//! Owns: the record of operations and watches ([`Recorder`], [`History`]), and the checks ([`check`]).
//! In:   the start and end of each call, and each response to a watch.
//! Out:  a [`HistoryStats`], or every [`Violation`] found. A history can be saved as lines of JSON and checked again.
//!
//! - This code does not know processes, sockets, runtimes or clocks, so it serves both real and simulated clusters.
//! - It uses no type of the code under test. Revisions are `int64` as in the protocol, keys and values are text.
//! - An operation without a response may have been applied at any time after its call. Watches of all keys decide that:
//!   together they show every change from revision 2 on.
//! - `tests` violates each rule once and expects the check to find it.

mod indeterminate;
mod linearizability;
mod log;
mod operation;
mod real_time;
mod recorder;
mod responses;
mod state;
#[cfg(test)]
mod tests;
mod watch;
mod watch_guarantees;

use std::fmt;

pub use self::{
    log::Log,
    operation::{Compare, KeyValue, Keys, OpResult, Operation, Outcome, Request, Response, Target},
    recorder::{History, Recorder},
    watch::{Change, Event, Filter, Notification, Watch, WatchSpec},
};

/// The rules that a correct store follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Watchers of all keys see the same changes, and every revision up to the last one.
    Complete,
    /// An acknowledged write is in the log at its revision, as requested.
    Durable,
    /// No two operations made the same change.
    AtMostOnce,
    /// A rejected operation changes nothing.
    Rejected,
    /// Every change was requested by a client, and not before the request.
    Requested,
    /// A response matches the state at its revision. This includes serializable reads.
    Consistent,
    /// A response is at least as new as everything that any client knew when the call started.
    RealTime,
    /// The linearizable responses to one client have monotonic revisions, whichever member responds.
    Monotonic,
    /// There is an order of all operations that explains every response and respects real time.
    Linearizable,
    /// A watch delivers events in the order of their revisions.
    Ordered,
    /// A watch delivers no event twice.
    Unique,
    /// A watch skips no event.
    Reliable,
    /// All events of a revision come in one response.
    Atomic,
    /// A watch from a revision delivers everything from there on, and nothing older.
    Resumable,
    /// After a progress response, a watch delivers nothing at or before that revision.
    Bookmarkable,
    /// A watch delivers only the keys and event types that were requested.
    Filtered,
    /// An event has the right create revision and version.
    Created,
    /// An event has the right previous value.
    PrevKv,
}

/// A violated rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    /// Names the operation or watch by its index in the history, with the actual and the expected value.
    pub what: String,
}

impl Violation {
    fn new(rule: Rule, what: impl Into<String>) -> Self {
        Self { rule, what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.what)
    }
}

/// Statistics of a history without violations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryStats {
    /// Number of operations.
    pub operations: usize,
    /// Acknowledged writes that changed something.
    pub acknowledged: usize,
    /// Operations with an unknown outcome.
    pub unknown: usize,
    /// Operations with an unknown outcome that were applied.
    pub unknown_applied: usize,
    /// Events that watchers received.
    pub events: usize,
    /// The store's last revision.
    pub revision: i64,
}

impl fmt::Display for HistoryStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, acknowledged, unknown, unknown_applied, events, revision } = self;
        write!(
            f,
            "{operations} operations, {acknowledged} writes acknowledged, {unknown_applied} of {unknown} indeterminate \
             operations applied, {events} events watched, revision {revision}"
        )
    }
}

/// Checks a history against all rules. At least one watch of all keys, from revision 1 or from before the first write,
/// must have received the last change.
///
/// Takes time linear in the length of the history, apart from sorting, if the store has few keys.
///
/// # Errors
/// All violations found. If the watches do not show every revision, only that is reported.
pub fn check(history: &History) -> Result<HistoryStats, Vec<Violation>> {
    let log = Log::from_watches(&history.watches).map_err(|violation| vec![violation])?;
    let mut violations = real_time::check_monotonic(&history.operations);
    violations.extend(watch_guarantees::check(&log, &history.watches));
    violations.extend(responses::check(&log, &history.operations));
    let known_revisions = real_time::known_revisions(history);
    violations.extend(real_time::check_real_time(history, &known_revisions));
    let assignment = indeterminate::assign(&log, &history.operations, &known_revisions);
    violations.extend(assignment.violations.iter().cloned());
    if violations.is_empty() {
        violations.extend(linearizability::check(&log, &history.operations, &assignment));
    }
    if !violations.is_empty() {
        return Err(violations);
    }
    let unknown = |operation: &&Operation| matches!(operation.outcome, Outcome::Unknown(_));
    Ok(HistoryStats {
        operations: history.operations.len(),
        acknowledged: history.operations.iter().filter(|operation| operation.changed().is_some()).count(),
        unknown: history.operations.iter().filter(unknown).count(),
        unknown_applied: assignment.revisions.len(),
        events: history.watches.iter().map(Watch::events).map(Iterator::count).sum(),
        revision: log.last(),
    })
}
