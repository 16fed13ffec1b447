//! Iterates over the engine's rows together with the rows of the current batch.
//!
//! Owns: the merged order of both.
//!
//! - No row is in both: each version is written once, and a batch's rows are dropped once they are on the engine.

use std::{
    collections::{BTreeMap, btree_map},
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;
use engine::Cursor;

use crate::StoreError;

/// The key and value of a row.
pub(crate) type Entry<'a> = (&'a [u8], &'a [u8]);

/// An iterator over the rows of one keyspace.
pub(crate) struct MergedRows<'a> {
    cursor: Cursor<'a>,
    overlay: Option<OverlayCursor<'a>>,
}

struct OverlayCursor<'a> {
    rows: &'a BTreeMap<Bytes, Bytes>,
    current: Option<(&'a Bytes, &'a Bytes)>,
    rest: btree_map::Range<'a, Bytes, Bytes>,
}

impl<'a> MergedRows<'a> {
    pub(crate) fn new(cursor: Cursor<'a>) -> Self {
        Self { cursor, overlay: None }
    }

    pub(crate) fn overlaid(cursor: Cursor<'a>, rows: &'a BTreeMap<Bytes, Bytes>) -> Self {
        let overlay = OverlayCursor { rows, current: None, rest: rows.range::<Bytes, _>(..) };
        Self { cursor, overlay: (!rows.is_empty()).then_some(overlay) }
    }

    /// Moves to the first row whose key is greater than or equal to `key`.
    pub(crate) fn seek(&mut self, key: &[u8]) {
        self.cursor.seek(key);
        if let Some(overlay) = &mut self.overlay {
            overlay.rest = overlay.rows.range::<[u8], _>((Included(key), Unbounded));
            overlay.current = overlay.rest.next();
        }
    }

    /// Moves to the next row.
    pub(crate) fn next(&mut self) {
        let overlaid = self.overlaid_first().is_some();
        match &mut self.overlay {
            Some(overlay) if overlaid => overlay.current = overlay.rest.next(),
            _ => self.cursor.next(),
        }
    }

    /// The current row; `None` after the last.
    pub(crate) fn entry(&self) -> Result<Option<Entry<'_>>, StoreError> {
        if let Some((key, row)) = self.overlaid_first() {
            return Ok(Some((key, row)));
        }
        let entry = self.cursor.entry();
        if entry.is_none() {
            self.cursor.status()?;
        }
        Ok(entry)
    }

    /// The batch's current row, if it comes before the engine's.
    fn overlaid_first(&self) -> Option<(&'a Bytes, &'a Bytes)> {
        let current = self.overlay.as_ref()?.current?;
        self.cursor.entry().is_none_or(|(other, _)| &current.0[..] < other).then_some(current)
    }
}
