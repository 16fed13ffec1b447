//! All engines behave alike, and those on disk keep their data.

mod checkpoints;
mod corruption;

use proptest::{collection::vec, prelude::*};

use super::*;

const A: Keyspace = Keyspace::new("a");
const B: Keyspace = Keyspace::new("b");

#[derive(Clone, Debug)]
enum Step {
    Put(bool, u8, u8),
    Delete(bool, u8),
    DeleteRange(bool, u8, u8),
    Reopen,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => any::<(bool, u8, u8)>().prop_map(|(keyspace, key, value)| Step::Put(keyspace, key, value)),
        2 => any::<(bool, u8)>().prop_map(|(keyspace, key)| Step::Delete(keyspace, key)),
        1 => any::<(bool, u8, u8)>().prop_map(|(keyspace, from, to)| Step::DeleteRange(keyspace, from, to)),
        1 => Just(Step::Reopen),
    ]
}

fn keyspace(first: bool) -> Keyspace {
    if first { A } else { B }
}

fn batch(step: &Step) -> Batch {
    let mut batch = Batch::new();
    match *step {
        Step::Put(first, key, value) => batch.put(keyspace(first), vec![key], vec![value]),
        Step::Delete(first, key) => batch.delete(keyspace(first), vec![key]),
        Step::DeleteRange(first, from, to) => batch.delete_range(keyspace(first), vec![from], vec![to]),
        Step::Reopen => {}
    }
    batch
}

fn open(dir: &Path) -> Engine {
    Engine::open(dir, &[A, B], &Options::default()).expect("a fresh directory opens")
}

fn journal(dir: &Path) -> Engine {
    Engine::journal(dir, &[A, B]).expect("a fresh directory opens")
}

fn forward(engine: &Engine, keyspace: Keyspace, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut cursor = engine.cursor(keyspace).expect("the keyspace exists");
    let mut entries = Vec::new();
    cursor.seek(from);
    while let Some((key, value)) = cursor.entry() {
        entries.push((key.to_vec(), value.to_vec()));
        cursor.next();
    }
    cursor.status().expect("the disk works");
    entries
}

fn backward(engine: &Engine, keyspace: Keyspace, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut cursor = engine.cursor(keyspace).expect("the keyspace exists");
    let mut entries = Vec::new();
    cursor.seek_for_prev(from);
    while let Some((key, value)) = cursor.entry() {
        entries.push((key.to_vec(), value.to_vec()));
        cursor.previous();
    }
    entries
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn the_disk_and_memory_engines_return_the_same_results(steps in vec(any_step(), 1..60), from in any::<u8>()) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let log = dir.path().join("journal");
        let mut disk = open(dir.path());
        let mut logged = journal(&log);
        let memory = Engine::in_memory(&[A, B]);
        for step in &steps {
            if matches!(step, Step::Reopen) {
                drop((disk, logged));
                (disk, logged) = (open(dir.path()), journal(&log));
            }
            for engine in [&disk, &logged, &memory] {
                engine.write(batch(step), Durability::Buffered).expect("written");
            }
        }
        for (keyspace, engine) in [(A, &disk), (B, &disk), (A, &logged), (B, &logged)] {
            prop_assert_eq!(forward(engine, keyspace, &[from]), forward(&memory, keyspace, &[from]));
            prop_assert_eq!(backward(engine, keyspace, &[from]), backward(&memory, keyspace, &[from]));
            prop_assert_eq!(engine.get(keyspace, &[from]).expect("read"), memory.get(keyspace, &[from]).expect("read"));
        }
    }
}

#[test]
fn a_cursor_keeps_the_view_of_its_start() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for engine in [open(dir.path()), journal(&dir.path().join("journal")), Engine::in_memory(&[A, B])] {
        engine.write(batch(&Step::Put(true, 1, 1)), Durability::Synced).expect("written");
        let mut cursor = engine.cursor(A).expect("the keyspace exists");
        engine.write(batch(&Step::Put(true, 1, 2)), Durability::Synced).expect("written");
        cursor.seek(&[]);
        assert_eq!(cursor.entry(), Some((&[1][..], &[1][..])));
        cursor.next();
        cursor.next();
        assert_eq!(cursor.entry(), None);
    }
}

#[test]
fn a_batch_of_an_unknown_keyspace_changes_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for engine in [open(dir.path()), journal(&dir.path().join("journal")), Engine::in_memory(&[A, B])] {
        let mut batch = batch(&Step::Put(true, 1, 1));
        batch.put(Keyspace::new("elsewhere"), "k", "v");
        assert!(matches!(engine.write(batch, Durability::Buffered), Err(EngineError::UnknownKeyspace(_))));
        assert_eq!(engine.get(A, &[1]).expect("read"), None);
    }
}

#[test]
fn a_snapshot_is_consistent_across_keyspaces() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for engine in [open(dir.path()), journal(&dir.path().join("journal")), Engine::in_memory(&[A, B])] {
        let set = |value: u8| {
            let mut batch = Batch::new();
            for keyspace in [A, B] {
                batch.put(keyspace, vec![1], vec![value]);
            }
            engine.write(batch, Durability::Buffered).expect("written");
        };
        set(1);
        let snapshot = engine.snapshot();
        set(2);
        for keyspace in [A, B] {
            assert_eq!(snapshot.get(keyspace, &[1]).expect("read").as_deref(), Some(&[1][..]));
            let mut cursor = snapshot.cursor(keyspace).expect("the keyspace exists");
            cursor.seek(&[]);
            assert_eq!(cursor.entry(), Some((&[1][..], &[1][..])));
            assert_eq!(engine.get(keyspace, &[1]).expect("read").as_deref(), Some(&[2][..]));
        }
    }
}

#[test]
fn overwritten_and_deleted_rows_are_not_counted_after_a_compaction() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for engine in [open(dir.path()), journal(&dir.path().join("journal")), Engine::in_memory(&[A, B])] {
        let write = |value: u8| {
            let mut batch = Batch::new();
            (0..64).for_each(|key| batch.put(A, vec![key], vec![value; 64 << 10]));
            engine.write(batch, Durability::Buffered).expect("written");
        };
        let empty = engine.live_bytes(&[A]).expect("counted");
        (0..4).for_each(write);
        let full = engine.live_bytes(&[A]).expect("counted");
        assert!(full - empty >= 4 << 20, "{full}");
        assert!(engine.live_bytes(&[B]).expect("counted") <= empty);
        let mut batch = Batch::new();
        batch.delete_range(A, vec![0], vec![255]);
        engine.write(batch, Durability::Buffered).expect("written");
        engine.compact_range(&[A]).expect("reclaimed");
        let rest = engine.live_bytes(&[A]).expect("counted");
        assert!(rest < 64 << 10, "{rest}");
    }
}
