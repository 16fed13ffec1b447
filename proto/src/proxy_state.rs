//! Whether a proxy runs a change. `--wait` and the condition `Programmed` share this rule.

use crate::mesh::ProxyState;

impl ProxyState {
    /// Whether the change of `revision` may concern the proxy, which has not accepted it yet.
    pub fn lacks(&self, revision: i64) -> bool {
        let may_be_reached = self.pending_until < revision
            || self.pending.iter().any(|range| (range.first..=range.last).contains(&revision));
        // A proxy with an unresolved NACK runs no later change in full.
        let is_accepted = self.types.iter().map(|one| one.acknowledged).min() >= Some(revision)
            && !self.types.iter().any(|one| (1..=revision).contains(&one.rejected));
        may_be_reached && !is_accepted
    }

    /// Whether the proxy has responded to `revision` or a later one with a NACK. An earlier NACK is not final until the
    /// proxy has responded to this revision, which may be its fix.
    pub fn has_rejected(&self, revision: i64) -> bool {
        self.types.iter().any(|one| one.rejected > 0 && one.acknowledged.max(one.rejected) >= revision)
    }
}
