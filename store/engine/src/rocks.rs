//! The RocksDB engine.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use rocksdb::properties::{CUR_SIZE_ALL_MEM_TABLES, ESTIMATE_NUM_KEYS, LIVE_SST_FILES_SIZE};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB, DBCompressionType,
    DBRawIteratorWithThreadMode, DBRecoveryMode, ReadOptions, SnapshotWithThreadMode, WriteBatch, WriteOptions,
    checkpoint::Checkpoint,
};
use tracing::warn;

use crate::{Batch, Durability, EngineError, Keyspace, Options, batch::Write, error::rocksdb_error};

/// Threads for flushes and compactions.
const BACKGROUND_JOBS: i32 = 2;
/// Bloom filter bits for each key. About 1 % of lookups of absent keys then read a block needlessly (false positives).
const FILTER_BITS_PER_KEY: f64 = 10.0;
/// Size of data blocks: small enough for point lookups, large enough to compress.
const BLOCK_BYTES: usize = 16 << 10;
/// Memtables that are merged into one file. Each memtable is then small enough to stay in the CPU cache, which
/// makes inserts fast.
const MEMTABLES_PER_FILE: i32 = 8;
/// Size limit of the write-ahead log, in write buffers. Without it, a rarely written keyspace would keep the whole
/// log.
const WAL_BUFFERS_MAX: usize = 2;
/// Files are written to disk in steps of this size. Otherwise a sync has to write much at once, and other syncs wait
/// for it.
const BYTES_PER_SYNC: u64 = 1 << 20;
/// A file that exists in every RocksDB database.
pub(crate) const ROCKSDB_FILE: &str = "CURRENT";
/// Approximate overhead of one write in a batch, in addition to key and value.
const WRITE_OVERHEAD_BYTES: usize = 12;
/// Read-ahead for reading a whole database.
const READ_AHEAD_BYTES: usize = 2 << 20;

pub(crate) type RocksCursor<'engine> = DBRawIteratorWithThreadMode<'engine, DB>;

/// An open database. Dropping the last clone closes it.
#[derive(Clone, derive_more::Debug)]
#[debug("Rocks(\"{}\")", _0.dir.path.display())]
pub(crate) struct Rocks(Arc<OpenDatabase>);

struct OpenDatabase {
    /// This field is declared before `dir`, so that the database is closed before its files are deleted.
    db: DB,
    dir: DatabaseDir,
}

/// The database's directory. Dropping it deletes the files if the database was replaced.
struct DatabaseDir {
    path: PathBuf,
    is_replaced: AtomicBool,
}

impl Drop for DatabaseDir {
    fn drop(&mut self) {
        if *self.is_replaced.get_mut()
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            // A warning is enough, because the next start deletes the directory.
            warn!(path = %self.path.display(), %error, "cannot remove a replaced database");
        }
    }
}

impl Rocks {
    pub(crate) fn open(dir: &Path, keyspaces: &[Keyspace], options: &Options) -> Result<Self, EngineError> {
        let column_families = column_families(keyspaces.iter().map(|keyspace| keyspace.name()), options);
        let db = DB::open_cf_descriptors(&database_options(options), dir, column_families);
        let db = db.map_err(|error| with_wal_files(rocksdb_error(error), dir))?;
        let dir = DatabaseDir { path: dir.to_owned(), is_replaced: AtomicBool::new(false) };
        Ok(Self(Arc::new(OpenDatabase { db, dir })))
    }

    /// Reads all of a database without changing it. The database may come from a version with fewer keyspaces.
    pub(crate) fn verify(dir: &Path, keyspaces: &[Keyspace], options: &Options) -> Result<(), EngineError> {
        let database_options = database_options(options);
        let names = DB::list_cf(&database_options, dir).map_err(rocksdb_error)?;
        let is_known = |name: &&String| {
            **name == DEFAULT_COLUMN_FAMILY || keyspaces.iter().any(|keyspace| keyspace.name() == **name)
        };
        if let Some(unknown) = names.iter().find(|name| !is_known(name)) {
            return Err(EngineError::checkpoint(
                "",
                format!("unknown keyspace {unknown:?}: the checkpoint comes from a newer version"),
            ));
        }
        let column_families = column_families(names.iter().map(String::as_str), options);
        let db =
            DB::open_cf_descriptors_read_only(&database_options, dir, column_families, false).map_err(rocksdb_error)?;
        for name in &names {
            let Some(column_family) = db.cf_handle(name) else { continue };
            let mut read = ReadOptions::default();
            read.fill_cache(false);
            read.set_readahead_size(READ_AHEAD_BYTES);
            let mut cursor = db.raw_iterator_cf_opt(column_family, read);
            cursor.seek_to_first();
            while cursor.valid() {
                cursor.next();
            }
            cursor.status().map_err(rocksdb_error)?;
        }
        Ok(())
    }

    /// Creates a checkpoint in the directory `into`. Immutable files are hard-linked, the rest is copied.
    pub(crate) fn checkpoint(&self, into: &Path) -> Result<(), EngineError> {
        Checkpoint::new(&self.0.db).and_then(|checkpoint| checkpoint.create_checkpoint(into)).map_err(rocksdb_error)
    }

    /// Marks the database as replaced: its files are deleted when it is closed.
    pub(crate) fn mark_replaced(&self) {
        self.0.dir.is_replaced.store(true, Ordering::Relaxed);
    }

    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self.0.db.get_cf(self.column_family(keyspace)?, key).map_err(rocksdb_error)?;
        Ok(value.map(Bytes::from))
    }

    pub(crate) fn cursor(&self, keyspace: Keyspace) -> Result<RocksCursor<'_>, EngineError> {
        Ok(self.0.db.raw_iterator_cf(self.column_family(keyspace)?))
    }

    pub(crate) fn uncached_cursor(&self, keyspace: Keyspace) -> Result<RocksCursor<'_>, EngineError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        Ok(self.0.db.raw_iterator_cf_opt(self.column_family(keyspace)?, options))
    }

    pub(crate) fn snapshot(&self) -> RocksSnapshot<'_> {
        RocksSnapshot { rocks: self, snapshot: self.0.db.snapshot() }
    }

    pub(crate) fn write(&self, batch: &Batch, durability: Durability) -> Result<(), EngineError> {
        let mut writes = WriteBatch::with_capacity_bytes(batch.bytes() + batch.len() * WRITE_OVERHEAD_BYTES);
        for write in &batch.writes {
            match write {
                Write::Put(keyspace, key, value) => writes.put_cf(self.column_family(*keyspace)?, key, value),
                Write::Delete(keyspace, key) => writes.delete_cf(self.column_family(*keyspace)?, key),
                Write::DeleteRange(keyspace, from, to) => {
                    writes.delete_range_cf(self.column_family(*keyspace)?, from, to);
                }
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(durability == Durability::Synced);
        self.0.db.write_opt(writes, &options).map_err(rocksdb_error)
    }

    pub(crate) fn sync(&self) -> Result<(), EngineError> {
        self.0.db.flush_wal(true).map_err(rocksdb_error)
    }

    pub(crate) fn disk_bytes(&self) -> Result<u64, EngineError> {
        let files = self.0.db.live_files().map_err(rocksdb_error)?;
        let memtable_bytes = self.0.db.property_int_value("rocksdb.cur-size-all-mem-tables").map_err(rocksdb_error)?;
        Ok(files.iter().map(|file| file.size as u64).sum::<u64>() + memtable_bytes.unwrap_or(0))
    }

    pub(crate) fn live_bytes(&self, keyspaces: &[Keyspace]) -> Result<u64, EngineError> {
        let mut bytes = 0;
        for keyspace in keyspaces {
            let column_family = self.column_family(*keyspace)?;
            // These sizes replace RocksDB's own estimate of live data, which ignores overwritten rows on other levels.
            for property in [LIVE_SST_FILES_SIZE, CUR_SIZE_ALL_MEM_TABLES] {
                let value = self.0.db.property_int_value_cf(column_family, property).map_err(rocksdb_error)?;
                bytes += value.unwrap_or(0);
            }
        }
        Ok(bytes)
    }

    pub(crate) fn compact_range(&self, keyspaces: &[Keyspace]) -> Result<(), EngineError> {
        let mut options = CompactOptions::default();
        // Allow other compactions to run at the same time.
        options.set_exclusive_manual_compaction(false);
        for keyspace in keyspaces {
            let column_family = self.column_family(*keyspace)?;
            self.0.db.flush_cf(column_family).map_err(rocksdb_error)?;
            self.0.db.compact_range_cf_opt(column_family, None::<&[u8]>, None::<&[u8]>, &options);
        }
        Ok(())
    }

    pub(crate) fn key_count(&self, keyspace: Keyspace) -> Result<u64, EngineError> {
        let keys =
            self.0.db.property_int_value_cf(self.column_family(keyspace)?, ESTIMATE_NUM_KEYS).map_err(rocksdb_error)?;
        Ok(keys.unwrap_or(0))
    }

    pub(crate) fn stop_background_work(&self) {
        self.0.db.cancel_all_background_work(false);
    }

    fn column_family(&self, keyspace: Keyspace) -> Result<&ColumnFamily, EngineError> {
        self.0.db.cf_handle(keyspace.name()).ok_or(EngineError::UnknownKeyspace(keyspace))
    }
}

/// A RocksDB snapshot.
#[derive(derive_more::Debug)]
#[debug("{rocks:?}")]
pub(crate) struct RocksSnapshot<'engine> {
    rocks: &'engine Rocks,
    snapshot: SnapshotWithThreadMode<'engine, DB>,
}

impl RocksSnapshot<'_> {
    pub(crate) fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self.snapshot.get_cf(self.rocks.column_family(keyspace)?, key).map_err(rocksdb_error)?;
        Ok(value.map(Bytes::from))
    }

    /// Creates a cursor that does not fill the block cache, because a scan of a whole keyspace would evict the blocks
    /// of other reads.
    pub(crate) fn cursor(&self, keyspace: Keyspace) -> Result<RocksCursor<'_>, EngineError> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        Ok(self.snapshot.raw_iterator_cf_opt(self.rocks.column_family(keyspace)?, options))
    }
}

/// Adds the file names to an error of the write-ahead log. RocksDB names the corrupt file in all other cases.
fn with_wal_files(error: EngineError, dir: &Path) -> EngineError {
    match error {
        EngineError::Corrupt(text) if !text.contains('/') => {
            let names = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
            let mut logs: Vec<String> = names
                .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
                .map(|path| path.display().to_string())
                .collect();
            logs.sort();
            EngineError::Corrupt(format!("{text}, in the write-ahead log: {}", logs.join(", ")))
        }
        other => other,
    }
}

/// The column family that every RocksDB database has. It stays empty.
const DEFAULT_COLUMN_FAMILY: &str = "default";

fn column_families<'a>(
    names: impl Iterator<Item = &'a str>,
    options: &Options,
) -> impl Iterator<Item = ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(options.cache_bytes);
    names.map(move |name| ColumnFamilyDescriptor::new(name, column_family_options(options, &cache)))
}

fn database_options(engine: &Options) -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_background_jobs(BACKGROUND_JOBS);
    // Truncates an incomplete record at the end of the log. Corruption before it is an error.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_max_total_wal_size((WAL_BUFFERS_MAX * engine.write_buffer_bytes) as u64);
    options.set_keep_log_file_num(4);
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    options.set_wal_bytes_per_sync(BYTES_PER_SYNC);
    options
}

fn column_family_options(options: &Options, cache: &Cache) -> rocksdb::Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(BLOCK_BYTES);
    if options.bloom_filter {
        blocks.set_bloom_filter(FILTER_BITS_PER_KEY, false);
    }
    let mut column_family = rocksdb::Options::default();
    column_family.set_block_based_table_factory(&blocks);
    column_family.set_write_buffer_size(options.write_buffer_bytes / MEMTABLES_PER_FILE as usize);
    column_family.set_min_write_buffer_number_to_merge(MEMTABLES_PER_FILE);
    // With twice as many memtables as one flush merges, new writes have space while that flush runs.
    column_family.set_max_write_buffer_number(2 * MEMTABLES_PER_FILE);
    column_family.set_compression_type(DBCompressionType::Lz4);
    column_family.set_bottommost_compression_type(DBCompressionType::Zstd);
    column_family.set_level_compaction_dynamic_level_bytes(true);
    column_family
}
