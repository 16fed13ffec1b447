//! The content of an in-memory engine as bytes, for a checkpoint.
//!
//! For each key space: its name, its number of keys, and each key with its value. Lengths and counts are 4 bytes,
//! big-endian.

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Keys, Memory};
use types::Bug;

use crate::{EngineError, Space};

impl Memory {
    /// Encodes the current content.
    pub(crate) fn dump(&self) -> Bytes {
        let mut out = BytesMut::new();
        for (space, keys) in self.all() {
            put(&mut out, space.name().as_bytes());
            out.put_u32(length(keys.len()));
            for (key, value) in &*keys {
                put(&mut out, key);
                put(&mut out, value);
            }
        }
        out.freeze()
    }

    /// Creates an engine with these key spaces from encoded content.
    pub(crate) fn load(dump: &Bytes, spaces: &[Space]) -> Result<Self, EngineError> {
        let truncated = || EngineError::checkpoint("memory", "the data is truncated");
        let mut loaded: BTreeMap<Space, Arc<Keys>> = spaces.iter().map(|&space| (space, Arc::default())).collect();
        let mut rest = dump.clone();
        while rest.has_remaining() {
            let name = take(&mut rest).ok_or_else(truncated)?;
            let space = spaces.iter().find(|space| space.name().as_bytes() == name);
            let space = *space.ok_or_else(|| EngineError::checkpoint("memory", "unknown key space"))?;
            let mut keys = Keys::new();
            for _ in 0..rest.try_get_u32().map_err(|_| truncated())? {
                let key = take(&mut rest).ok_or_else(truncated)?;
                keys.insert(key, take(&mut rest).ok_or_else(truncated)?);
            }
            loaded.insert(space, Arc::new(keys));
            if Bug::SnapshotTruncated.is_injected() && space.name().ends_with("history") {
                loaded.insert(space, Arc::default());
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
