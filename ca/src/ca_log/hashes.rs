//! The stored hashes of the Merkle tree, from which proofs are made.
//!
//! - Stored are the leaf hashes, and those of perfect subtrees with at least [`GROUP`] entries. The hashes between them
//!   are computed when a proof needs them.
//! - The hashes of a group's entries are deleted [`RETENTION`] after its last one, unless one of its certificates is
//!   still valid. The larger subtrees stay, so that later entries can always be proven.
//! - The entry of a certificate is kept as long as its record, since a verifier has to hash it.

use std::time::Duration;

use bytes::Bytes;
use engine::Batch;

use super::{CaLog, CaLogError, leaf_index::LeafIndex, merkle::Subtree, record::key};

/// Entries whose hashes are deleted together.
const GROUP: u64 = 1 << GROUP_LEVEL;
const GROUP_LEVEL: u8 = 8;
/// How long leaf hashes are kept.
const RETENTION: Duration = Duration::from_hours(30 * 24);
/// Groups that are deleted when one is complete, so that a backlog shrinks.
const GROUPS_MAX: usize = 2;

impl CaLog {
    /// Appends an entry to the tree, and stores its hash.
    pub(super) fn append(&mut self, batch: &mut Batch, entry: &[u8]) -> Result<(), CaLogError> {
        for (subtree, hash) in self.head.tree.append(entry) {
            if subtree.level == 0 || subtree.level >= GROUP_LEVEL {
                self.rows.put(batch, key::hash(subtree), hash.to_vec());
            }
        }
        let size = self.head.tree.size();
        if size.is_multiple_of(GROUP) {
            self.rows.put(
                batch,
                key::group_expiry(self.head.time.saturating_add(RETENTION), size / GROUP - 1),
                Bytes::new(),
            );
            self.prune_hashes(batch)?;
        }
        Ok(())
    }

    fn prune_hashes(&mut self, batch: &mut Batch) -> Result<(), CaLogError> {
        let time = self.head.time;
        for expiry in self.rows.first_keys(key::GROUP_EXPIRY, &key::expired(key::GROUP_EXPIRY, time), GROUPS_MAX)? {
            let first = LeafIndex::decode(key::after_time(&expiry))?.get() * GROUP;
            let [from, to] = [first, first + GROUP].map(|number| key::issued(LeafIndex::new(number)));
            self.rows.delete(batch, expiry.to_vec());
            if !self.rows.keys(&from, &to, 1)?.is_empty() {
                self.rows.put(batch, key::group_expiry(time.saturating_add(RETENTION), first / GROUP), Bytes::new());
                continue;
            }
            for index in first..first + GROUP {
                self.rows.delete(batch, key::hash(Subtree { level: 0, index }));
            }
        }
        Ok(())
    }
}
