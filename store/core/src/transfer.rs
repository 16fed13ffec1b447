//! Exports a whole store, and loads it into an empty engine.
//!
//! Owns: the order in which writes are exported, which is that of history.
//! In:   a snapshot of an engine; or exported writes and leases.
//! Out:  writes and leases; or an engine for [`Store::open`](crate::Store::open).
//!
//! - A loaded store serves every read like the exported one, at every revision that is left.
//! - Only one write or one batch is in memory at a time, whatever the size of the store.

mod export;
mod load;

use types::Revision;

pub use export::{Export, KeyWrites};
pub use load::{LoadError, LoadStats, Loader};

use crate::Change;

/// One write of history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    /// The sub-revision. Sub-revisions ascend, but there may be gaps.
    pub sub_revision: u32,
    /// The change of the key.
    pub change: Change,
}

impl KeyWrite {
    /// The revision of the write.
    pub fn revision(&self) -> Revision {
        match &self.change {
            Change::Put(kv) => kv.mod_revision,
            Change::Delete { revision, .. } => *revision,
        }
    }
}

#[cfg(test)]
mod tests;
