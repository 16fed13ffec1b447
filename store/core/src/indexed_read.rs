//! Reads the latest revision through the index.
//!
//! - The results equal those of [`RevisionReader::range`](crate::revision_reader::RevisionReader::range) at the
//!   published revision. Reads that are better served by a scan return `None`: many values, other orders, filters, and
//!   while keys of revoked leases are being deleted.
//! - Recently read rows come from the cache, all others from the engine.
//! - The index is locked while a cursor is created, but not while rows are read.
//! - The number of keys at a recent revision is the current number, corrected by the history since then.

use std::borrow::Cow;

use bytes::Bytes;
use engine::Cursor;
use types::{KeyRange, Revision};

use crate::{
    Projection, Range, RangeResponse, StoreError,
    key_index::{Entry, LatestVersion},
    layout::{self, HISTORY, HistoryPosition, HistoryRow, KEYS, corrupt},
    revision_reader::RangeOutcome,
    state::{Head, StoreState},
};

/// Maximum number of keys whose rows are read one by one.
const READ_KEYS_MAX: usize = 10_000;
/// Maximum size of the keys that are copied while the index is locked.
const KEY_BYTES_MAX: usize = 4 << 20;
/// Number of rows to skip one by one before seeking. A seek costs about as much.
const STEPS_BEFORE_SEEK: usize = 8;

/// Reads a range at the published revision. Returns `None` if the index cannot serve it, for example at another
/// revision.
pub(crate) fn range_at_latest(
    shared: &StoreState,
    range: &Range,
    bytes_max: usize,
) -> Result<Option<RangeOutcome>, StoreError> {
    if !is_unfiltered_in_key_order(range) {
        return Ok(None);
    }
    match (&range.keys, range.projection) {
        (KeyRange::One(key), Projection::Whole) => Ok(read_key(shared, range, key)?.map(RangeOutcome::Whole)),
        _ => read_keys(shared, range, bytes_max),
    }
}

/// Like [`range_at_latest`], but only if it needs no disk and at most `keys_max` keys.
pub(crate) fn range_from_memory(
    shared: &StoreState,
    range: &Range,
    keys_max: usize,
) -> Result<Option<RangeResponse>, StoreError> {
    if !is_unfiltered_in_key_order(range) {
        return Ok(None);
    }
    let Some((found, ())) = IndexedRange::read(shared, range, keys_max, |_| Ok(()))? else { return Ok(None) };
    let outcome =
        found.into_response(range.projection, usize::MAX, |entry| Ok(shared.row_cache.get(entry.newest.position())))?;
    Ok(outcome.and_then(RangeOutcome::whole))
}

/// Counts the keys of a range at a published revision. Returns `None` if scanning the range is cheaper, or if the
/// history since then is incomplete.
pub(crate) fn count(shared: &StoreState, keys: &KeyRange, at: Revision) -> Result<Option<u64>, StoreError> {
    let (start, end) = layout::bounds(keys);
    let (current_revision, count) = {
        let head = shared.head.read();
        if !head.key_index_is_exact {
            return Ok(None);
        }
        (head.published.revision, head.key_index.count(&start, end.as_deref()) as u64)
    };
    if current_revision == at {
        return Ok(Some(count));
    }
    // Each revision has at least one write. With more revisions to undo than keys in the range, a scan of the range is
    // cheaper.
    if current_revision.get().abs_diff(at.get()) > count {
        return Ok(None);
    }
    let mut history = shared.engine.cursor(HISTORY)?;
    // The compaction is checked after the cursor was created. A physical compaction that deleted any of the needed rows
    // was published before then, so this check sees it.
    if shared.published().compacted.discards(at) {
        return Ok(None);
    }
    let mut added = 0;
    let mut writes = 0;
    history.seek(&layout::history_key(HistoryPosition { revision: at.next(), sub_revision: 0 }));
    while let Some((position, row)) = history.entry()
        && layout::decode_history_key(position)?.revision <= current_revision
    {
        writes += 1;
        if writes > count {
            return Ok(None);
        }
        let HistoryRow { key, deleted, superseded } = HistoryRow::decode(row)?;
        if keys.contains(key) {
            added += i64::from(!deleted) - i64::from(superseded.is_some());
        }
        history.next();
    }
    history.status()?;
    Ok(count.checked_add_signed(-added))
}

fn is_unfiltered_in_key_order(range: &Range) -> bool {
    range.is_in_key_order() && !range.is_filtered()
}

/// Whether the index can serve a read. A paginated read names the revision of its first page, which is often still the
/// latest.
fn index_can_serve(head: &Head, requested: Option<Revision>) -> bool {
    head.key_index_is_exact && requested.is_none_or(|revision| revision == head.published.revision)
}

fn read_key(shared: &StoreState, range: &Range, key: &Bytes) -> Result<Option<RangeResponse>, StoreError> {
    let prefix = layout::key_prefix(key);
    let mut missing = None;
    loop {
        let (revision, newest) = {
            let head = shared.head.read();
            if !index_can_serve(&head, range.revision) {
                return Ok(None);
            }
            (head.published.revision, head.key_index.get(&prefix))
        };
        let response = |kvs: Vec<_>| RangeResponse { revision, count: kvs.len() as u64, kvs, more: false };
        let Some(newest) = newest else { return Ok(Some(response(Vec::new()))) };
        if let Some(row) = shared.version(&prefix, newest)? {
            return Ok(Some(response(vec![newest.key_value(key.clone(), Some(row))?])));
        }
        // The row is gone: the version was superseded and physically compacted since the index was read. The retry
        // finds a newer version, so missing the same version twice is an error.
        if missing.replace(newest) == Some(newest) {
            return Err(missing_version());
        }
    }
}

fn read_keys(shared: &StoreState, range: &Range, bytes_max: usize) -> Result<Option<RangeOutcome>, StoreError> {
    // The cursor is created while the index is locked, so that no physical compaction can delete a row that the index
    // refers to.
    let cursor = |wanted| (wanted > 0).then(|| shared.engine.cursor(KEYS)).transpose();
    let Some((found, cursor)) = IndexedRange::read(shared, range, READ_KEYS_MAX, cursor)? else { return Ok(None) };
    let mut rows = cursor.map(RowReader::new);
    found.into_response(range.projection, bytes_max, |entry| {
        let position = entry.newest.position();
        if let Some(row) = shared.row_cache.get(position) {
            return Ok(Some(row));
        }
        let Some(rows) = &mut rows else { return Ok(None) };
        let row = rows.read(entry)?;
        shared.row_cache.insert(position, row.clone());
        Ok(Some(row))
    })
}

/// A range as the index had it at one point in time.
struct IndexedRange {
    revision: Revision,
    count: usize,
    /// The prefixes of the requested keys' rows, concatenated in order.
    prefixes: Bytes,
    /// For each key, the end of its prefix in `prefixes`, and its latest version.
    keys: Vec<(usize, LatestVersion)>,
}

impl IndexedRange {
    /// Reads the index. Calls `with` while the index is locked, with the number of values to read. Returns `None` if
    /// the index cannot serve it, if more than `keys_max` keys are requested, or if the keys are too long.
    fn read<T>(
        shared: &StoreState,
        range: &Range,
        keys_max: usize,
        with: impl FnOnce(usize) -> Result<T, engine::EngineError>,
    ) -> Result<Option<(Self, T)>, StoreError> {
        let (start, end) = layout::bounds(&range.keys);
        let head = shared.head.read();
        let count = head.key_index.count(&start, end.as_deref());
        let wanted = if range.projection == Projection::CountOnly { 0 } else { count.min(range.keys_max()) };
        if !index_can_serve(&head, range.revision) || wanted > keys_max {
            return Ok(None);
        }
        // The keys are copied, because updating their contended reference counts would be slower.
        let mut prefixes = Vec::new();
        let mut keys = Vec::with_capacity(wanted);
        for Entry { prefix, newest } in head.key_index.from(&start).take(wanted) {
            if prefixes.len() + prefix.len() > KEY_BYTES_MAX {
                return Ok(None);
            }
            prefixes.extend_from_slice(prefix);
            keys.push((prefixes.len(), newest));
        }
        let with = with(if range.projection == Projection::Whole { wanted } else { 0 })?;
        Ok(Some((Self { revision: head.published.revision, count, prefixes: prefixes.into(), keys }, with)))
    }

    /// Builds the response. Returns `None` if `row` does not return a row that is needed.
    fn into_response(
        self,
        projection: Projection,
        bytes_max: usize,
        mut row: impl FnMut(Entry<'_>) -> Result<Option<Bytes>, StoreError>,
    ) -> Result<Option<RangeOutcome>, StoreError> {
        let Self { revision, count, prefixes, keys } = self;
        let more = projection != Projection::CountOnly && keys.len() < count;
        let mut kvs = Vec::with_capacity(keys.len());
        let mut start = 0;
        let mut bytes = 0;
        for (end, newest) in keys {
            let prefix = &prefixes[start..end];
            start = end;
            let row = if projection == Projection::Whole {
                let Some(row) = row(Entry { prefix, newest })? else { return Ok(None) };
                Some(row)
            } else {
                None
            };
            let key = match layout::unescape(prefix)? {
                Cow::Borrowed(key) => prefixes.slice_ref(key),
                Cow::Owned(key) => key.into(),
            };
            let kv = newest.key_value(key, row)?;
            bytes += kv.bytes();
            if bytes > bytes_max {
                return Ok(Some(RangeOutcome::TooLarge));
            }
            kvs.push(kv);
        }
        Ok(Some(RangeOutcome::Whole(RangeResponse { revision, kvs, more, count: count as u64 })))
    }
}

/// Reads the rows of latest versions in key order.
struct RowReader<'a> {
    cursor: Cursor<'a>,
    target: Vec<u8>,
    is_positioned: bool,
}

impl<'a> RowReader<'a> {
    fn new(cursor: Cursor<'a>) -> Self {
        Self { cursor, target: Vec::new(), is_positioned: false }
    }

    fn read(&mut self, Entry { prefix, newest }: Entry<'_>) -> Result<Bytes, StoreError> {
        layout::version_key_at(&mut self.target, prefix, newest.mod_revision);
        let mut steps = if self.is_positioned { 0 } else { STEPS_BEFORE_SEEK };
        self.is_positioned = true;
        while steps < STEPS_BEFORE_SEEK && self.cursor.entry().is_some_and(|(key, _)| *key < *self.target) {
            self.cursor.next();
            steps += 1;
        }
        if steps == STEPS_BEFORE_SEEK {
            self.cursor.seek(&self.target);
        }
        match self.cursor.entry() {
            Some((key, row)) if *key == *self.target => Ok(Bytes::copy_from_slice(row)),
            _ => {
                self.cursor.status()?;
                Err(missing_version())
            }
        }
    }
}

fn missing_version() -> StoreError {
    corrupt(KEYS, "the latest version of a key is missing")
}
