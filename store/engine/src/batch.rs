//! Atomic write batches.

use bytes::Bytes;

use crate::Keyspace;

/// Writes that are applied atomically and in order. A later write of the same key wins.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub(crate) writes: Vec<Write>,
    bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Write {
    Put(Keyspace, Bytes, Bytes),
    Delete(Keyspace, Bytes),
    DeleteRange(Keyspace, Bytes, Bytes),
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the value of a key.
    pub fn put(&mut self, keyspace: Keyspace, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let key = key.into();
        let value = value.into();
        self.bytes += key.len() + value.len();
        self.writes.push(Write::Put(keyspace, key, value));
    }

    /// Deletes a key. A missing key is no error.
    pub fn delete(&mut self, keyspace: Keyspace, key: impl Into<Bytes>) {
        let key = key.into();
        self.bytes += key.len();
        self.writes.push(Write::Delete(keyspace, key));
    }

    /// Deletes the keys from `from` (inclusive) to `to` (exclusive). Does nothing if `from` is not below `to`.
    pub fn delete_range(&mut self, keyspace: Keyspace, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        let from = from.into();
        let to = to.into();
        if from < to {
            self.bytes += from.len() + to.len();
            self.writes.push(Write::DeleteRange(keyspace, from, to));
        }
    }

    /// The number of writes.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Whether the batch has no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The total size of the keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
