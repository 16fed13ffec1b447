//! Keeps revisions readable for long reads.
//!
//! - The physical compactor does not delete rows that a pinned revision needs, even if the revision is compacted
//!   meanwhile.
//! - A pin expires after a time limit. Reads then fail with [`Rejection::Compacted`] if the revision was compacted.
//!   They never miss deleted rows.

use std::{ops::ControlFlow, sync::Arc};

use types::{KeyRange, Revision};

use crate::{
    Failure, Limits, Rejection, StoreError, View, indexed_read,
    revision_reader::{RevisionReader, ScannedKey, check_readable},
    state::StoreState,
};

/// A revision that stays readable until this value is dropped.
#[derive(Debug)]
pub(crate) struct PinnedRevision {
    shared: Arc<StoreState>,
    /// The store's revision when the read started.
    revision: Revision,
    at: Revision,
    pin_id: u64,
}

impl View {
    /// Pins a revision; the published one if `at` is `None`.
    pub(crate) fn pin_revision(&self, at: Option<Revision>) -> Result<PinnedRevision, Rejection> {
        let shared = self.shared_owned();
        let revision = shared.published().revision;
        let at = at.unwrap_or(revision);
        let pin_id = shared.pinned_revisions.pin(at);
        let pinned = PinnedRevision { shared, revision, at, pin_id };
        // The revision is checked after it was pinned, because a physical compaction may have started before the pin.
        check_readable(at, revision, pinned.shared.published().compacted)?;
        Ok(pinned)
    }
}

impl PinnedRevision {
    /// The store's revision when the read started.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The pinned revision.
    pub(crate) fn at(&self) -> Revision {
        self.at
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// Counts the keys of a range.
    pub(crate) fn count(&self, keys: &KeyRange) -> Result<u64, Failure> {
        if let Some(count) = indexed_read::count(&self.shared, keys, self.at)? {
            return Ok(count);
        }
        let mut count = 0;
        self.scan(keys, |_| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    }

    /// Calls `visit` for the keys of a range, like [`RevisionReader::scan`].
    pub(crate) fn scan(
        &self,
        keys: &KeyRange,
        visit: impl FnMut(ScannedKey<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), Failure> {
        Ok(self.reader()?.scan(keys, self.at, visit)?)
    }

    /// Creates a reader. Drop it soon: the engine cannot free any space while it exists.
    pub(crate) fn reader(&self) -> Result<RevisionReader<'_>, Failure> {
        let reader = self.shared.reader()?;
        // The pin is checked after the reader was created, because a later physical compaction cannot take rows from
        // the reader.
        if !self.shared.pinned_revisions.has(self.pin_id) {
            check_readable(self.at, self.revision, self.shared.published().compacted)?;
        }
        Ok(reader)
    }
}

impl Drop for PinnedRevision {
    fn drop(&mut self) {
        self.shared.pinned_revisions.unpin(self.pin_id);
    }
}
