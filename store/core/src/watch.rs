//! Watches.
//!
//! Owns: the open watchers, and the next revision that each of them needs.
//! In:   published revisions in order; `watch` and `cancel` from the owner of each stream.
//! Out:  for each stream, events in batches of complete revisions.
//!
//! - A watcher gets each matching event once, in revision order, without gaps, and never a part of a revision.
//! - Watches never delay `publish`, which only queues revisions for the dispatcher.
//! - The dispatcher finds the matching streams with an index, and so does a stream its watchers. The cost does not
//!   depend on watchers that do not match.
//! - If a client reads slowly, its stream's queue fills up. The stream then reads the missed revisions from history.
//! - A watcher that needs a compacted revision gets an error and is cancelled. It never skips revisions.

mod batch;
mod dispatcher;
mod event;
mod history;
mod hub;
mod interval_tree;
mod pending;
mod stream;
mod watcher_index;

#[cfg(test)]
mod tests;

use types::{KeyRange, Revision};

pub use batch::Events;
pub(crate) use dispatcher::DispatchQueue;
pub use event::{Change, Event};
pub(crate) use event::{RevisionEvents, WatchUpdate};
pub use hub::{WatchHub, WatchStats};
pub use stream::{DuplicateWatch, WatchResponse, WatchStream};

/// Identifies a watcher on its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub i64);

/// A request to watch keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// The watcher's id. It must be unused on the stream.
    pub id: WatchId,
    /// The keys to watch.
    pub keys: KeyRange,
    /// The first revision to watch.
    pub start: WatchStart,
    /// Changes to filter out.
    pub filter: Filter,
    /// Whether events include the previous key-values.
    pub prev_kv: bool,
}

/// The first revision that a watcher gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchStart {
    /// The next revision to be published.
    Next,
    /// This revision. It can be in the future, or in the past if it is not compacted.
    At(Revision),
}

/// Changes that a watcher does not want. The default is to want all changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Filter {
    /// Filter out puts.
    pub no_put: bool,
    /// Filter out deletes.
    pub no_delete: bool,
}
