//! Watch events.
//!
//! Owns: the changes of one revision, shared by all watchers.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use types::{LeaseId, Revision};

use crate::{KeyValue, StoreError, layout, state::StoreState, watch::Filter};

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key was written. This is its new version.
    Put(KeyValue),
    /// The key was deleted.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision of the tombstone.
        revision: Revision,
    },
}

impl Change {
    /// The changed key.
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put(kv) => &kv.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// The revision of the change.
    pub(crate) fn revision(&self) -> Revision {
        match self {
            Self::Put(kv) => kv.mod_revision,
            Self::Delete { revision, .. } => *revision,
        }
    }

    /// Whether the filter lets this change pass.
    pub(crate) fn passes(&self, filter: Filter) -> bool {
        match self {
            Self::Put(_) => !filter.no_put,
            Self::Delete { .. } => !filter.no_delete,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Put(kv) => kv.key.len() + kv.value.len(),
            Self::Delete { key, .. } => key.len(),
        }
    }
}

/// Where to find the previous key-value.
#[derive(Clone, Copy, Debug)]
enum Superseded {
    Nothing,
    /// The previous key-value was written at this revision.
    At(Revision),
    /// The previous key-value is the key's latest version before the change.
    Newest,
}

/// A change with its previous key-value.
#[derive(Debug)]
pub struct Event {
    change: Change,
    superseded: Superseded,
    previous: OnceLock<Option<KeyValue>>,
}

impl Event {
    pub(crate) fn new(change: Change, superseded: Option<Revision>) -> Self {
        let previous = OnceLock::new();
        if superseded.is_none() {
            previous.get_or_init(|| None);
        }
        Self { change, superseded: superseded.map_or(Superseded::Nothing, Superseded::At), previous }
    }

    /// Creates an event for an existing key whose previous revision is unknown.
    pub(crate) fn superseding_newest(change: Change) -> Self {
        Self { change, superseded: Superseded::Newest, previous: OnceLock::new() }
    }

    /// Creates an event whose previous key-value is already known.
    pub(crate) fn with_previous(change: Change, previous: KeyValue) -> Self {
        let superseded = Superseded::At(previous.mod_revision);
        Self { change, superseded, previous: OnceLock::from(Some(previous)) }
    }

    /// The change.
    pub fn change(&self) -> &Change {
        &self.change
    }

    /// The previous key-value. `None` if the key was created, if the version is compacted, or if no watcher requested
    /// it.
    pub fn previous(&self) -> Option<&KeyValue> {
        self.previous.get()?.as_ref()
    }

    /// Reads the previous key-value, once for all watchers.
    pub(crate) fn read_previous(&self, shared: &StoreState) -> Result<(), StoreError> {
        if self.previous.get().is_some() {
            return Ok(());
        }
        let key = self.change.key();
        let is_compacted = shared.published().compacted.0 >= self.change.revision().get();
        let read = match self.superseded {
            // etcd reads the previous key-value at the revision before the event. That read fails once the store is
            // compacted up to the event's revision.
            _ if is_compacted => None,
            Superseded::Nothing => None,
            Superseded::At(revision) => layout::version(&shared.engine, key, revision)?,
            Superseded::Newest => layout::version_before(&shared.engine, key, self.change.revision())?,
        };
        self.previous.get_or_init(|| read);
        Ok(())
    }
}

/// What the writer reports for one revision.
#[derive(Debug)]
pub(crate) enum WatchUpdate {
    /// All events.
    Events(Arc<RevisionEvents>),
    /// A lease was revoked with so many keys that the dispatcher has to read the events itself.
    LeaseRevoked {
        /// The revision at which the keys are deleted.
        revision: Revision,
        lease: LeaseId,
    },
}

impl WatchUpdate {
    pub(super) fn revision(&self) -> Revision {
        match self {
            Self::Events(events) => events.revision,
            Self::LeaseRevoked { revision, .. } => *revision,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Events(events) => events.bytes,
            Self::LeaseRevoked { .. } => 0,
        }
    }
}

/// All events of one revision, in order.
#[derive(Debug)]
pub(crate) struct RevisionEvents {
    pub(crate) revision: Revision,
    pub(crate) events: Vec<Event>,
    pub(crate) bytes: usize,
}

impl RevisionEvents {
    pub(crate) fn new(revision: Revision, events: Vec<Event>) -> Arc<Self> {
        let bytes = events.iter().map(|event| event.change.bytes()).sum();
        Arc::new(Self { revision, events, bytes })
    }
}
