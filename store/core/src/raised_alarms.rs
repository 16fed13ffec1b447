//! Alarms of members, and which commands they block.
//!
//! Owns: the raised alarms, and the rules which commands each of them blocks.
//! In:   alarms that the log raises and clears.
//! Out:  rejections of blocked commands; the list of alarms.
//!
//! - Only the alarms that the log raised before a command count. So every member decides alike.
//! - NOSPACE blocks commands that need space: puts, transactions that may put, and lease grants. The control plane is
//!   exempt, so that a full store does not stop the mesh.
//! - CORRUPT blocks all writes until an operator disarms the alarm.

use std::collections::BTreeSet;

use engine::Read;

use crate::{Alarm, AlarmChange, AlarmKind, Command, Op, Principal, Rejection, StoreError, Txn, layout};

/// The raised alarms.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms(BTreeSet<Alarm>);

impl Alarms {
    pub(crate) fn load(engine: &impl Read) -> Result<Self, StoreError> {
        let mut alarms = BTreeSet::new();
        engine.walk(layout::ALARMS, |key, _| {
            alarms.insert(Alarm::read(key).ok_or_else(|| layout::corrupt(layout::ALARMS, "malformed alarm"))?);
            Ok::<_, StoreError>(())
        })?;
        Ok(Self(alarms))
    }

    pub(crate) fn raised(&self) -> impl Iterator<Item = Alarm> {
        self.0.iter().copied()
    }

    /// Activates or deactivates an alarm. Returns whether anything changed.
    pub(crate) fn change(&mut self, change: AlarmChange) -> bool {
        if change.raised { self.0.insert(change.alarm) } else { self.0.remove(&change.alarm) }
    }

    /// The rejection of a command that an alarm blocks. Source: etcd `server/etcdserver/apply/{corrupt,capped}.go`.
    pub(crate) fn rejection(&self, principal: &Principal, command: &Command) -> Option<Rejection> {
        if self.0.is_empty() {
            return None;
        }
        let is_raised = |kind: AlarmKind| self.0.iter().any(|alarm| alarm.kind == kind);
        if is_raised(AlarmKind::Corrupt) && writes(command) {
            Some(Rejection::Corrupt)
        } else if is_raised(AlarmKind::NoSpace) && grows(command) && !principal.is_trusted() {
            Some(Rejection::NoSpace)
        } else {
            None
        }
    }
}

/// Whether the alarm CORRUPT blocks a command.
fn writes(command: &Command) -> bool {
    match command {
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_) => true,
        Command::LeaseCheckpoint(_) | Command::Alarm(_) | Command::CleanUpLeases | Command::Auth(_) => false,
    }
}

/// Whether a command may need more space than it frees.
pub(crate) fn grows(command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::LeaseGrant(_) => true,
        Command::Txn(txn) => may_put(txn),
        Command::DeleteRange(_)
        | Command::Compact(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::CleanUpLeases
        | Command::Auth(_) => false,
    }
}

/// Whether a transaction contains a put, in any branch and at any depth.
fn may_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        Op::Put(_) => true,
        Op::Txn(txn) => may_put(txn),
        Op::Range(_) | Op::DeleteRange(_) => false,
    })
}
