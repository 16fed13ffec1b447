//! The content of an in-memory engine as bytes, for a checkpoint.
//!
//! For each keyspace: its name, its number of keys, and each key with its value. Lengths and counts are 4 bytes,
//! big-endian.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Keys, Memory};
use types::Bug;

use crate::{EngineError, Keyspace};

impl Memory {
    /// Encodes the current content.
    pub(crate) fn dump(&self) -> Bytes {
        let mut out = BytesMut::new();
        for (keyspace, keys) in self.all() {
            put(&mut out, keyspace.name().as_bytes());
            out.put_u32(length(keys.len()));
            for (key, value) in &*keys {
                put(&mut out, key);
                put(&mut out, value);
            }
        }
        out.freeze()
    }

    /// Creates an engine with these keyspaces from encoded content.
    pub(crate) fn load(dump: &Bytes, keyspaces: &[Keyspace]) -> Result<Self, EngineError> {
        let truncated = || EngineError::checkpoint("memory", "the data is truncated");
        let mut loaded: BTreeMap<Keyspace, Arc<Keys>> =
            keyspaces.iter().map(|&keyspace| (keyspace, Arc::default())).collect();
        let mut rest = dump.clone();
        while rest.has_remaining() {
            let name = take(&mut rest).ok_or_else(truncated)?;
            let keyspace = keyspaces.iter().find(|keyspace| keyspace.name().as_bytes() == name);
            let keyspace = *keyspace.ok_or_else(|| EngineError::checkpoint("memory", "unknown keyspace"))?;
            let mut keys = Keys::new();
            for _ in 0..rest.try_get_u32().map_err(|_| truncated())? {
                let key = take(&mut rest).ok_or_else(truncated)?;
                keys.insert(key, take(&mut rest).ok_or_else(truncated)?);
            }
            loaded.insert(keyspace, Arc::new(keys));
            if Bug::SnapshotTruncated.is_injected() && keyspace.name().ends_with("history") {
                loaded.insert(keyspace, Arc::default());
            }
        }
        Ok(Self::of(loaded))
    }
}

fn put(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(length(bytes.len()));
    out.put_slice(bytes);
}

fn take(rest: &mut Bytes) -> Option<Bytes> {
    let bytes = usize::try_from(rest.try_get_u32().ok()?).ok()?;
    (bytes <= rest.len()).then(|| rest.split_to(bytes))
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("an in-memory engine is small")
}
