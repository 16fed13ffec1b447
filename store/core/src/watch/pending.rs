//! The revisions that the writer has published, and that the dispatcher has not passed on yet.

use types::Revision;

use super::WatchUpdate;
use crate::QueueLimits;

/// The queue: everything published since the dispatcher last drained it.
#[derive(Debug, Default)]
pub(super) struct PendingUpdates {
    pub(super) revisions: Vec<WatchUpdate>,
    /// The first revision that did not fit. `revisions` has only earlier ones.
    pub(super) missed: Option<Revision>,
    /// The published revision; `None` if nothing was published.
    pub(super) through: Option<Revision>,
    pub(super) bytes: usize,
    /// The dispatcher is still processing earlier revisions.
    pub(super) is_behind: bool,
}

impl PendingUpdates {
    pub(super) fn add(&mut self, update: WatchUpdate, limits: QueueLimits) {
        let full = self.revisions.len() >= limits.revisions || (self.bytes >= limits.bytes && self.bytes > 0);
        if self.missed.is_none() && full {
            self.missed = Some(update.revision());
        }
        if self.missed.is_none() {
            self.bytes += update.bytes();
            self.revisions.push(update);
        }
    }
}
