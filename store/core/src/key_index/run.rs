//! A sorted run of keys.
//!
//! Owns: the keys of one block, and the search for a key.
//!
//! - The first eight bytes after the common prefix of all keys are stored in an array of their own. A search mostly
//!   uses this array, and rarely visits a key.

use std::{cmp::Ordering, sync::Arc};

/// Capacity that a full run adds. A run with more than twice as much unused capacity releases it.
pub(super) const SPARE_KEYS: usize = 32;

/// Sorted keys with their values.
#[derive(Debug)]
pub(super) struct Run<T> {
    /// The length of the common prefix of all keys.
    shared: usize,
    /// One [`head`] for each entry.
    heads: Vec<u64>,
    entries: Vec<Entry<T>>,
}

#[derive(Debug)]
pub(super) struct Entry<T> {
    pub(super) key: Arc<[u8]>,
    pub(super) value: T,
}

impl<T> Default for Run<T> {
    fn default() -> Self {
        Self { shared: 0, heads: Vec::new(), entries: Vec::new() }
    }
}

impl<T> Run<T> {
    pub(super) fn entries(&self) -> &[Entry<T>] {
        &self.entries
    }

    pub(super) fn value_mut(&mut self, at: usize) -> &mut T {
        &mut self.entries[at].value
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Finds the index of a key, or the index to insert it at.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(first) = self.entries.first() else { return Err(0) };
        let start = &key[..key.len().min(self.shared)];
        match start.cmp(&first.key[..self.shared]) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(self.len()),
            Ordering::Equal => {}
        }
        let head = head(key, self.shared);
        let from = self.heads.partition_point(|other| *other < head);
        let equal = self.heads[from..].partition_point(|other| *other == head);
        let found = self.entries[from..from + equal]
            .binary_search_by(|entry| entry.key[self.shared..].cmp(&key[self.shared..]));
        found.map(|at| from + at).map_err(|at| from + at)
    }

    /// Inserts a key at the index that [`Run::search`] returned.
    pub(super) fn insert(&mut self, at: usize, key: Arc<[u8]>, value: T) {
        let shared =
            self.entries.first().map_or(key.len(), |first| self.shared.min(common_prefix_len(&first.key, &key)));
        if shared != self.shared {
            self.set_prefix_len(shared);
        }
        if self.entries.len() == self.entries.capacity() {
            self.heads.reserve_exact(SPARE_KEYS);
            self.entries.reserve_exact(SPARE_KEYS);
        }
        self.heads.insert(at, head(&key, shared));
        self.entries.insert(at, Entry { key, value });
    }

    /// Replaces the first key by a smaller one and keeps its value.
    pub(super) fn replace_first_key(&mut self, key: Arc<[u8]>) {
        self.entries[0].key = key;
        self.update_prefix();
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.heads.remove(at);
        self.entries.remove(at);
        if self.entries.capacity() > self.len() + 2 * SPARE_KEYS {
            self.heads.shrink_to(self.len() + SPARE_KEYS);
            self.entries.shrink_to(self.len() + SPARE_KEYS);
        }
    }

    /// Removes and returns the entries from an index on.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let mut tail =
            Self { shared: self.shared, heads: self.heads.split_off(at), entries: self.entries.split_off(at) };
        self.heads.shrink_to_fit();
        self.entries.shrink_to_fit();
        self.update_prefix();
        tail.update_prefix();
        tail
    }

    /// Appends entries whose keys are all greater.
    pub(super) fn append(&mut self, mut tail: Self) {
        self.heads.append(&mut tail.heads);
        self.entries.append(&mut tail.entries);
        self.update_prefix();
    }

    /// The common prefix of the first and the last key is that of all keys.
    fn update_prefix(&mut self) {
        if let (Some(first), Some(last)) = (self.entries.first(), self.entries.last()) {
            self.set_prefix_len(common_prefix_len(&first.key, &last.key));
        }
    }

    fn set_prefix_len(&mut self, bytes: usize) {
        self.shared = bytes;
        for (kept, entry) in self.heads.iter_mut().zip(&self.entries) {
            *kept = head(&entry.key, bytes);
        }
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.entries.capacity().max(self.heads.capacity())
    }
}

/// Eight bytes of a key, starting at `from`, as a number. Keys with a common prefix of that length are ordered like
/// their heads, unless these are equal. Short keys are padded with zeros.
fn head(key: &[u8], from: usize) -> u64 {
    let rest = &key[from..];
    if let Some(head) = rest.first_chunk() {
        return u64::from_be_bytes(*head);
    }
    let mut head = [0; 8];
    head[..rest.len()].copy_from_slice(rest);
    u64::from_be_bytes(head)
}

/// The length of the common prefix of two keys.
fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}
