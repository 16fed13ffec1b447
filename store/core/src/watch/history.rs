//! Reads past events for unsynced watchers.
//!
//! Owns: reading events back from the engine.
//!
//! - A revision is read completely or not at all.
//! - Values are only read for keys that are watched.

use std::sync::Arc;

use bytes::Bytes;
use engine::Read;
use types::{LeaseId, Revision};

use super::{Change, Event, RevisionEvents};
use crate::{
    StoreError,
    layout::{self, HistoryRow, Row},
    state::StoreState,
};

/// A chunk ends at the first revision after this many rows or bytes. Then the stream checks its queue again.
const ROWS_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;

/// The events of consecutive revisions.
pub(super) struct Chunk {
    /// The revisions with at least one matching event. Events that do not match are left out.
    pub(super) revisions: Vec<Arc<RevisionEvents>>,
    /// The last revision that was read.
    pub(super) through: Revision,
}

/// Reads revisions from `from` up to `to`, or fewer. A physical compaction may delete rows meanwhile, so the caller
/// must check the compaction afterwards.
pub(super) fn read(
    shared: &StoreState,
    from: Revision,
    to: Revision,
    is_watched: impl Fn(&[u8]) -> bool,
) -> Result<Chunk, StoreError> {
    let mut chunk = Chunk { revisions: Vec::new(), through: to };
    let mut rows = 0;
    let mut bytes = 0;
    let mut reading: Option<(Revision, Vec<Event>)> = None;
    let mut cursor = shared.engine.cursor(layout::HISTORY)?;
    cursor.seek(&layout::history_key(layout::HistoryPosition { revision: from, sub_revision: 0 }));
    while let Some((key, row)) = cursor.entry() {
        let revision = layout::decode_history_key(key)?.revision;
        if reading.as_ref().is_none_or(|(current, _)| *current != revision) {
            bytes += chunk.add(reading.take());
            if revision > to {
                return Ok(chunk);
            }
            if rows >= ROWS_MAX || bytes >= BYTES_MAX {
                chunk.through = revision.previous().unwrap_or(revision);
                return Ok(chunk);
            }
            reading = Some((revision, Vec::new()));
        }
        let written = HistoryRow::decode(row)?;
        if is_watched(written.key)
            && let (Some((_, events)), Some(event)) = (&mut reading, event(shared, revision, written)?)
        {
            events.push(event);
        }
        rows += 1;
        cursor.next();
    }
    cursor.status()?;
    chunk.add(reading);
    Ok(chunk)
}

/// The delete events of a revoked lease with many keys, whether they are on the engine yet or not. `None` if some may
/// be compacted.
pub(super) fn lease_delete_events(
    shared: &StoreState,
    revision: Revision,
    lease: LeaseId,
) -> Result<Option<Arc<RevisionEvents>>, StoreError> {
    let snapshot = shared.engine.snapshot();
    let mut events = Vec::new();
    let mut cursor = snapshot.cursor(layout::HISTORY)?;
    cursor.seek(&layout::history_key(layout::HistoryPosition { revision, sub_revision: 0 }));
    while let Some((key, row)) = cursor.entry() {
        if layout::decode_history_key(key)?.revision != revision {
            break;
        }
        let HistoryRow { key, superseded, .. } = HistoryRow::decode(row)?;
        let change = Change::Delete { key: Bytes::copy_from_slice(key), revision };
        events.push(Event::new(change, superseded.map(|position| position.revision)));
        cursor.next();
    }
    cursor.status()?;
    // While the cleanup is pending, the keys without a tombstone are still attached to the lease. All attached keys
    // belong to the revoked lease, because its id cannot be granted again until then.
    if layout::lease_cleanups(&snapshot)?.iter().any(|cleanup| cleanup.revision == revision) {
        let keys = layout::attached(&snapshot, lease)?;
        events.extend(keys.into_iter().map(|key| Event::superseding_newest(Change::Delete { key, revision })));
    }
    let is_complete = shared.published().compacted.0 < revision.get();
    Ok(is_complete.then(|| RevisionEvents::new(revision, events)))
}

impl Chunk {
    /// Adds a complete revision. Returns its size.
    fn add(&mut self, read: Option<(Revision, Vec<Event>)>) -> usize {
        let Some((revision, events)) = read.filter(|(_, events)| !events.is_empty()) else { return 0 };
        let revision = RevisionEvents::new(revision, events);
        let bytes = revision.bytes;
        self.revisions.push(revision);
        bytes
    }
}

/// Converts a history row to an event. `None` if its version was physically compacted.
fn event(shared: &StoreState, revision: Revision, written: HistoryRow<'_>) -> Result<Option<Event>, StoreError> {
    let key = Bytes::copy_from_slice(written.key);
    let superseded = written.superseded.map(|position| position.revision);
    if written.deleted {
        return Ok(Some(Event::new(Change::Delete { key, revision }, superseded)));
    }
    let Some(row) = shared.engine.get(layout::KEYS, &layout::version_key(&key, revision))? else { return Ok(None) };
    let Row::Put(meta, value) = Row::decode(&row)? else {
        return Err(layout::corrupt(layout::KEYS, "the version of a put is a tombstone"));
    };
    let value = row.slice_ref(value);
    Ok(Some(Event::new(Change::Put(meta.key_value(key, value, revision)), superseded)))
}
