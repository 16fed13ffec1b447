//! A checkpoint of one engine replaces another engine.

use std::{fs, os::unix::fs::FileExt, path::Path};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use tempfile::TempDir;

use super::{A, B, Step, any_step, batch, forward};
use crate::*;

/// An engine directory on disk or in memory.
struct TestDir {
    /// The temporary directory; `None` in memory.
    temp: Option<TempDir>,
    dir: EngineDir,
}

impl TestDir {
    fn on_disk() -> Self {
        let temp = tempfile::tempdir().expect("a temporary directory");
        Self { dir: open(temp.path()), temp: Some(temp) }
    }

    fn both() -> [Self; 2] {
        [Self::on_disk(), Self { temp: None, dir: EngineDir::in_memory(&[A, B]) }]
    }

    fn path(&self) -> &Path {
        self.temp.as_ref().expect("it is on disk").path()
    }

    /// Simulates a restart of the process. An in-memory engine keeps its data.
    fn reopen(self) -> Self {
        let Self { temp, dir } = self;
        match temp {
            None => Self { temp, dir },
            Some(temp) => {
                drop(dir);
                Self { dir: open(temp.path()), temp: Some(temp) }
            }
        }
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.path()).expect("readable");
        let mut names: Vec<_> = entries.map(|entry| entry.expect("readable").file_name()).collect();
        names.sort();
        names.into_iter().map(|name| name.into_string().expect("text")).collect()
    }
}

fn open(dir: &Path) -> EngineDir {
    EngineDir::open(dir, &[A, B], &Options::default()).expect("a free directory")
}

fn put(engine: &Engine, key: u8, value: u8) {
    engine.write(batch(&Step::Put(true, key, value)), Durability::Buffered).expect("written");
}

fn value(engine: &Engine, key: u8) -> Option<Bytes> {
    engine.get(A, &[key]).expect("readable")
}

/// Copies missing bytes, at most `chunks_max` chunks. Returns whether the checkpoint is complete.
fn copy(checkpoint: &Checkpoint, incoming: &mut IncomingCheckpoint, chunks_max: usize) -> bool {
    let mut chunks = 0;
    for (number, file) in checkpoint.files().iter().enumerate() {
        loop {
            let received_bytes = incoming.received_bytes(file);
            if received_bytes == file.bytes {
                break;
            }
            if chunks == chunks_max {
                return false;
            }
            chunks += 1;
            let chunk = checkpoint.read(number, received_bytes, 700).expect("readable");
            incoming.write(file, received_bytes, &chunk).expect("writable");
        }
    }
    true
}

fn receive_all(checkpoint: &Checkpoint, dir: &EngineDir) -> IncomingCheckpoint {
    let mut incoming = dir.receive_checkpoint(checkpoint.id()).expect("an id");
    assert!(copy(checkpoint, &mut incoming, usize::MAX));
    incoming.finish(checkpoint.files()).expect("it is complete");
    incoming
}

#[test]
fn a_checkpoint_replaces_the_state_while_existing_readers_continue() {
    for (from, to) in TestDir::both().into_iter().zip(TestDir::both()) {
        put(&from.dir.engine(), 1, 1);
        let checkpoint = from.dir.create_checkpoint().expect("made");
        put(&from.dir.engine(), 1, 2);

        let before = to.dir.engine();
        put(&before, 7, 7);
        let mut cursor = before.cursor(A).expect("the keyspace exists");
        let installed = to.dir.install_checkpoint(&receive_all(&checkpoint, &to.dir)).expect("installed");
        assert_eq!((value(&installed, 1), value(&installed, 7)), (Some(vec![1].into()), None));
        assert_eq!(value(&to.dir.engine(), 1), Some(vec![1].into()));
        cursor.seek(&[]);
        assert_eq!(cursor.entry(), Some((&[7][..], &[7][..])));
        assert_eq!(value(&before, 7), Some(vec![7].into()));
        put(&installed, 2, 2);
    }
}

#[test]
fn only_the_installed_checkpoint_is_present_after_a_restart() {
    let from = TestDir::on_disk();
    let to = TestDir::on_disk();
    put(&from.dir.engine(), 1, 1);
    let before = to.dir.engine();
    put(&before, 7, 7);
    let checkpoint = from.dir.create_checkpoint().expect("made");
    let installed = to.dir.install_checkpoint(&receive_all(&checkpoint, &to.dir)).expect("installed");
    put(&installed, 2, 2);
    assert_eq!(to.names(), ["db-1", "db-2", "incoming", "lock"]);
    drop((before, installed));
    assert_eq!(to.names(), ["db-2", "incoming", "lock"], "the old one is deleted with its last reader");
    let to = to.reopen();
    let engine = to.dir.engine();
    assert_eq!([1, 2, 7].map(|key| value(&engine, key).is_some()), [true, true, false]);
}

#[test]
fn a_crash_after_the_rename_keeps_the_new_state() {
    let from = TestDir::on_disk();
    let to = TestDir::on_disk();
    put(&from.dir.engine(), 1, 1);
    put(&to.dir.engine(), 7, 7);
    let checkpoint = from.dir.create_checkpoint().expect("made");
    drop(receive_all(&checkpoint, &to.dir));
    // What `install_checkpoint` does up to its rename, and no further.
    fs::rename(to.path().join("incoming").join(checkpoint.id()), to.path().join("db-2")).expect("renamed");
    let to = to.reopen();
    assert_eq!(value(&to.dir.engine(), 1), Some(vec![1].into()));
    assert_eq!(value(&to.dir.engine(), 7), None);
    assert_eq!(to.names(), ["db-2", "incoming", "lock"]);
}

#[test]
fn a_crash_before_the_install_keeps_the_old_state_and_the_received_chunks() {
    for (from, to) in TestDir::both().into_iter().zip(TestDir::both()) {
        (0..200).for_each(|key| put(&from.dir.engine(), key, key));
        put(&to.dir.engine(), 7, 9);
        let checkpoint = from.dir.create_checkpoint().expect("made");
        let mut incoming = to.dir.receive_checkpoint(checkpoint.id()).expect("an id");
        assert!(!copy(&checkpoint, &mut incoming, 3));
        let received_bytes: u64 = checkpoint.files().iter().map(|file| incoming.received_bytes(file)).sum();
        drop(incoming);

        let to = to.reopen();
        assert_eq!(value(&to.dir.engine(), 7), Some(vec![9].into()));
        let incoming = to.dir.receive_checkpoint(checkpoint.id()).expect("an id");
        assert!(received_bytes > 0);
        assert_eq!(checkpoint.files().iter().map(|file| incoming.received_bytes(file)).sum::<u64>(), received_bytes);
        to.dir.install_checkpoint(&receive_all(&checkpoint, &to.dir)).expect("installed");
        assert_eq!(value(&to.dir.engine(), 7), Some(vec![7].into()));
    }
}

#[test]
fn a_new_transfer_deletes_the_files_of_another_checkpoint() {
    for (from, to) in TestDir::both().into_iter().zip(TestDir::both()) {
        put(&from.dir.engine(), 1, 1);
        let old = from.dir.create_checkpoint().expect("made");
        let new = from.dir.create_checkpoint().expect("made");
        assert_ne!(old.id(), new.id());
        let mut incoming = to.dir.receive_checkpoint(old.id()).expect("an id");
        copy(&old, &mut incoming, usize::MAX);
        let incoming = to.dir.receive_checkpoint(new.id()).expect("an id");
        assert!(new.files().iter().all(|file| incoming.received_bytes(file) == 0));
        let incoming = to.dir.receive_checkpoint(old.id()).expect("an id");
        assert!(old.files().iter().all(|file| incoming.received_bytes(file) == 0));
    }
}

#[test]
fn a_checkpoint_is_deleted_on_drop_or_at_the_start_after_a_crash() {
    let test_dir = TestDir::on_disk();
    put(&test_dir.dir.engine(), 1, 1);
    let checkpoints = || fs::read_dir(test_dir.path().join("checkpoints")).expect("there").count();
    let checkpoint = test_dir.dir.create_checkpoint().expect("made");
    assert_eq!(checkpoints(), 1);
    drop(checkpoint);
    assert_eq!(checkpoints(), 0);
    std::mem::forget(test_dir.dir.create_checkpoint().expect("made"));
    let test_dir = test_dir.reopen();
    assert_eq!(test_dir.names(), ["db-1", "lock"]);
}

#[test]
fn an_incomplete_checkpoint_is_not_installed_and_a_corrupt_file_is_requested_again() {
    let from = TestDir::on_disk();
    let to = TestDir::on_disk();
    (0..200).for_each(|key| put(&from.dir.engine(), key, key));
    let checkpoint = from.dir.create_checkpoint().expect("made");
    let mut incoming = to.dir.receive_checkpoint(checkpoint.id()).expect("an id");
    assert!(!copy(&checkpoint, &mut incoming, 2));
    assert!(matches!(incoming.finish(checkpoint.files()), Err(EngineError::Checkpoint { .. })));
    assert!(to.dir.install_checkpoint(&incoming).is_err());

    assert!(copy(&checkpoint, &mut incoming, usize::MAX));
    let table = table(&checkpoint);
    flip(&to.path().join("incoming").join(checkpoint.id()).join(&table.name), table.bytes / 2);
    let error = incoming.finish(checkpoint.files()).expect_err("corrupt");
    assert!(matches!(&error, EngineError::Checkpoint { file, .. } if *file == table.name), "{error}");
    assert_eq!(incoming.received_bytes(table), 0);
    assert!(to.dir.install_checkpoint(&incoming).is_err());
    assert!(copy(&checkpoint, &mut incoming, usize::MAX));
    incoming.finish(checkpoint.files()).expect("it is complete now");
    to.dir.install_checkpoint(&incoming).expect("installed");
}

#[test]
fn a_checkpoint_corrupted_at_its_source_is_not_installed() {
    let from = TestDir::on_disk();
    let to = TestDir::on_disk();
    (0..200).for_each(|key| put(&from.dir.engine(), key, key));
    let checkpoint = from.dir.create_checkpoint().expect("made");
    let table = table(&checkpoint);
    flip(&from.path().join("checkpoints").join(checkpoint.id()).join(&table.name), 10);
    let mut incoming = to.dir.receive_checkpoint(checkpoint.id()).expect("an id");
    copy(&checkpoint, &mut incoming, usize::MAX);
    let error = incoming.finish(checkpoint.files()).expect_err("corrupt");
    assert!(matches!(&error, EngineError::Checkpoint { .. }), "{error}");
    assert!(error.to_string().contains(&table.name), "{error}");
    assert!(to.dir.install_checkpoint(&incoming).is_err());
}

#[test]
fn path_traversal_and_chunks_at_invalid_offsets_are_rejected() {
    for test_dir in TestDir::both() {
        for id in ["", ".", "..", "../x", "a/b", "a\0", &"x".repeat(200)] {
            assert!(test_dir.dir.receive_checkpoint(id).is_err(), "{id:?}");
        }
        let mut incoming = test_dir.dir.receive_checkpoint("x").expect("an id");
        for name in ["", "..", "../../x", "/x", ".hidden"] {
            let file = CheckpointFile { name: name.to_owned(), bytes: 4 };
            assert!(incoming.write(&file, 0, b"data").is_err(), "{name:?}");
            assert_eq!(incoming.received_bytes(&file), 0);
        }
        let file = CheckpointFile { name: "p".to_owned(), bytes: 4 };
        assert!(incoming.write(&file, 1, b"x").is_err(), "a gap");
        assert!(incoming.write(&file, 0, b"12345").is_err(), "too long");
        assert!(incoming.write(&file, u64::MAX, b"1").is_err(), "nowhere");
        incoming.write(&file, 0, b"12").expect("its start");
        incoming.write(&file, 1, b"34").expect("over what was received");
        assert_eq!(incoming.received_bytes(&file), 3);
        assert!(incoming.finish(&[file]).is_err(), "no checksums");
        assert!(incoming.finish(&[]).is_err(), "nothing at all");
    }
}

#[test]
fn an_engine_dir_is_locked_by_one_process_and_is_not_itself_a_database() {
    let test_dir = TestDir::on_disk();
    let again = EngineDir::open(test_dir.path(), &[A, B], &Options::default());
    assert!(matches!(again, Err(EngineError::InUse(_))), "{again:?}");
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(Engine::open(dir.path(), &[A, B], &Options::default()).expect("a fresh directory"));
    let flat = EngineDir::open(dir.path(), &[A, B], &Options::default());
    assert!(matches!(flat, Err(EngineError::Layout(_))), "{flat:?}");
}

#[test]
fn a_checkpoint_of_a_newer_version_is_rejected_and_one_of_an_older_is_not() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let older = tempfile::tempdir().expect("another");
    let newer =
        EngineDir::open(dir.path(), &[A, B, Keyspace::new("c")], &Options::default()).expect("a free directory");
    let older = EngineDir::open(older.path(), &[A], &Options::default()).expect("a free directory");
    let test_dir = TestDir::on_disk();
    let checkpoint = newer.create_checkpoint().expect("made");
    let mut incoming = test_dir.dir.receive_checkpoint(checkpoint.id()).expect("an id");
    copy(&checkpoint, &mut incoming, usize::MAX);
    let error = incoming.finish(checkpoint.files()).expect_err("of a newer version");
    assert!(error.to_string().contains("newer version"), "{error}");
    let installed = test_dir
        .dir
        .install_checkpoint(&receive_all(&older.create_checkpoint().expect("made"), &test_dir.dir))
        .expect("installed");
    installed.write(batch(&Step::Put(false, 1, 1)), Durability::Buffered).expect("keyspace b was made");
}

/// An SST file of the checkpoint.
fn table(checkpoint: &Checkpoint) -> &CheckpointFile {
    let is_table =
        |file: &&CheckpointFile| Path::new(&file.name).extension().is_some_and(|extension| extension == "sst");
    checkpoint.files().iter().find(is_table).expect("a table")
}

/// Inverts one byte of a file.
pub(super) fn flip(path: &Path, at: u64) {
    let file = fs::OpenOptions::new().read(true).write(true).open(path).expect("there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("within the file");
    file.write_all_at(&[!byte[0]], at).expect("written");
}

fn contents(engine: &Engine) -> [Vec<(Vec<u8>, Vec<u8>)>; 2] {
    [A, B].map(|keyspace| forward(engine, keyspace, &[]))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn a_checkpoint_holds_the_state_at_its_creation(
        before in vec(any_step(), 1..40), after in vec(any_step(), 0..20), elsewhere in vec(any_step(), 0..20),
    ) {
        for (from, to) in TestDir::both().into_iter().zip(TestDir::both()) {
            let write = |test_dir: &TestDir, steps: &[Step]| {
                let engine = test_dir.dir.engine();
                for step in steps {
                    engine.write(batch(step), Durability::Buffered).expect("written");
                }
            };
            write(&from, &before);
            write(&to, &elsewhere);
            let expected = contents(&from.dir.engine());
            let checkpoint = from.dir.create_checkpoint().expect("made");
            write(&from, &after);
            to.dir.install_checkpoint(&receive_all(&checkpoint, &to.dir)).expect("installed");
            prop_assert_eq!(&contents(&to.dir.engine()), &expected);
            let to = to.reopen();
            prop_assert_eq!(&contents(&to.dir.engine()), &expected);
        }
    }
}
