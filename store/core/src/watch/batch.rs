//! Batches of events for watchers with the same request.
//!
//! Owns: the events of consecutive revisions for a group of watchers, and their encoded form.
//!
//! - A batch has all matching events of each of its revisions, in order.
//! - Watchers that need the same events share the batch, so that it is encoded only once.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use types::Revision;

use super::{Change, Event, RevisionEvents, WatchId};
use crate::{KeyValue, StoreError, state::StoreState};

/// Events of one or more revisions for one watcher, in order. There is at least one event, and no revision is split.
#[derive(Clone, Debug)]
pub struct Events {
    pub(super) watcher: WatchId,
    pub(super) batch: Arc<EventBatch>,
}

/// Events for a group of watchers. There is at least one.
#[derive(Debug)]
pub(super) struct EventBatch {
    events: Vec<EventRef>,
    prev_kv: bool,
    encoded: OnceLock<Bytes>,
}

/// A reference to an event of a revision.
#[derive(Clone, Debug)]
pub(super) struct EventRef {
    pub(super) of: Arc<RevisionEvents>,
    pub(super) event: u32,
}

impl EventRef {
    pub(super) fn revision(&self) -> Revision {
        self.of.revision
    }

    fn event(&self) -> &Event {
        &self.of.events[self.event as usize]
    }
}

impl EventBatch {
    pub(super) fn new(events: Vec<EventRef>, prev_kv: bool) -> Self {
        Self { events, prev_kv, encoded: OnceLock::new() }
    }

    pub(super) fn events(&self) -> &[EventRef] {
        &self.events
    }

    /// The batch without its first `skipped` events.
    pub(super) fn after(self: &Arc<Self>, skipped: usize) -> Arc<Self> {
        match skipped {
            0 => Arc::clone(self),
            _ => Arc::new(Self::new(self.events[skipped..].to_vec(), self.prev_kv)),
        }
    }

    /// Reads the previous key-values, if the watchers requested them.
    pub(super) fn read_previous(&self, shared: &StoreState) -> Result<(), StoreError> {
        if self.prev_kv { self.events.iter().try_for_each(|event| event.event().read_previous(shared)) } else { Ok(()) }
    }
}

impl Events {
    /// The watcher.
    pub fn watcher(&self) -> WatchId {
        self.watcher
    }

    /// The revision of the last event.
    pub fn revision(&self) -> Revision {
        self.batch.events.last().expect("a batch has an event").revision()
    }

    /// The changes in order. Each comes with its previous key-value, if the watcher requested it, and if it
    /// exists and is not compacted.
    pub fn iter(&self) -> impl Iterator<Item = (&Change, Option<&KeyValue>)> {
        let events = self.batch.events.iter().map(EventRef::event);
        events.map(|event| (event.change(), event.previous().filter(|_| self.batch.prev_kv)))
    }

    /// The size of the keys and values, including the previous ones.
    pub fn bytes(&self) -> usize {
        self.iter().map(|(change, previous)| change.bytes() + previous.map_or(0, KeyValue::bytes)).sum()
    }

    /// The encoded events. `encode` runs once for all watchers that share the batch, so callers must always pass the
    /// same function.
    pub fn encoded(&self, encode: impl FnOnce(&Self) -> Bytes) -> Bytes {
        self.batch.encoded.get_or_init(|| encode(self)).clone()
    }
}
