//! Inclusion proofs of entries, and consistency proofs that the CA log is append-only.
//!
//! Source: RFC 6962, sections 2.1.1 and 2.1.2. [`crate::proof`] verifies them.

use std::ops::Range;

use bytes::Bytes;

use super::{
    CaLogError, CaLogView, KEYSPACE,
    leaf_index::LeafIndex,
    merkle::{Hash, Subtree, node},
    record::key,
};

impl CaLogView {
    /// The bytes of a certificate's entry, whose hash is a leaf of the tree. `None` if the record was deleted.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn entry(&self, leaf_index: LeafIndex) -> Result<Option<Bytes>, CaLogError> {
        Ok(self.engine().get(KEYSPACE, &key::entry(leaf_index))?)
    }

    /// The audit path of an entry in the tree with `size` entries. `None` if the tree is smaller, or if the hashes were
    /// deleted.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn inclusion_proof(&self, leaf_index: LeafIndex, size: u64) -> Result<Option<Vec<Hash>>, CaLogError> {
        if leaf_index.get() >= size {
            return Ok(None);
        }
        self.hashes(inclusion_path(leaf_index.get(), 0..size))
    }

    /// Proves that the tree with `first` entries is a prefix of that with `second` entries. `None` if there are no such
    /// trees, or if the hashes were deleted.
    ///
    /// # Errors
    /// [`CaLogError`] if the CA log cannot be read.
    pub fn consistency_proof(&self, first: u64, second: u64) -> Result<Option<Vec<Hash>>, CaLogError> {
        if first == 0 || first > second {
            return Ok(None);
        }
        self.hashes(consistency_path(first, 0..second, true))
    }

    fn hashes(&self, ranges: Vec<Range<u64>>) -> Result<Option<Vec<Hash>>, CaLogError> {
        ranges.into_iter().map(|range| self.hash(range)).collect()
    }

    /// The Merkle tree hash of a range of entries; `None` if hashes are missing.
    fn hash(&self, range: Range<u64>) -> Result<Option<Hash>, CaLogError> {
        let size = range.end - range.start;
        if size.is_power_of_two() {
            let level = u8::try_from(size.trailing_zeros()).expect("at most 63");
            let subtree = Subtree { level, index: range.start / size };
            let stored = self.engine().get(KEYSPACE, &key::hash(subtree))?;
            if let Some(hash) = stored.and_then(|hash| Hash::try_from(&hash[..]).ok()) {
                return Ok(Some(hash));
            }
            if size == 1 {
                return Ok(None);
            }
        }
        let middle = middle(&range);
        let Some(left) = self.hash(range.start..middle)? else { return Ok(None) };
        Ok(self.hash(middle..range.end)?.map(|right| node(&left, &right)))
    }
}

/// Where a range of at least two entries is split: after the largest power of two that is smaller than it.
fn middle(range: &Range<u64>) -> u64 {
    range.start + (1 << (range.end - range.start - 1).ilog2())
}

/// The ranges whose hashes form the audit path of an entry within `range`.
fn inclusion_path(entry: u64, range: Range<u64>) -> Vec<Range<u64>> {
    if range.end - range.start == 1 {
        return Vec::new();
    }
    let middle = middle(&range);
    let (inner, sibling) = if entry < middle {
        (range.start..middle, middle..range.end)
    } else {
        (middle..range.end, range.start..middle)
    };
    let mut path = inclusion_path(entry, inner);
    path.push(sibling);
    path
}

/// The ranges whose hashes give the hash over the first `size` entries, and that over `range`. `known`: the verifier
/// has the hash over `range`, if that ends at `size`.
fn consistency_path(size: u64, range: Range<u64>, known: bool) -> Vec<Range<u64>> {
    if size == range.end {
        return if known { Vec::new() } else { vec![range] };
    }
    let middle = middle(&range);
    let (mut path, sibling) = if size <= middle {
        (consistency_path(size, range.start..middle, known), middle..range.end)
    } else {
        (consistency_path(size, middle..range.end, false), range.start..middle)
    };
    path.push(sibling);
    path
}
