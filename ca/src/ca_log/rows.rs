//! The CA log's rows during apply: the rows on disk, overlaid with the changes of the current batch.
//!
//! - A read sees all earlier commands, whether their batch is written or not. So results do not depend on the batches.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included},
};

use bytes::Bytes;
use engine::{Batch, Engine};

use super::{CaLogError, KEYSPACE};

pub(super) struct Rows {
    engine: Engine,
    /// Changes in the current batch; `None` is a tombstone.
    changed: BTreeMap<Bytes, Option<Bytes>>,
}

impl Rows {
    pub(super) fn new(engine: Engine) -> Self {
        Self { engine, changed: BTreeMap::new() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, CaLogError> {
        match self.changed.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => Ok(self.engine.get(KEYSPACE, key)?),
        }
    }

    pub(super) fn put(&mut self, batch: &mut Batch, key: Vec<u8>, value: impl Into<Bytes>) {
        let key = Bytes::from(key);
        let value = value.into();
        batch.put(KEYSPACE, key.clone(), value.clone());
        self.changed.insert(key, Some(value));
    }

    pub(super) fn delete(&mut self, batch: &mut Batch, key: Vec<u8>) {
        let key = Bytes::from(key);
        batch.delete(KEYSPACE, key.clone());
        self.changed.insert(key, None);
    }

    /// The first keys from `from` to `to` (exclusive), at most `limit`.
    pub(super) fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Bytes>, CaLogError> {
        let range = (Included(from), Excluded(to));
        let added = self.changed.range::<[u8], _>(range).filter(|(_, value)| value.is_some());
        let mut keys: Vec<Bytes> = added.map(|(key, _)| key.clone()).take(limit).collect();
        let mut cursor = self.engine.cursor(KEYSPACE)?;
        let mut stored = 0;
        cursor.seek(from);
        while stored < limit
            && let Some((key, _)) = cursor.entry().filter(|(key, _)| *key < to)
        {
            if !self.changed.contains_key(key) {
                keys.push(Bytes::copy_from_slice(key));
                stored += 1;
            }
            cursor.next();
        }
        cursor.status()?;
        keys.sort_unstable();
        keys.truncate(limit);
        Ok(keys)
    }

    pub(super) fn publish(&mut self) {
        self.changed.clear();
    }
}
