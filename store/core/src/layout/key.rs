//! Row keys of the keyspace `keys`: a user key and a revision.
//!
//! Owns: the escaping that keeps the order of user keys.
//!
//! - A zero byte in the user key is encoded as `00 FF`, and the user key ends with `00 01`. So no encoded key is a
//!   prefix of another one, and their order is that of the user keys.
//! - The revision is inverted, so that the newest version comes first.

use std::borrow::Cow;

use types::{KeyRange, Revision};

use super::{KEYS, corrupt};
use crate::StoreError;

const ESCAPE: u8 = 0;
const ESCAPED_ZERO: u8 = 0xFF;
const END: u8 = 1;
pub(crate) const REVISION_BYTES: usize = 8;

/// The escaped user key: the common prefix of the rows of all its versions, and of no others.
pub(crate) fn key_prefix(key: &[u8]) -> Vec<u8> {
    key_prefix_with_capacity(key, REVISION_BYTES)
}

fn key_prefix_with_capacity(key: &[u8], spare: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 2 + spare);
    let mut parts = key.split(|byte| *byte == ESCAPE);
    out.extend_from_slice(parts.next().unwrap_or_default());
    for part in parts {
        out.extend([ESCAPE, ESCAPED_ZERO]);
        out.extend_from_slice(part);
    }
    out.extend([ESCAPE, END]);
    out
}

/// The row key of a version.
pub(crate) fn version_key(key: &[u8], revision: Revision) -> Vec<u8> {
    version_key_with_capacity(key, revision, 0)
}

/// Like [`version_key`], with additional capacity.
pub(super) fn version_key_with_capacity(key: &[u8], revision: Revision, spare: usize) -> Vec<u8> {
    let mut out = key_prefix_with_capacity(key, REVISION_BYTES + spare);
    out.extend(descending(revision));
    out
}

/// The prefix of a version's row key: see [`key_prefix`].
pub(crate) fn prefix_of(version_key: &[u8]) -> &[u8] {
    &version_key[..version_key.len() - REVISION_BYTES]
}

/// Sets `out` to the row key of a version.
pub(crate) fn version_key_at(out: &mut Vec<u8>, prefix: &[u8], revision: Revision) {
    out.clear();
    out.extend_from_slice(prefix);
    out.extend(descending(revision));
}

/// Sets `out` to a position after all versions of a key.
pub(crate) fn end_of_key(out: &mut Vec<u8>, prefix: &[u8]) {
    out.clear();
    out.extend_from_slice(prefix);
    out.extend([u8::MAX; REVISION_BYTES]);
}

/// The row-key range of a range of user keys: inclusive start and exclusive end. `None` means no end.
pub(crate) fn bounds(keys: &KeyRange) -> (Vec<u8>, Option<Vec<u8>>) {
    let end = match keys {
        KeyRange::One(key) => {
            let mut end = Vec::new();
            end_of_key(&mut end, &key_prefix(key));
            Some(end)
        }
        KeyRange::Between(_, end) => Some(key_prefix(end)),
        KeyRange::FromKey(_) => None,
    };
    (key_prefix(keys.start()), end)
}

/// Splits a row key into its prefix and the revision.
pub(crate) fn split_version(row: &[u8]) -> Result<(&[u8], Revision), StoreError> {
    let malformed = || corrupt(KEYS, "a row key has no revision");
    let (prefix, revision) = row.split_last_chunk::<REVISION_BYTES>().ok_or_else(malformed)?;
    let revision = Revision::new(!i64::from_be_bytes(*revision)).ok_or_else(malformed)?;
    Ok((prefix, revision))
}

/// Decodes the user key from the prefix of its rows.
pub(crate) fn unescape(prefix: &[u8]) -> Result<Cow<'_, [u8]>, StoreError> {
    let malformed = || corrupt(KEYS, "a row key has invalid escapes");
    let escaped = prefix.strip_suffix(&[ESCAPE, END]).ok_or_else(malformed)?;
    if !escaped.contains(&ESCAPE) {
        return Ok(Cow::Borrowed(escaped));
    }
    let mut key = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(&byte) = bytes.next() {
        if byte == ESCAPE && bytes.next() != Some(&ESCAPED_ZERO) {
            return Err(malformed());
        }
        key.push(byte);
    }
    Ok(Cow::Owned(key))
}

fn descending(revision: Revision) -> [u8; REVISION_BYTES] {
    (!revision.get()).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*};

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(0), Just(1), Just(0xFE), Just(0xFF), any::<u8>()], 0..6)
    }

    fn revision() -> impl Strategy<Value = Revision> {
        prop_oneof![1..5_i64, i64::MAX - 3..=i64::MAX].prop_map(|value| Revision::new(value).expect("positive"))
    }

    proptest! {
        #[test]
        fn versions_order_by_key_and_then_newest_first(a in key(), b in key(), x in revision(), y in revision()) {
            let expected = a.cmp(&b).then(y.cmp(&x));
            prop_assert_eq!(version_key(&a, x).cmp(&version_key(&b, y)), expected);
        }

        #[test]
        fn a_version_key_round_trips(key in key(), revision in revision()) {
            let row = version_key(&key, revision);
            let (prefix, read) = split_version(&row).expect("well formed");
            prop_assert_eq!(read, revision);
            prop_assert_eq!(unescape(prefix).expect("well formed"), key);
        }

        #[test]
        fn bounds_hold_the_versions_of_the_range_and_no_others(
            start in key(), end in key(), key in key(), revision in revision(), kind in 0..3,
        ) {
            let start = Bytes::from(start);
            let end = Bytes::from(end);
            let keys = match kind {
                0 => KeyRange::One(start),
                1 => KeyRange::Between(start, end),
                _ => KeyRange::FromKey(start),
            };
            let (from, below) = bounds(&keys);
            let row = version_key(&key, revision);
            prop_assert_eq!(row >= from && below.is_none_or(|below| row < below), keys.contains(&key));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            if let Ok((prefix, _)) = split_version(&bytes) {
                let _ = unescape(prefix);
            }
        }
    }
}
