//! Selects the keys that a read returns.
//!
//! Owns: count, filters, order, limit and size limit of one read.
//!
//! - The count includes all keys, regardless of limit and filters.
//! - The selected keys are the first ones in the requested order, limited in number and in bytes. Little more is held
//!   in memory.

use std::cmp::Ordering;

use types::Revision;

use super::ScannedKey;
use crate::{KeyValue, Order, OrderBy, Projection, Range, RangeResponse, StoreError};

/// Size of collected keys before they are sorted and truncated to the limit.
const UNSORTED_BYTES_MAX: usize = 4 << 20;

/// The result of a read with a size limit.
pub(crate) enum RangeOutcome {
    Whole(RangeResponse),
    TooLarge,
}

impl RangeOutcome {
    pub(crate) fn whole(self) -> Option<RangeResponse> {
        match self {
            Self::Whole(response) => Some(response),
            Self::TooLarge => None,
        }
    }
}

/// Selects keys from a scan in key order.
pub(crate) struct KeySelector<'a> {
    range: &'a Range,
    keys_max: usize,
    bytes_max: usize,
    /// Only keys that sort after this one are selected. Used only if the read is not in key order.
    after: Option<&'a KeyValue>,
    kept: Vec<KeyValue>,
    kept_bytes: usize,
    unsorted_bytes: usize,
    /// Keys that sort after this one were already dropped, so later ones need not be collected. Used only if the read
    /// is not in key order.
    last: Option<KeyValue>,
    count: u64,
    matched: u64,
}

/// The selected keys.
pub(crate) struct SelectedKeys {
    pub(crate) kvs: Vec<KeyValue>,
    /// The last selected key, with the field that the order needs.
    pub(crate) last: Option<KeyValue>,
    /// Whether there are more keys.
    pub(crate) more: bool,
    /// The number of scanned keys.
    pub(crate) count: u64,
}

impl<'a> KeySelector<'a> {
    /// Selects up to `keys_max` keys, and no more once they take `bytes_max` bytes, but at least one.
    pub(crate) fn new(range: &'a Range, (keys_max, bytes_max): (usize, usize), after: Option<&'a KeyValue>) -> Self {
        let kept = Vec::new();
        let last = None;
        Self { range, keys_max, bytes_max, after, kept, kept_bytes: 0, unsorted_bytes: 0, last, count: 0, matched: 0 }
    }

    pub(crate) fn add(&mut self, found: &ScannedKey<'_>) -> Result<(), StoreError> {
        self.count += 1;
        let Range { mod_revisions, create_revisions, projection, order, .. } = self.range;
        if *projection == Projection::CountOnly
            || !mod_revisions.contains(found.mod_revision)
            || !create_revisions.contains(found.meta.create_revision)
        {
            return Ok(());
        }
        if self.range.is_in_key_order() {
            self.matched += 1;
            if self.kept.len() < self.keys_max && self.kept_bytes < self.bytes_max {
                self.keep(if *projection == Projection::Whole { found.whole()? } else { found.without_value()? });
            }
            return Ok(());
        }
        let is_by_value = order.by == OrderBy::Value;
        let mut kv = if is_by_value { found.whole()? } else { found.without_value()? };
        if self.after.is_some_and(|after| order.compare(&kv, after).is_le()) {
            return Ok(());
        }
        self.matched += 1;
        if self.last.as_ref().is_some_and(|last| order.compare(&kv, last).is_gt()) {
            return Ok(());
        }
        if *projection == Projection::Whole && !is_by_value {
            kv.value = found.value();
        }
        self.keep(kv);
        if self.unsorted_bytes > UNSORTED_BYTES_MAX.min(self.bytes_max) {
            self.sort_and_truncate();
        }
        Ok(())
    }

    /// Whether any matching key was dropped.
    pub(crate) fn has_dropped(&self) -> bool {
        self.matched > self.kept.len() as u64
    }

    /// Whether a matching key was dropped because of the size limit.
    pub(crate) fn is_too_large(&self) -> bool {
        self.has_dropped() && self.kept.len() < self.keys_max
    }

    pub(crate) fn finish(mut self) -> SelectedKeys {
        if !self.range.is_in_key_order() {
            self.sort_and_truncate();
        }
        let last = self.kept.last().cloned();
        let more = self.has_dropped();
        if self.range.projection == Projection::KeysOnly {
            self.kept.iter_mut().for_each(|kv| kv.value.clear());
        }
        SelectedKeys { kvs: self.kept, last, more, count: self.count }
    }

    fn keep(&mut self, kv: KeyValue) {
        self.kept_bytes += kv.bytes();
        self.unsorted_bytes += kv.bytes();
        self.kept.push(kv);
    }

    fn sort_and_truncate(&mut self) {
        let order = self.range.order;
        self.kept.sort_by(|a, b| order.compare(a, b));
        while self.kept.len() > self.keys_max || (self.kept_bytes > self.bytes_max && self.kept.len() > 1) {
            self.kept_bytes -= self.kept.pop().map_or(0, |kv| kv.bytes());
        }
        self.unsorted_bytes = 0;
        if self.has_dropped() {
            self.last = self.kept.last().cloned();
        }
    }
}

impl SelectedKeys {
    /// Converts to the result of a read of at most `keys_max` keys.
    pub(crate) fn outcome(self, revision: Revision, keys_max: usize) -> RangeOutcome {
        let Self { kvs, more, count, .. } = self;
        if more && kvs.len() < keys_max {
            return RangeOutcome::TooLarge;
        }
        RangeOutcome::Whole(RangeResponse { revision, kvs, more, count })
    }
}

impl Order {
    /// Ties are broken by key.
    fn compare(self, a: &KeyValue, b: &KeyValue) -> Ordering {
        let ascending = match self.by {
            OrderBy::Key => a.key.cmp(&b.key),
            OrderBy::Version => a.version.cmp(&b.version),
            OrderBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
            OrderBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
            OrderBy::Value => a.value.cmp(&b.value),
        };
        let ordering = if self.descending { ascending.reverse() } else { ascending };
        ordering.then_with(|| a.key.cmp(&b.key))
    }
}
