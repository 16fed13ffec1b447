//! The grants that give applications a prefix, and how much of each grant is used.
//!
//! Owns: the live bytes with the prefix of each grant.
//! In:   the keys below [`KEY_PREFIX`], which the control plane writes; each write of another key.
//!
//! - The usage is a function of the visible keys. So it is not stored: a member counts it when it opens its state.
//! - Every key with the prefix counts, whichever principal wrote it. Only the grant's writers are held to its limit.

use std::{ops::ControlFlow::Continue, sync::Arc};

use types::{
    KeyRange,
    store_grant::{Grant, KEY_PREFIX},
};

use crate::{StoreError, revision_reader::RevisionReader};

/// The bytes that each key counts against a grant in addition to its name and value, so that a grant also bounds the
/// number of small keys. All members must use the same number, so it must never change.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// What a key counts against a grant, in bytes.
pub(crate) fn counted_bytes(key: &[u8], value: &[u8]) -> u64 {
    KEY_OVERHEAD_BYTES + (key.len() + value.len()) as u64
}

/// A grant, and the size of the keys with its prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantUsage {
    /// The name of the `StoreGrant`.
    pub name: Arc<str>,
    /// The grant's prefix, service accounts and limits.
    pub grant: Arc<Grant>,
    /// The live bytes, which `grant.limits.bytes` bounds.
    pub bytes: u64,
    pub(crate) keys: KeyRange,
}

impl GrantUsage {
    /// Reads all grants. Counts the keys of each prefix that is not among the `counted` ones.
    /// A grant that cannot be decoded grants nothing.
    pub(crate) fn read_all(reader: &mut RevisionReader<'_>, counted: &[Self]) -> Result<Vec<Self>, StoreError> {
        let revision = reader.revision();
        let mut grants = Vec::new();
        reader.scan(&KeyRange::prefix(KEY_PREFIX), revision, |found| {
            if let Some(grant) = Grant::decode(found.value) {
                let name = String::from_utf8_lossy(&found.key()?[KEY_PREFIX.len()..]).into();
                let keys = KeyRange::prefix(grant.prefix.clone());
                grants.push(Self { name, grant: Arc::new(grant), bytes: 0, keys });
            }
            Ok(Continue(()))
        })?;
        for Self { keys, bytes, .. } in &mut grants {
            match counted.iter().find(|counted| counted.keys == *keys) {
                Some(counted) => *bytes = counted.bytes,
                None => reader.scan(keys, revision, |found| {
                    *bytes += counted_bytes(&found.key()?, found.value);
                    Ok(Continue(()))
                })?,
            }
        }
        Ok(grants)
    }
}
