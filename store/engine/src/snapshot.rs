//! Snapshots of an engine, and the read interface that an engine and its snapshots share.

use bytes::Bytes;

use crate::{
    Cursor, Engine, EngineError, Keyspace, cursor::CursorKind, journal::JournalSnapshot, memory::MemorySnapshot,
    rocks::RocksSnapshot,
};

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// Read access to keyspaces.
pub trait Read {
    /// Reads the value of `key`.
    ///
    /// # Errors
    /// I/O errors; [`EngineError::UnknownKeyspace`].
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Creates a cursor over a keyspace. It has no position until the first seek.
    ///
    /// # Errors
    /// [`EngineError::UnknownKeyspace`]. [`Cursor::status`] reports I/O errors.
    fn cursor(&self, keyspace: Keyspace) -> Result<Cursor<'_>, EngineError>;

    /// Calls `visit` for every row of a keyspace, in order, and stops at its first error.
    ///
    /// # Errors
    /// The errors of `visit`; I/O errors; [`EngineError::UnknownKeyspace`].
    fn walk<E: From<EngineError>>(
        &self,
        keyspace: Keyspace,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = self.cursor(keyspace)?;
        cursor.seek(&[]);
        while let Some((key, value)) = cursor.entry() {
            visit(key, value)?;
            cursor.next();
        }
        Ok(cursor.status()?)
    }

    /// Reads all rows of a keyspace, in order, into memory.
    ///
    /// # Errors
    /// I/O errors; [`EngineError::UnknownKeyspace`].
    fn rows(&self, keyspace: Keyspace) -> Result<Vec<Row>, EngineError> {
        let mut rows = Vec::new();
        self.walk(keyspace, |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok::<_, EngineError>(())
        })?;
        Ok(rows)
    }
}

impl Read for Engine {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Self::get(self, keyspace, key)
    }

    fn cursor(&self, keyspace: Keyspace) -> Result<Cursor<'_>, EngineError> {
        Self::cursor(self, keyspace)
    }
}

/// All keyspaces at one point in time. It sees each batch completely or not at all. Overwritten rows take up space
/// until the snapshot is dropped.
#[derive(Debug)]
pub struct Snapshot<'engine>(pub(crate) Kind<'engine>);

self_cell::self_cell!(
    /// A [`Snapshot`] together with its engine.
    pub struct OwnedSnapshot {
        owner: Engine,
        #[covariant]
        dependent: Snapshot,
    }
    impl {Debug}
);

impl OwnedSnapshot {
    /// The snapshot, for reading.
    pub fn get(&self) -> &Snapshot<'_> {
        self.borrow_dependent()
    }
}

#[derive(Debug)]
pub(crate) enum Kind<'engine> {
    Rocks(RocksSnapshot<'engine>),
    Journal(JournalSnapshot),
    Memory(MemorySnapshot),
}

impl Read for Snapshot<'_> {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.get(keyspace, key),
            Kind::Journal(journal) => journal.get(keyspace, key),
            Kind::Memory(memory) => memory.get(keyspace, key),
        }
    }

    fn cursor(&self, keyspace: Keyspace) -> Result<Cursor<'_>, EngineError> {
        match &self.0 {
            Kind::Rocks(rocks) => rocks.cursor(keyspace).map(CursorKind::Rocks).map(Cursor),
            Kind::Journal(journal) => journal.cursor(keyspace).map(CursorKind::Journal).map(Cursor),
            Kind::Memory(memory) => memory.cursor(keyspace).map(CursorKind::Memory).map(Cursor),
        }
    }
}
