//! Reads keys at a revision.
//!
//! Owns: how the versions of keys become the keys of one revision.
//!
//! - A key is found with one seek. Versions that are too new or too old are skipped, and with many of them by seeking.
//! - A read holds only its result in memory.

mod selection;

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    ops::ControlFlow::{self, Break, Continue},
};

use bytes::Bytes;
use engine::Cursor;
use types::{KeyRange, LeaseId, Revision};

pub(crate) use self::selection::{KeySelector, RangeOutcome};
use crate::{
    Compare, CompareResult, CompareTarget, Failure, KeyValue, Projection, Range, RangeResponse, Rejection, StoreError,
    layout::{self, CompactedRevision, Meta, Row},
    lease_cleanup::LeaseCleanups,
    merged_rows::MergedRows,
};

/// Number of rows to skip one by one before seeking. A seek costs about as much.
const STEPS_BEFORE_SEEK: usize = 8;

/// A consistent view of the store's keys.
pub(crate) struct RevisionReader<'a> {
    rows: MergedRows<'a>,
    revision: Revision,
    compacted: CompactedRevision,
    lease_cleanups: LeaseCleanups,
    visited_rows: u64,
}

/// A key that a scan found.
pub(crate) struct ScannedKey<'a> {
    /// The prefix of the key's rows: see [`key_prefix`](layout::key_prefix).
    pub(crate) prefix: &'a [u8],
    pub(crate) mod_revision: Revision,
    pub(crate) meta: Meta,
    pub(crate) value: &'a [u8],
}

impl ScannedKey<'_> {
    pub(crate) fn key(&self) -> Result<Bytes, StoreError> {
        Ok(layout::unescape(self.prefix)?.into_owned().into())
    }

    pub(crate) fn value(&self) -> Bytes {
        Bytes::copy_from_slice(self.value)
    }

    pub(crate) fn whole(&self) -> Result<KeyValue, StoreError> {
        Ok(self.meta.key_value(self.key()?, self.value(), self.mod_revision))
    }

    pub(crate) fn without_value(&self) -> Result<KeyValue, StoreError> {
        Ok(self.meta.key_value(self.key()?, Bytes::new(), self.mod_revision))
    }
}

impl<'a> RevisionReader<'a> {
    /// Creates a reader of the published state.
    pub(crate) fn published(
        cursor: Cursor<'a>,
        revision: Revision,
        compacted: CompactedRevision,
        lease_cleanups: LeaseCleanups,
    ) -> Self {
        Self { rows: MergedRows::new(cursor), revision, compacted, lease_cleanups, visited_rows: 0 }
    }

    /// Creates a reader that includes the rows of an unwritten batch.
    pub(crate) fn uncommitted(
        cursor: Cursor<'a>,
        overlay: &'a BTreeMap<Bytes, Bytes>,
        revision: Revision,
        compacted: CompactedRevision,
        lease_cleanups: LeaseCleanups,
    ) -> Self {
        Self { rows: MergedRows::overlaid(cursor, overlay), revision, compacted, lease_cleanups, visited_rows: 0 }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The rows that all scans have visited, including old versions and tombstones.
    pub(crate) fn visited_rows(&self) -> u64 {
        self.visited_rows
    }

    /// The requested revision if it is readable, or the latest one.
    pub(crate) fn at(&self, requested: Option<Revision>) -> Result<Revision, Rejection> {
        requested.map_or(Ok(self.revision), |requested| check_readable(requested, self.revision, self.compacted))
    }

    /// Reads the keys of a range. See [`View::range`](crate::View::range).
    pub(crate) fn range(&mut self, range: &Range) -> Result<RangeResponse, Failure> {
        Ok(self.range_within(range, usize::MAX, None)?.whole().expect("there is no size limit"))
    }

    /// Like [`RevisionReader::range`], with a size limit. `count` is the number of keys in the range, if it is known
    /// and the range [may end early](Range::may_end_early).
    pub(crate) fn range_within(
        &mut self,
        range: &Range,
        bytes_max: usize,
        count: Option<u64>,
    ) -> Result<RangeOutcome, Failure> {
        let at = self.at(range.revision)?;
        let keys_max = range.keys_max();
        let mut selector = KeySelector::new(range, (keys_max, bytes_max), None);
        self.scan(&range.keys, at, |found| {
            selector.add(&found)?;
            let has_all = range.projection == Projection::CountOnly || selector.has_dropped();
            Ok(if selector.is_too_large() || (has_all && count.is_some()) { Break(()) } else { Continue(()) })
        })?;
        let mut selected = selector.finish();
        selected.count = count.unwrap_or(selected.count);
        Ok(selected.outcome(self.revision, keys_max))
    }

    /// Whether all compares are true.
    pub(crate) fn holds(&mut self, compares: &[Compare]) -> Result<bool, StoreError> {
        for compare in compares {
            if !self.holds_one(compare)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn holds_one(&mut self, compare: &Compare) -> Result<bool, StoreError> {
        let mut empty = true;
        let mut holds = true;
        self.scan(&compare.keys, self.revision, |found| {
            empty = false;
            holds = compare.holds_for(found.mod_revision, found.meta, found.value);
            Ok(if holds { Continue(()) } else { Break(()) })
        })?;
        Ok(if empty { compare.holds_for_none() } else { holds })
    }

    /// Calls `visit` for each key of a range that exists at a revision, in key order, until it returns `Break`.
    pub(crate) fn scan(
        &mut self,
        keys: &KeyRange,
        at: Revision,
        mut visit: impl FnMut(ScannedKey<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), StoreError> {
        let (mut target, end) = layout::bounds(keys);
        if let KeyRange::One(key) = keys {
            target = layout::version_key(key, at);
        }
        let mut decided: Vec<u8> = Vec::new();
        let mut steps = 0;
        self.rows.seek(&target);
        while let Some((key, row)) = self.rows.entry()? {
            if end.as_ref().is_some_and(|end| key >= &end[..]) {
                break;
            }
            let (prefix, mod_revision) = layout::split_version(key)?;
            self.visited_rows += 1;
            let older = prefix == decided;
            if !older && mod_revision <= at {
                steps = 0;
                if let Row::Put(meta, value) = Row::decode(row)?
                    && !self.lease_cleanups.hides(meta.lease, mod_revision, at)
                    && visit(ScannedKey { prefix, mod_revision, meta, value })?.is_break()
                {
                    break;
                }
                if matches!(keys, KeyRange::One(_)) {
                    break;
                }
                decided.clear();
                decided.extend_from_slice(prefix);
            } else if steps == STEPS_BEFORE_SEEK {
                steps = 0;
                if older {
                    layout::end_of_key(&mut target, prefix);
                } else {
                    layout::version_key_at(&mut target, prefix, at);
                }
                self.rows.seek(&target);
                continue;
            } else {
                steps += 1;
            }
            self.rows.next();
        }
        Ok(())
    }
}

/// Checks that a revision is readable.
pub(crate) fn check_readable(
    requested: Revision,
    current: Revision,
    compacted: CompactedRevision,
) -> Result<Revision, Rejection> {
    if requested > current {
        Err(Rejection::FutureRevision { requested: requested.get(), current })
    } else if compacted.discards(requested) {
        Err(Rejection::Compacted { requested: requested.get(), oldest: compacted.0 })
    } else {
        Ok(requested)
    }
}

impl Compare {
    /// Whether the compare is true for an existing key.
    pub(crate) fn holds_for(&self, mod_revision: Revision, meta: Meta, value: &[u8]) -> bool {
        let ordering = match &self.target {
            CompareTarget::Version(version) => meta.version.cmp(version),
            CompareTarget::CreateRevision(revision) => meta.create_revision.get().cmp(revision),
            CompareTarget::ModRevision(revision) => mod_revision.get().cmp(revision),
            CompareTarget::Value(expected) => value.cmp(&expected[..]),
            CompareTarget::Lease(lease) => meta.lease.map_or(0, LeaseId::get).cmp(lease),
        };
        self.result.is(ordering)
    }

    /// Whether the compare is true for a missing key: its numbers are 0, and compares of values are false.
    pub(crate) fn holds_for_none(&self) -> bool {
        match &self.target {
            CompareTarget::Version(number)
            | CompareTarget::CreateRevision(number)
            | CompareTarget::ModRevision(number)
            | CompareTarget::Lease(number) => self.result.is(0.cmp(number)),
            CompareTarget::Value(_) => false,
        }
    }
}

impl CompareResult {
    fn is(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::Greater => ordering.is_gt(),
            Self::Less => ordering.is_lt(),
            Self::NotEqual => ordering.is_ne(),
        }
    }
}
