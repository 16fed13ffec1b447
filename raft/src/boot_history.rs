//! Detects a member that runs on a copied or older disk.
//!
//! Owns: what a member reports about its boots, what other members have recorded of it, and the comparison of both.
//!
//! - Each boot of a member gets a random number, the boot ID, which is stored before the member sends anything. If a
//!   copy of its disk is started, that boot has another boot ID, and members that recorded the first one detect it.
//! - A member sends its last boot IDs. So a copy is noticed even if it was started several times without
//!   reaching a peer.
//! - A member never loses committed entries. If a copy was made while the member ran, its log ends before an entry that
//!   other members know the member has.

use std::fmt;

use crate::types::LogId;

/// The most boot IDs that a member sends to its peers.
pub(crate) const BOOT_IDS_MAX: usize = 16;

/// A member's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Disk {
    /// A random number other than 0, chosen when the disk was first used.
    pub(crate) incarnation: u64,
    /// How many times the member was started on this disk.
    pub(crate) boot_count: u64,
}

/// The boot history that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootHistory {
    pub(crate) disk: Disk,
    /// The last boot IDs, the current one first. Never empty.
    pub(crate) boot_ids: Vec<u64>,
    /// The member's last log ID at the last boot.
    pub(crate) log_end: LogId,
}

/// What peers have recorded of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastSeen {
    pub(crate) disk: Disk,
    /// Boot ID of the boot that `disk` counts.
    pub(crate) boot_id: u64,
    pub(crate) acknowledged: Option<AcknowledgedEntry>,
}

/// A committed entry that a member had on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcknowledgedEntry {
    /// The boot in which the member had the entry.
    pub(crate) boot_count: u64,
    pub(crate) log_id: LogId,
}

/// How a member's boot history contradicts what peers have recorded of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mismatch {
    /// The member was on another disk before.
    Disk,
    /// The member has been started more often than it reports.
    BootCount { now: u64, before: u64 },
    /// The member reports that a boot had another boot ID than the recorded one.
    BootId { boot_count: u64 },
    /// The member lacks a committed entry that it had.
    Log { log_end: LogId, acknowledged: LogId },
}

/// Completes a sentence that begins with the member's name.
impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk => f.write_str("was on another disk before"),
            Self::BootCount { now, before } => {
                write!(f, "had {before} boots before, and this is boot {now}: this disk is an older copy")
            }
            Self::BootId { boot_count } => {
                write!(
                    f,
                    "had another boot ID at boot {boot_count}: this disk is an older copy, or the member was started on two copies"
                )
            }
            Self::Log { log_end, acknowledged } => write!(
                f,
                "had committed entry {} of term {}, but at startup its log ended at entry {} of term {}: this disk is an \
                 older copy",
                acknowledged.index, acknowledged.leader_id.term, log_end.index, log_end.leader_id.term
            ),
        }
    }
}

impl BootHistory {
    /// The current boot ID.
    pub(crate) fn boot_id(&self) -> u64 {
        *self.boot_ids.first().expect("a boot history has the current boot")
    }

    /// Boot ID of the current or an earlier boot, if that is one of the last [`BOOT_IDS_MAX`].
    fn boot_id_of(&self, boot_count: u64) -> Option<u64> {
        let ago = self.disk.boot_count.checked_sub(boot_count)?;
        self.boot_ids.get(usize::try_from(ago).ok()?).copied()
    }

    /// Compares this boot history with what a peer has recorded of the member.
    pub(crate) fn mismatch(&self, known: &LastSeen) -> Option<Mismatch> {
        let now = self.disk.boot_count;
        let before = known.disk.boot_count;
        if self.disk.incarnation != known.disk.incarnation {
            return Some(Mismatch::Disk);
        }
        if before > now {
            return Some(Mismatch::BootCount { now, before });
        }
        if self.boot_id_of(before).is_some_and(|boot_id| boot_id != known.boot_id) {
            return Some(Mismatch::BootId { boot_count: before });
        }
        let lost = known.acknowledged.filter(|entry| entry.boot_count < now && entry.log_id > self.log_end)?;
        Some(Mismatch::Log { log_end: self.log_end, acknowledged: lost.log_id })
    }

    /// Whether `known` is up to date.
    pub(crate) fn is_recorded_in(&self, known: &LastSeen) -> bool {
        self.disk == known.disk && self.boot_id() == known.boot_id
    }

    /// What other members should record.
    pub(crate) fn last_seen(&self) -> LastSeen {
        LastSeen { disk: self.disk, boot_id: self.boot_id(), acknowledged: None }
    }
}

impl LastSeen {
    /// Records an entry that the member has, if that entry is later than the recorded entry. Returns whether the record
    /// has changed.
    pub(crate) fn record_acknowledged(&mut self, acknowledged: AcknowledgedEntry) -> bool {
        let more = self.acknowledged.is_none_or(|known| known.log_id < acknowledged.log_id);
        if more {
            self.acknowledged = Some(acknowledged);
        }
        more
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    fn history(boot_count: u64, boot_ids: &[u64], log_end: u64) -> BootHistory {
        BootHistory {
            disk: Disk { incarnation: 7, boot_count },
            boot_ids: boot_ids.to_vec(),
            log_end: log_id(1, log_end),
        }
    }

    fn seen(boot_count: u64, boot_id: u64, acknowledged: Option<(u64, u64)>) -> LastSeen {
        let acknowledged =
            acknowledged.map(|(boot_count, index)| AcknowledgedEntry { boot_count, log_id: log_id(1, index) });
        LastSeen { disk: Disk { incarnation: 7, boot_count }, boot_id, acknowledged }
    }

    #[test]
    fn a_boot_from_a_copied_disk_is_detected() {
        let log = |log_end, acknowledged| {
            Some(Mismatch::Log { log_end: log_id(1, log_end), acknowledged: log_id(1, acknowledged) })
        };
        let boot_id = |boot_count| Some(Mismatch::BootId { boot_count });
        let now = history(6, &[66, 55, 44], 100);
        let cases = [
            ("the same", now.clone(), seen(6, 66, Some((6, 900))), None),
            ("a restart", now.clone(), seen(5, 55, Some((5, 100))), None),
            ("two restarts", now.clone(), seen(4, 44, Some((3, 90))), None),
            ("more than are reported", now.clone(), seen(3, 33, None), None),
            ("two boots ago", now.clone(), seen(7, 77, None), Some(Mismatch::BootCount { now: 6, before: 7 })),
            ("one boot ago", now.clone(), seen(6, 99, None), boot_id(6)),
            ("one boot ago, started again", now.clone(), seen(5, 99, None), boot_id(5)),
            ("a copy of a running member", now.clone(), seen(5, 55, Some((5, 101))), log(100, 101)),
            ("the same, known already", now.clone(), seen(6, 66, Some((5, 101))), log(100, 101)),
        ];
        for (what, history, known, expected) in cases {
            assert_eq!(history.mismatch(&known), expected, "{what}");
        }
        let other = LastSeen { disk: Disk { incarnation: 8, boot_count: 6 }, ..seen(6, 66, None) };
        assert_eq!(now.mismatch(&other), Some(Mismatch::Disk));
    }

    #[test]
    fn an_earlier_acknowledged_entry_does_not_replace_a_later_one() {
        let mut record = seen(6, 66, None);
        let acknowledged = |index| AcknowledgedEntry { boot_count: 6, log_id: log_id(1, index) };
        assert!(record.record_acknowledged(acknowledged(5)));
        assert!(!record.record_acknowledged(acknowledged(4)));
        assert_eq!(record.acknowledged, Some(acknowledged(5)));
    }
}
