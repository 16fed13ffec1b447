//! Corruption of real files is reported with the file's name, and never ignored.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{A, B, checkpoints::flip};
use crate::*;

const KEYS: u32 = 2000;

/// An engine's directory with `KEYS` keys, in an SST file.
fn filled() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let engine = Engine::open(dir.path(), &[A, B], &Options::default()).expect("a fresh directory");
    for key in 0..KEYS {
        let mut batch = Batch::new();
        batch.put(A, key.to_be_bytes().to_vec(), vec![b'v'; 100]);
        engine.write(batch, Durability::Buffered).expect("written");
    }
    engine.sync().expect("synced");
    drop(engine);
    dir
}

fn files(dir: &tempfile::TempDir, prefix: &str, suffix: &str) -> Vec<PathBuf> {
    let named = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).expect("text");
        name.starts_with(prefix) && name.ends_with(suffix)
    };
    let mut files: Vec<_> = fs::read_dir(dir).expect("there").map(|entry| entry.expect("readable").path()).collect();
    files.retain(named);
    files.sort_by_key(|path| fs::metadata(path).expect("there").len());
    files
}

fn open(dir: &tempfile::TempDir) -> Result<Engine, EngineError> {
    Engine::open(dir.path(), &[A, B], &Options::default())
}

/// Reads every key, by lookup and by cursor, until the first error.
fn read_all(engine: &Engine) -> Result<u32, EngineError> {
    let mut keys = 0;
    for key in 0..KEYS {
        keys += u32::from(engine.get(A, &key.to_be_bytes())?.is_some());
    }
    engine.walk(A, |_, _| Ok::<_, EngineError>(()))?;
    Ok(keys)
}

fn expect_corruption(dir: &tempfile::TempDir, file: &Path, what: &str) {
    let name = file.file_name().and_then(|name| name.to_str()).expect("text");
    match open(dir).and_then(|engine| read_all(&engine)) {
        Err(error) => {
            assert!(error.is_corruption(), "{what}: {error}");
            assert!(error.to_string().contains(name), "{what} does not name {name}: {error}");
        }
        Ok(keys) => panic!("{what}: nothing was detected, {keys} keys"),
    }
}

#[test]
fn a_flipped_byte_anywhere_in_a_table_is_detected() {
    let bytes = {
        let dir = filled();
        fs::metadata(files(&dir, "", ".sst").pop().expect("a table")).expect("there").len()
    };
    for part in 0..16 {
        let dir = filled();
        let table = files(&dir, "", ".sst").pop().expect("a table");
        let at = (bytes - 1) * part / 15;
        flip(&table, at);
        let outcome = open(&dir).and_then(|engine| read_all(&engine));
        match outcome {
            Err(error) => assert!(error.is_corruption(), "byte {at} of {bytes}: {error}"),
            // The statistics of a table file are not needed to read it.
            Ok(keys) => assert_eq!(keys, KEYS, "byte {at} of {bytes}"),
        }
    }
}

#[test]
fn a_corrupt_data_block_is_reported_with_its_file_name() {
    let dir = filled();
    let table = files(&dir, "", ".sst").pop().expect("a table");
    flip(&table, 50);
    expect_corruption(&dir, &table, "a data block");
}

#[test]
fn a_missing_or_truncated_table_is_detected() {
    let dir = filled();
    let table = files(&dir, "", ".sst").pop().expect("a table");
    let whole = fs::read(&table).expect("readable");
    fs::write(&table, &whole[..whole.len() / 2]).expect("truncated");
    expect_corruption(&dir, &table, "a truncated table");
    fs::remove_file(&table).expect("removed");
    expect_corruption(&dir, &table, "a missing table");
}

#[test]
fn a_flipped_byte_in_the_manifest_is_detected() {
    let dir = filled();
    let manifest = files(&dir, "MANIFEST", "").pop().expect("a manifest");
    flip(&manifest, 30);
    let error = open(&dir).expect_err("corrupt");
    assert!(error.is_corruption(), "{error}");
}

#[test]
fn without_the_file_current_no_database_is_created_over_the_tables() {
    let dir = filled();
    let tables = files(&dir, "", ".sst");
    fs::remove_file(dir.path().join("CURRENT")).expect("removed");
    for _ in 0..2 {
        assert!(open(&dir).is_err());
    }
    assert_eq!(files(&dir, "", ".sst"), tables);
}

#[test]
fn a_crash_leaves_the_batches_up_to_one_point_in_all_keyspaces() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options { write_buffer_bytes: 64 << 10, ..Options::default() };
    let engine = Engine::open(dir.path(), &[A, B], &options).expect("a fresh directory");
    for key in 0..KEYS {
        let mut batch = Batch::new();
        batch.put(A, key.to_be_bytes().to_vec(), vec![b'v'; 1000]);
        batch.put(B, "last", key.to_be_bytes().to_vec());
        engine.write(batch, Durability::Buffered).expect("written");
    }
    assert!(files(&dir, "", ".log").iter().all(|wal| fs::metadata(wal).map_or(0, |wal| wal.len()) == 0));
    // A second, read-only instance sees only the files. A flush or a compaction may replace them meanwhile.
    let read = || {
        let files = Engine(Kind::Rocks(Rocks::open_verified(dir.path(), &[A, B], &options)?));
        Ok::<_, EngineError>((files.rows(A)?, files.get(B, b"last")?))
    };
    let (rows, last) = std::iter::repeat_with(read).take(100).find_map(Result::ok).expect("a consistent view");
    assert!(rows.len() > 100, "full memtables were flushed");
    assert_eq!(rows.last().map(|(key, _)| &key[..]), last.as_deref());
    assert_eq!(last.as_deref(), Some(&u32::try_from(rows.len() - 1).expect("few").to_be_bytes()[..]));
}
