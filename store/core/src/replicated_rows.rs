//! The rows of a state that depend on the log alone, for comparing members.
//!
//! - Each member deletes compacted history in its own time. So the rows that it may delete are left out, and so is its
//!   progress. Of the compacted revisions, only each key's last version counts, unless that is a tombstone.
//! - All other rows count, also those of keyspaces that the store does not know.

use std::ops::ControlFlow;

use engine::{Keyspace, Read};
use types::Revision;

use crate::{
    StoreError,
    layout::{self, FINISHED_COMPACTION_KEY, HISTORY, HistoryPosition, KEYS, META, Row},
};

/// Calls `visit` with the key and value of each replicated row of `keyspace`, from the key `from` on, until it breaks.
/// `state` must not change meanwhile. `from` may be a key that `visit` has got from an earlier state.
///
/// # Errors
/// [`StoreError`] if the engine fails or has invalid data.
pub fn visit_replicated_rows(
    state: &impl Read,
    keyspace: Keyspace,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> Result<(), StoreError> {
    let compacted = Revision::new(layout::compacted(state)?.0);
    let mut cursor = state.cursor(keyspace)?;
    cursor.seek(&start(keyspace, from, compacted));
    // The key whose last compacted version has been seen.
    let mut finished = Vec::new();
    while let Some((key, value)) = cursor.entry() {
        let is_replicated = match keyspace {
            META => key != FINISHED_COMPACTION_KEY,
            KEYS => {
                let (prefix, revision) = layout::split_version(key)?;
                let is_last_compacted = Some(revision) <= compacted && finished != prefix;
                if is_last_compacted {
                    prefix.clone_into(&mut finished);
                }
                Some(revision) > compacted || (is_last_compacted && Row::decode(value)? != Row::Tombstone)
            }
            _ => true,
        };
        if is_replicated && visit(key, value).is_break() {
            return Ok(());
        }
        cursor.next();
    }
    Ok(cursor.status()?)
}

/// Where to begin. A compaction may have overtaken `from`, and some members may have deleted the rows there.
fn start(keyspace: Keyspace, from: &[u8], compacted: Option<Revision>) -> Vec<u8> {
    let mut start = from.to_vec();
    match (keyspace, compacted) {
        (KEYS, Some(compacted)) => {
            if let Ok((prefix, revision)) = layout::split_version(from) {
                layout::version_key_at(&mut start, prefix, revision.max(compacted));
            }
        }
        (HISTORY, Some(compacted)) => {
            let first = layout::history_key(HistoryPosition { revision: compacted.next(), sub_revision: 0 });
            start = start.max(first.to_vec());
        }
        _ => {}
    }
    start
}
