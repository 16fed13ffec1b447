//! Reads a range in pages.
//!
//! Owns: the progress of one paged read.
//!
//! - All pages together equal the result of [`View::range`] at the revision at which the read started.
//! - In key order, each page continues the scan. In any other order, a scan of the whole range selects the next keys,
//!   as many as fit into [`Limits::sorted_bytes_max`](crate::Limits::sorted_bytes_max).

use std::{
    ops::ControlFlow::{Break, Continue},
    sync::Arc,
    vec,
};

use bytes::Bytes;
use types::{KeyRange, Revision};

use crate::{
    Failure, KeyValue, OrderBy, Projection, Range, Rejection, View,
    layout::{KEYS, corrupt},
    pinned_revision::PinnedRevision,
    revision_reader::KeySelector,
};

/// A paged read of a range.
#[derive(Debug)]
pub struct PagedRange {
    pinned: Arc<PinnedRevision>,
    /// The range to read. For a read in key order, it shrinks to the keys that are still unread.
    range: Range,
    /// How many more keys the limit allows.
    left: usize,
    /// The keys that were selected but not returned yet. Used only if the read is not in key order.
    sorted: vec::IntoIter<KeyValue>,
    /// The last selected key. Used only if the read is not in key order.
    last: Option<KeyValue>,
    /// There are keys that no scan has selected.
    has_rest: bool,
    /// Number of keys that were scanned, including filtered ones.
    count: u64,
}

impl View {
    /// Starts a paged read.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] and [`Rejection::FutureRevision`].
    pub fn paged_range(&self, range: Range) -> Result<PagedRange, Rejection> {
        Ok(PagedRange::new(Arc::new(self.pin_revision(range.revision)?), range))
    }
}

impl PagedRange {
    fn new(pinned: Arc<PinnedRevision>, range: Range) -> Self {
        let left = range.keys_max();
        let sorted = Vec::new().into_iter();
        Self { pinned, range, left, sorted, last: None, has_rest: true, count: 0 }
    }

    /// Starts another read at the same revision. Ignores the revision in `range`.
    #[must_use]
    pub fn at_same_revision(&self, range: Range) -> Self {
        Self::new(Arc::clone(&self.pinned), range)
    }

    /// The store's revision when the read started.
    pub fn revision(&self) -> Revision {
        self.pinned.revision()
    }

    /// Reads the next page: at most `keys_max` keys, and no more once they take `bytes_max` bytes. Empty after the last
    /// page.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if the read has taken too long; [`Failure::Storage`] if the disk fails.
    pub fn next_page(&mut self, keys_max: usize, bytes_max: usize) -> Result<Vec<KeyValue>, Failure> {
        if self.is_finished() {
            return Ok(Vec::new());
        }
        let bounds = (keys_max.min(self.left), bytes_max);
        let kvs = if self.range.is_in_key_order() { self.scan_page(bounds)? } else { self.sorted_page(bounds)? };
        self.left -= kvs.len();
        Ok(kvs)
    }

    /// Whether the last page was read.
    pub fn is_finished(&self) -> bool {
        self.left == 0 || !self.has_more()
    }

    /// Whether the range has more keys than were read.
    pub fn has_more(&self) -> bool {
        self.has_rest || !self.sorted.as_slice().is_empty()
    }

    /// The total number of keys in the range, regardless of limit and filters.
    ///
    /// # Errors
    /// The errors of [`PagedRange::next_page`].
    pub fn count(&self) -> Result<u64, Failure> {
        let is_unseen = self.has_rest && self.last.is_none();
        Ok(self.count + if is_unseen { self.pinned.count(&self.range.keys)? } else { 0 })
    }

    fn scan_page(&mut self, bounds: (usize, usize)) -> Result<Vec<KeyValue>, Failure> {
        let keys = &self.range.keys;
        let mut selector = KeySelector::new(&self.range, bounds, None);
        let mut rest = None;
        self.pinned.scan(keys, |found| {
            selector.add(&found)?;
            if !selector.has_dropped() {
                return Ok(Continue(()));
            }
            rest = Some(from(found.key()?, keys));
            Ok(Break(()))
        })?;
        let selected = selector.finish();
        // The next page's scan counts the first unread key again, so that key is subtracted here.
        self.count += selected.count - u64::from(rest.is_some());
        self.has_rest = rest.is_some();
        if let Some(rest) = rest {
            self.range.keys = rest;
        }
        Ok(selected.kvs)
    }

    fn sorted_page(&mut self, (keys_max, bytes_max): (usize, usize)) -> Result<Vec<KeyValue>, Failure> {
        // Values are read page by page, unless they determine the order.
        let reads_values = self.range.projection == Projection::Whole && self.range.order.by != OrderBy::Value;
        if self.sorted.as_slice().is_empty() {
            let projection = if reads_values { Projection::KeysOnly } else { self.range.projection };
            self.select_sorted(&Range { projection, ..self.range.clone() })?;
        }
        let mut values = if reads_values { Some(self.pinned.reader()?) } else { None };
        let mut kvs = Vec::new();
        let mut bytes = 0;
        while kvs.len() < keys_max
            && bytes < bytes_max
            && let Some(mut kv) = self.sorted.next()
        {
            if let Some(values) = &mut values {
                let mut value = None;
                values.scan(&KeyRange::One(kv.key.clone()), self.pinned.at(), |found| {
                    value = Some(found.value());
                    Ok(Break(()))
                })?;
                kv.value = value.ok_or_else(|| corrupt(KEYS, "a key disappeared while it was read"))?;
            }
            bytes += kv.bytes();
            kvs.push(kv);
        }
        Ok(kvs)
    }

    fn select_sorted(&mut self, range: &Range) -> Result<(), Failure> {
        let bounds = (self.left, self.pinned.limits().sorted_bytes_max);
        let mut selector = KeySelector::new(range, bounds, self.last.as_ref());
        self.pinned.scan(&range.keys, |found| {
            selector.add(&found)?;
            Ok(Continue(()))
        })?;
        let selected = selector.finish();
        (self.count, self.has_rest) = (selected.count, selected.more);
        self.last = selected.last;
        self.sorted = selected.kvs.into_iter();
        Ok(())
    }
}

/// The part of a range that starts at `key`.
fn from(key: Bytes, of: &KeyRange) -> KeyRange {
    match of {
        KeyRange::One(_) => KeyRange::One(key),
        KeyRange::Between(_, end) => KeyRange::Between(key, end.clone()),
        KeyRange::FromKey(_) => KeyRange::FromKey(key),
    }
}
