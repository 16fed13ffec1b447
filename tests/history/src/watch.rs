//! Watches of clients, and the responses to them.

#![expect(missing_docs, reason = "a field or variant without a doc comment is that of the same name in etcd's API")]

use serde::{Deserialize, Serialize};

use super::{
    operation::{KeyValue, Keys},
    recorder::Timestamp,
};

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub revision: i64,
    pub change: Change,
    /// The previous state of the key, if it was requested and existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev: Option<KeyValue>,
}

/// The new state of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    Put(KeyValue),
    Delete(String),
}

impl Event {
    /// The key that has changed.
    pub fn key(&self) -> &str {
        match &self.change {
            Change::Put(kv) => &kv.key,
            Change::Delete(key) => key,
        }
    }
}

/// The event type to filter out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Filter {
    NoPut,
    NoDelete,
}

/// The request for a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchSpec {
    pub keys: Keys,
    /// The first revision to deliver. 0 means the next one.
    pub start: i64,
    pub prev: bool,
    pub filter: Option<Filter>,
}

impl WatchSpec {
    /// A watch of all changes from the first one on, with previous values.
    pub fn everything() -> Self {
        Self { keys: Keys::All, start: 1, prev: true, filter: None }
    }

    /// Whether the request includes this event.
    pub fn matches(&self, event: &Event) -> bool {
        let filtered = match (&event.change, self.filter) {
            (Change::Put(_), Some(Filter::NoPut)) | (Change::Delete(_), Some(Filter::NoDelete)) => true,
            (Change::Put(_) | Change::Delete(_), _) => false,
        };
        self.keys.contain(event.key()) && !filtered
    }
}

/// A response to a watch. Fragments are merged first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notification {
    /// The watch was created, at the revision in the header.
    Created {
        revision: i64,
    },
    Events {
        revision: i64,
        events: Vec<Event>,
    },
    /// All events up to this revision were delivered.
    Progress {
        revision: i64,
    },
    /// The server canceled the watch.
    #[serde(rename = "ended")]
    Canceled {
        reason: String,
    },
}

impl Notification {
    /// The revision in the header.
    pub fn revision(&self) -> Option<i64> {
        match self {
            Self::Created { revision } | Self::Events { revision, .. } | Self::Progress { revision } => Some(*revision),
            Self::Canceled { .. } => None,
        }
    }
}

/// A watch on one stream of one member. A client that resumes elsewhere starts another watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The watch's index in the history.
    pub id: usize,
    pub client: u32,
    pub endpoint: String,
    pub opened: Timestamp,
    pub spec: WatchSpec,
    /// The responses, in the order of their arrival.
    pub notifications: Vec<(Timestamp, Notification)>,
}

impl Watch {
    /// All events, in the order of their arrival.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.notifications.iter().flat_map(|(_, notification)| match notification {
            Notification::Events { events, .. } => events.as_slice(),
            Notification::Created { .. } | Notification::Progress { .. } | Notification::Canceled { .. } => &[],
        })
    }

    /// The first revision that the watch must deliver, once that is known.
    pub fn first(&self) -> Option<i64> {
        if self.spec.start > 0 {
            return Some(self.spec.start);
        }
        self.notifications.iter().find_map(|(_, notification)| match notification {
            Notification::Created { revision } => Some(revision + 1),
            _ => None,
        })
    }

    /// A description for error messages.
    pub fn name(&self) -> String {
        let Self { id, client, endpoint, spec, .. } = self;
        format!("watch {id} (client {client} at {endpoint}, {spec:?})")
    }
}
