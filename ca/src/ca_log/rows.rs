//! The CA log's rows during apply: the rows on disk, overlaid with the changes of the current batch.
//!
//! - A read sees all earlier commands, whether their batch is written or not. So results do not depend on the batches.
//! - RocksDB steps over each deleted row until it compacts it away. So a search has an upper bound, and a search for
//!   expired rows begins where the last one has ended.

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
    /// For each kind of row that [`Rows::first_keys`] has searched: no row of that kind has a smaller key.
    floors: BTreeMap<u8, Bytes>,
}

impl Rows {
    pub(super) fn new(engine: Engine) -> Self {
        Self { engine, changed: BTreeMap::new(), floors: BTreeMap::new() }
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
        if let Some(floor) = key.first().and_then(|kind| self.floors.get_mut(kind))
            && key < *floor
        {
            *floor = key.clone();
        }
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
        let mut cursor = self.engine.cursor_below(KEYSPACE, to)?;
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

    /// The first keys of a kind that are below `to`, at most `limit`. For rows that are deleted from the first on.
    pub(super) fn first_keys(&mut self, kind: u8, to: &[u8], limit: usize) -> Result<Vec<Bytes>, CaLogError> {
        let floor = self.floors.get(&kind).cloned().unwrap_or_else(|| Bytes::copy_from_slice(&[kind]));
        if floor >= *to {
            return Ok(Vec::new());
        }
        let keys = self.keys(&floor, to, limit)?;
        self.floors.insert(kind, keys.first().cloned().unwrap_or_else(|| Bytes::copy_from_slice(to)));
        Ok(keys)
    }

    pub(super) fn publish(&mut self) {
        self.changed.clear();
    }
}

#[cfg(test)]
mod tests {
    use engine::Durability;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn the_remembered_position_changes_no_result(steps in vec((0..4_u8, 1..3_u8, 0..20_u8), 1..100)) {
            let engine = Engine::in_memory(&[KEYSPACE]);
            let mut rows = Rows::new(engine.clone());
            let mut batch = Batch::new();
            for (step, kind, time) in steps {
                if step == 0 {
                    engine.write(std::mem::take(&mut batch), Durability::Buffered).unwrap();
                    rows.publish();
                } else if step == 1 {
                    let expected = rows.keys(&[kind], &[kind, time], 2).unwrap();
                    prop_assert_eq!(&rows.first_keys(kind, &[kind, time], 2).unwrap(), &expected);
                    for key in &expected { rows.delete(&mut batch, key.to_vec()); }
                } else {
                    rows.put(&mut batch, vec![kind, time], "");
                }
            }
        }
    }
}
