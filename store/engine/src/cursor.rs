//! Cursors over the rows of a keyspace.

use crate::{EngineError, error::rocksdb_error, journal::JournalCursor, memory::MemoryCursor, rocks::RocksCursor};

/// A position in a keyspace. It does not see writes that are made after its creation.
#[derive(Debug)]
pub struct Cursor<'engine>(pub(crate) CursorKind<'engine>);

#[derive(derive_more::Debug)]
pub(crate) enum CursorKind<'engine> {
    #[debug("Rocks")]
    Rocks(RocksCursor<'engine>),
    #[debug("Journal")]
    Journal(JournalCursor),
    #[debug("Memory")]
    Memory(MemoryCursor),
}

impl Cursor<'_> {
    /// Moves to the first key that is greater than or equal to `key`.
    pub fn seek(&mut self, key: &[u8]) {
        match &mut self.0 {
            CursorKind::Rocks(cursor) => cursor.seek(key),
            CursorKind::Journal(cursor) => cursor.seek(key),
            CursorKind::Memory(cursor) => cursor.seek(key),
        }
    }

    /// Moves to the last key that is less than or equal to `key`.
    pub fn seek_for_prev(&mut self, key: &[u8]) {
        match &mut self.0 {
            CursorKind::Rocks(cursor) => cursor.seek_for_prev(key),
            CursorKind::Journal(cursor) => cursor.seek_for_prev(key),
            CursorKind::Memory(cursor) => cursor.seek_for_prev(key),
        }
    }

    /// Moves to the next key. Does nothing if the cursor is past either end.
    pub fn next(&mut self) {
        match &mut self.0 {
            CursorKind::Rocks(cursor) if cursor.valid() => cursor.next(),
            CursorKind::Rocks(_) => {}
            CursorKind::Journal(cursor) => cursor.next(),
            CursorKind::Memory(cursor) => cursor.next(),
        }
    }

    /// Moves to the previous key. Does nothing if the cursor is past either end.
    pub fn previous(&mut self) {
        match &mut self.0 {
            CursorKind::Rocks(cursor) if cursor.valid() => cursor.prev(),
            CursorKind::Rocks(_) => {}
            CursorKind::Journal(cursor) => cursor.previous(),
            CursorKind::Memory(cursor) => cursor.previous(),
        }
    }

    /// The current key and value. `None` past either end, or after an error: see [`Cursor::status`].
    pub fn entry(&self) -> Option<(&[u8], &[u8])> {
        match &self.0 {
            CursorKind::Rocks(cursor) => cursor.item(),
            CursorKind::Journal(cursor) => cursor.entry(),
            CursorKind::Memory(cursor) => cursor.entry(),
        }
    }

    /// Returns the I/O error that stopped the cursor, if there was one. Check it when [`Cursor::entry`] returns `None`.
    pub fn status(&self) -> Result<(), EngineError> {
        match &self.0 {
            CursorKind::Rocks(cursor) => cursor.status().map_err(rocksdb_error),
            CursorKind::Journal(cursor) => cursor.status(),
            CursorKind::Memory(_) => Ok(()),
        }
    }
}
