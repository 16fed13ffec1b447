//! An append-only storage engine for logs: rows are written once, rarely read, and soon deleted from the oldest on.
//!
//! Owns: a directory of segment files, and the index of where each row is.
//!
//! - A batch is one frame. It is synced when `write` returns, whatever durability was requested. Frames are written
//!   into preallocated zeros, so that a sync need not update the file's length.
//! - Keys are in memory, values on disk. Each read verifies the value's checksum.
//! - The oldest segment is deleted once few of its bytes are live. Its live rows are first copied to the end of the
//!   journal.
//! - After a failed write, all later writes fail: only a restart can show what the disk holds.
//! - Opening a journal changes none of its files. The first write removes what a crash has left.

mod end_mark;
mod frame;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod remover;
mod segment;

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    fs::File,
    ops::Bound::{Excluded, Included, Unbounded},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tracing::warn;

use self::{
    end_mark::EndMark,
    frame::{Frame, Row},
    remover::SegmentRemover,
    segment::{ReadError, Segment, Tail},
};
use crate::{
    Batch, EngineError, Keyspace,
    batch::Write,
    directory::{create_dir, lock_dir},
    rocks::ROCKSDB_FILE,
};

/// A new segment is started once the current one has this many bytes. Space is freed only by whole segments.
const SEGMENT_BYTES: u64 = 16 << 20;
/// Zeros that are preallocated after a frame.
const PREALLOCATED_BYTES: usize = 1 << 20;
/// The oldest segment is deleted once it has at most this many live bytes.
const LIVE_BYTES_MIN: u64 = 64 << 10;

type Index = BTreeMap<Bytes, Location>;
type Keyspaces = BTreeMap<Keyspace, Arc<Index>>;

/// Where a value is on disk.
#[derive(Clone, Debug)]
struct Location {
    segment: Arc<Segment>,
    offset: u64,
    bytes: usize,
    crc: u32,
}

impl Location {
    fn read(&self) -> Result<Bytes, ReadError> {
        self.segment.value(self.offset, self.bytes, self.crc)
    }
}

/// A journal. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Journal(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    keyspaces: RwLock<Keyspaces>,
    writer: Mutex<Writer>,
    /// The directory's lock file.
    _lock: File,
}

impl Journal {
    /// Opens or creates the journal in the directory `dir`. Reads all of it.
    pub(crate) fn open(dir: &Path, keyspaces: &[Keyspace]) -> Result<Self, EngineError> {
        Self::with_segments(dir, keyspaces, SEGMENT_BYTES)
    }

    fn with_segments(dir: &Path, keyspaces: &[Keyspace], segment_bytes: u64) -> Result<Self, EngineError> {
        if dir.join(ROCKSDB_FILE).exists() {
            return Err(EngineError::Layout(dir.to_owned()));
        }
        create_dir(dir)?;
        let lock = lock_dir(dir)?;
        let mut keyspaces: Keyspaces = keyspaces.iter().map(|&keyspace| (keyspace, Arc::default())).collect();
        let writer = Writer::recover(dir, segment_bytes, &mut keyspaces)?;
        Ok(Self(Arc::new(Inner { keyspaces: RwLock::new(keyspaces), writer: Mutex::new(writer), _lock: lock })))
    }

    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        get(&self.0.keyspaces.read(), keyspace, key)?
            .map(|location| location.read().map_err(EngineError::from))
            .transpose()
    }

    pub(crate) fn cursor(&self, keyspace: Keyspace) -> Result<JournalCursor, EngineError> {
        cursor(&self.0.keyspaces.read(), keyspace)
    }

    pub(crate) fn snapshot(&self) -> JournalSnapshot {
        JournalSnapshot(self.0.keyspaces.read().clone())
    }

    pub(crate) fn write(&self, batch: Batch) -> Result<(), EngineError> {
        let mut writer = self.0.writer.lock();
        let unknown = {
            let keyspaces = self.0.keyspaces.read();
            batch.writes.iter().map(Write::keyspace).find(|keyspace| !keyspaces.contains_key(keyspace))
        };
        if let Some(keyspace) = unknown {
            return Err(EngineError::UnknownKeyspace(keyspace));
        }
        if batch.is_empty() {
            return Ok(());
        }
        writer.write(batch.writes, &self.0.keyspaces)?;
        while let Some(rows) = writer.rows_to_copy(&self.0.keyspaces)? {
            if !rows.is_empty() {
                writer.write(rows, &self.0.keyspaces)?;
            }
            writer.remove_oldest()?;
        }
        Ok(())
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.0.writer.lock().segments.iter().map(|usage| usage.file_bytes).sum()
    }

    pub(crate) fn bytes_of(&self, of: &[Keyspace]) -> u64 {
        let keyspaces = self.0.keyspaces.read();
        let index = of.iter().filter_map(|keyspace| keyspaces.get(keyspace)).flat_map(|index| index.iter());
        index.map(|(key, location)| row_bytes(key, location)).sum()
    }

    pub(crate) fn key_count(&self, keyspace: Keyspace) -> Result<u64, EngineError> {
        let keyspaces = self.0.keyspaces.read();
        Ok(keyspaces.get(&keyspace).ok_or(EngineError::UnknownKeyspace(keyspace))?.len() as u64)
    }
}

fn row_bytes(key: &Bytes, location: &Location) -> u64 {
    (key.len() + location.bytes) as u64
}

fn get(keyspaces: &Keyspaces, keyspace: Keyspace, key: &[u8]) -> Result<Option<Location>, EngineError> {
    Ok(keyspaces.get(&keyspace).ok_or(EngineError::UnknownKeyspace(keyspace))?.get(key).cloned())
}

fn cursor(keyspaces: &Keyspaces, keyspace: Keyspace) -> Result<JournalCursor, EngineError> {
    let index = keyspaces.get(&keyspace).cloned().ok_or(EngineError::UnknownKeyspace(keyspace))?;
    Ok(JournalCursor { index, current: None, error: None })
}

/// A segment and its space usage.
#[derive(Debug)]
struct SegmentUsage {
    segment: Arc<Segment>,
    /// Total size of the live rows.
    live: u64,
    /// The file's length.
    file_bytes: u64,
}

/// The single writer's state.
#[derive(Debug)]
struct Writer {
    dir: PathBuf,
    segment_bytes: u64,
    /// The segments, sorted by number. Frames are appended to the last one.
    segments: VecDeque<SegmentUsage>,
    /// The offset of the next frame, and its sequence number.
    at: u64,
    sequence: u64,
    buffer: Vec<u8>,
    /// The end of the last segment, until the first write has restored it.
    tail: Option<Tail>,
    /// Opened by the first write.
    end_mark: Option<EndMark>,
    has_failed: bool,
    remover: SegmentRemover,
}

impl Writer {
    /// Reads all segments, and fills the index `keyspaces`.
    fn recover(dir: &Path, segment_bytes: u64, keyspaces: &mut Keyspaces) -> Result<Self, EngineError> {
        let mut writer = Self {
            dir: dir.to_owned(),
            segment_bytes,
            segments: VecDeque::new(),
            at: 0,
            sequence: 1,
            buffer: Vec::new(),
            tail: None,
            end_mark: None,
            has_failed: false,
            remover: SegmentRemover::start(dir)?,
        };
        let numbers = Segment::numbers(dir)?;
        for (position, &number) in numbers.iter().enumerate() {
            let (segment, mut frames) = Segment::open(dir, number)?;
            if position > 0 && segment.first() != writer.sequence {
                return Err(segment.corrupt(format!(
                    "it starts with frame {}, but frame {} is expected",
                    segment.first(),
                    writer.sequence
                )));
            }
            let segment = Arc::new(segment);
            writer.sequence = segment.first();
            writer.segments.push_back(SegmentUsage {
                segment: Arc::clone(&segment),
                live: 0,
                file_bytes: frames.len(),
            });
            while let Some(frame) = frames.next(writer.sequence)? {
                writer.replay(&segment, &frame, keyspaces)?;
                writer.sequence += 1;
            }
            writer.at = frames.at();
            if position + 1 == numbers.len() {
                writer.tail = Some(frames.tail(writer.sequence)?);
            }
        }
        let synced = EndMark::read(dir);
        if synced >= writer.sequence {
            let last = writer.segments.back().map_or(dir, |usage| usage.segment.path());
            return Err(EngineError::Corrupt(format!(
                "{}: the journal ends with frame {}, but frame {synced} was synced: a segment is truncated or missing",
                last.display(),
                writer.sequence - 1
            )));
        }
        if writer.segments.is_empty() {
            writer.start_segment()?;
        }
        Ok(writer)
    }

    /// Before the first write: discards a torn write at the end of the last segment, and writes its last frame again.
    fn restore_tail(&mut self) -> Result<(), EngineError> {
        let (Some(tail), Some(usage)) = (self.tail.take(), self.segments.back_mut()) else { return Ok(()) };
        if tail.is_torn {
            let path = usage.segment.path().display();
            warn!(%path, frame = self.sequence, "discarding a torn write at the end of the log, which was never acknowledged");
        }
        usage.file_bytes = self.at;
        usage.segment.restore_tail(&tail)
    }

    fn replay(&mut self, segment: &Arc<Segment>, frame: &Frame, keyspaces: &mut Keyspaces) -> Result<(), EngineError> {
        let rows = frame.rows().ok_or_else(|| segment.corrupt(format!("frame {} cannot be decoded", self.sequence)))?;
        for row in rows {
            // Rows of unknown keyspaces are dropped.
            let Some(keyspace) =
                keyspaces.keys().find(|keyspace| keyspace.name().as_bytes() == row.keyspace()).copied()
            else {
                continue;
            };
            let Some(index) = keyspaces.get_mut(&keyspace).map(Arc::make_mut) else { continue };
            match row {
                Row::Put { key, offset, value, .. } => {
                    let offset = frame.offset() + offset;
                    let crc = crc32c::crc32c(value);
                    let location = Location { segment: Arc::clone(segment), offset, bytes: value.len(), crc };
                    self.put(index, Bytes::copy_from_slice(key), location);
                }
                Row::Delete { key, .. } => self.delete(index, key),
                Row::DeleteRange { from, to, .. } => self.delete_range(index, from, to),
            }
        }
        Ok(())
    }

    /// Appends a frame, syncs it, and then updates the index.
    fn write(&mut self, writes: Vec<Write>, keyspaces: &RwLock<Keyspaces>) -> Result<(), EngineError> {
        if self.has_failed {
            return Err(EngineError::Storage("an earlier write to the journal failed, restart the member".to_owned()));
        }
        self.has_failed = true;
        self.restore_tail()?;
        if self.at >= self.segment_bytes {
            self.start_segment()?;
        }
        let start = self.at;
        let offsets = self.append(&writes)?;
        self.has_failed = false;
        let Some(segment) = self.segments.back().map(|usage| Arc::clone(&usage.segment)) else { return Ok(()) };
        let mut keyspaces = keyspaces.write();
        for (write, offset) in writes.into_iter().zip(offsets) {
            let Some(index) = keyspaces.get_mut(&write.keyspace()).map(Arc::make_mut) else { continue };
            match write {
                Write::Put(_, key, value) => {
                    let bytes = value.len();
                    let crc = crc32c::crc32c(&value);
                    self.put(
                        index,
                        key,
                        Location { segment: Arc::clone(&segment), offset: start + offset, bytes, crc },
                    );
                }
                Write::Delete(_, key) => self.delete(index, &key),
                Write::DeleteRange(_, from, to) => self.delete_range(index, &from, &to),
            }
        }
        Ok(())
    }

    /// Appends and syncs a frame. Returns the offset of each write's value in the frame.
    fn append(&mut self, writes: &[Write]) -> Result<Vec<u64>, EngineError> {
        let Some(usage) = self.segments.back_mut() else { return Ok(Vec::new()) };
        let salt = usage.segment.salt();
        let sequence = self.sequence;
        let offsets = frame::encode(&mut self.buffer, salt, sequence, self.at, writes)?;
        let end = self.at + self.buffer.len() as u64;
        if end > usage.file_bytes {
            usage.file_bytes = end + PREALLOCATED_BYTES as u64;
            self.buffer.resize(self.buffer.len() + PREALLOCATED_BYTES, 0);
        }
        usage.segment.write(&self.buffer, self.at)?;
        let end_mark = match &mut self.end_mark {
            Some(end_mark) => end_mark,
            none => none.insert(EndMark::open(&self.dir)?),
        };
        end_mark.write(sequence)?;
        self.at = end;
        self.sequence += 1;
        Ok(offsets)
    }

    /// Starts a new segment.
    fn start_segment(&mut self) -> Result<(), EngineError> {
        let number = self.segments.back().map_or(1, |usage| usage.segment.number() + 1);
        let segment = Segment::create(&self.dir, number, self.sequence)?;
        self.at = segment::HEADER_BYTES as u64;
        self.segments.push_back(SegmentUsage { segment: Arc::new(segment), live: 0, file_bytes: self.at });
        Ok(())
    }

    /// The live rows of the oldest segment, if they are few enough to delete the segment. Never the current segment.
    fn rows_to_copy(&self, keyspaces: &RwLock<Keyspaces>) -> Result<Option<Vec<Write>>, EngineError> {
        let Some(oldest) = self.segments.front().filter(|_| self.segments.len() > 1) else { return Ok(None) };
        if oldest.live > LIVE_BYTES_MIN.min(self.segment_bytes / 8) {
            return Ok(None);
        }
        let mut rows = Vec::new();
        if oldest.live > 0 {
            for (&keyspace, index) in &*keyspaces.read() {
                for (key, location) in
                    index.iter().filter(|(_, location)| location.segment.number() == oldest.segment.number())
                {
                    rows.push(Write::Put(keyspace, key.clone(), location.read()?));
                }
            }
        }
        Ok(Some(rows))
    }

    /// Passes the oldest segment to the remover.
    fn remove_oldest(&mut self) -> Result<(), EngineError> {
        let Some(oldest) = self.segments.pop_front() else { return Ok(()) };
        self.remover.remove(oldest.segment)
    }

    fn put(&mut self, index: &mut Index, key: Bytes, location: Location) {
        self.update_live(&location.segment, |live| live + row_bytes(&key, &location));
        match index.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(location);
            }
            Entry::Occupied(mut entry) => {
                let before = entry.insert(location);
                self.update_live(&before.segment, |live| live - row_bytes(entry.key(), &before));
            }
        }
    }

    fn delete(&mut self, index: &mut Index, key: &[u8]) {
        if let Some((key, before)) = index.remove_entry(key) {
            self.update_live(&before.segment, |live| live - row_bytes(&key, &before));
        }
    }

    fn delete_range(&mut self, index: &mut Index, from: &[u8], to: &[u8]) {
        if from >= to {
            return;
        }
        let keys: Vec<Bytes> =
            index.range::<[u8], _>((Included(from), Excluded(to))).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.delete(index, &key);
        }
    }

    fn update_live(&mut self, segment: &Segment, update: impl FnOnce(u64) -> u64) {
        let Some(first) = self.segments.front().map(|usage| usage.segment.number()) else { return };
        let position = segment.number().checked_sub(first).and_then(|position| usize::try_from(position).ok());
        if let Some(usage) = position.and_then(|position| self.segments.get_mut(position)) {
            usage.live = update(usage.live);
        }
    }
}

/// The index at one point in time.
#[derive(Debug)]
pub(crate) struct JournalSnapshot(Keyspaces);

impl JournalSnapshot {
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        get(&self.0, keyspace, key)?.map(|location| location.read().map_err(EngineError::from)).transpose()
    }

    pub(crate) fn cursor(&self, keyspace: Keyspace) -> Result<JournalCursor, EngineError> {
        cursor(&self.0, keyspace)
    }
}

/// A cursor over the index. The index is copy-on-write.
pub(crate) struct JournalCursor {
    index: Arc<Index>,
    current: Option<(Bytes, Bytes)>,
    error: Option<ReadError>,
}

impl JournalCursor {
    pub(crate) fn seek(&mut self, key: &[u8]) {
        self.move_to(self.index.range::<[u8], _>((Included(key), Unbounded)).next().map(owned));
    }

    pub(crate) fn seek_for_prev(&mut self, key: &[u8]) {
        self.move_to(self.index.range::<[u8], _>((Unbounded, Included(key))).next_back().map(owned));
    }

    pub(crate) fn next(&mut self) {
        if let Some((key, _)) = &self.current {
            self.move_to(self.index.range::<[u8], _>((Excluded(&key[..]), Unbounded)).next().map(owned));
        }
    }

    pub(crate) fn previous(&mut self) {
        if let Some((key, _)) = &self.current {
            self.move_to(self.index.range::<[u8], _>((Unbounded, Excluded(&key[..]))).next_back().map(owned));
        }
    }

    pub(crate) fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.current.as_ref().map(|(key, value)| (&key[..], &value[..]))
    }

    pub(crate) fn status(&self) -> Result<(), EngineError> {
        self.error.clone().map_or(Ok(()), |error| Err(error.into()))
    }

    fn move_to(&mut self, to: Option<(Bytes, Location)>) {
        let read = to.map(|(key, location)| location.read().map(|value| (key, value))).transpose();
        match read {
            Ok(current) => self.current = current,
            Err(error) => (self.current, self.error) = (None, Some(error)),
        }
    }
}

fn owned((key, location): (&Bytes, &Location)) -> (Bytes, Location) {
    (key.clone(), location.clone())
}

#[cfg(test)]
mod tests;
