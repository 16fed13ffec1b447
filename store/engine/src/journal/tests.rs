//! Tests with small segments and with corrupt files.

use std::{
    fs::{self, OpenOptions},
    ops::Range,
    os::unix::fs::FileExt,
    thread,
    time::Duration,
};

use proptest::{collection::vec, prelude::*};

use super::*;

const LOG: Keyspace = Keyspace::new("log");
const META: Keyspace = Keyspace::new("meta");
const SMALL_BYTES: u64 = 4096;

fn open(dir: &Path) -> Result<Journal, EngineError> {
    Journal::with_segments(dir, &[LOG, META], SMALL_BYTES)
}

fn put(journal: &Journal, keyspace: Keyspace, key: u64, value: &[u8]) {
    let mut batch = Batch::new();
    batch.put(keyspace, key.to_be_bytes().to_vec(), value.to_vec());
    journal.write(batch).expect("written");
}

fn purge(journal: &Journal, to: u64) {
    let mut batch = Batch::new();
    batch.delete_range(LOG, 0_u64.to_be_bytes().to_vec(), to.to_be_bytes().to_vec());
    journal.write(batch).expect("written");
}

fn keys(journal: &Journal, keyspace: Keyspace) -> Vec<u64> {
    let mut cursor = journal.cursor(keyspace).expect("the keyspace exists");
    let mut keys = Vec::new();
    cursor.seek(&[]);
    while let Some((key, _)) = cursor.entry() {
        keys.push(u64::from_be_bytes(key.try_into().expect("8 bytes")));
        cursor.next();
    }
    cursor.status().expect("the disk works");
    keys
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let numbers = Segment::numbers(dir).expect("readable");
    numbers.into_iter().map(|number| dir.join(format!("{number:016x}.journal"))).collect()
}

/// Waits until at most `max` segments are left. They are deleted in the background.
fn wait_for_removal(dir: &Path, max: usize) {
    for _ in 0..1000 {
        if segments(dir).len() <= max {
            return;
        }
        thread::sleep(Duration::from_millis(10));
    }
    panic!("{:?} are not removed", segments(dir));
}

/// A directory with ten rows of `bytes` bytes, each in its own frame, and the position of the last frame in its file.
fn journal_with_ten_rows(bytes: usize) -> (tempfile::TempDir, Range<usize>) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let journal = Journal::open(dir.path(), &[LOG, META]).expect("a fresh directory");
    let at = || usize::try_from(journal.0.writer.lock().at).expect("small");
    (0..9).for_each(|key| put(&journal, LOG, key, &vec![b'v'; bytes]));
    let start = at();
    put(&journal, LOG, 9, &vec![b'v'; bytes]);
    let last = start..at();
    drop(journal);
    (dir, last)
}

#[test]
fn the_oldest_segments_are_removed_and_their_live_rows_are_moved() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let journal = open(dir.path()).expect("a fresh directory");
    put(&journal, META, 7, b"lives long");
    for key in 0..400 {
        put(&journal, LOG, key, &[b'v'; 100]);
        if key % 20 == 19 {
            purge(&journal, key - 9);
        }
    }
    wait_for_removal(dir.path(), 3);
    assert!(journal.disk_bytes() < 4 * (SMALL_BYTES + PREALLOCATED_BYTES as u64), "{}", journal.disk_bytes());
    let check = |journal: &Journal| {
        assert_eq!(keys(journal, LOG), (390..400).collect::<Vec<_>>());
        let meta = journal.get(META, &7_u64.to_be_bytes()).expect("read");
        assert_eq!(meta.as_deref(), Some(&b"lives long"[..]));
    };
    check(&journal);
    drop(journal);
    check(&open(dir.path()).expect("intact"));
}

#[test]
fn a_snapshot_is_readable_after_its_segment_is_removed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let journal = open(dir.path()).expect("a fresh directory");
    put(&journal, LOG, 0, b"first");
    let snapshot = journal.snapshot();
    (1..200).for_each(|key| put(&journal, LOG, key, &[b'v'; 100]));
    purge(&journal, 199);
    wait_for_removal(dir.path(), 1);
    assert_eq!(snapshot.get(LOG, &0_u64.to_be_bytes()).expect("read").as_deref(), Some(&b"first"[..]));
}

#[test]
fn all_released_segments_are_removed_when_the_journal_closes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let journal = open(dir.path()).expect("a fresh directory");
    (0..400).for_each(|key| put(&journal, LOG, key, &[b'v'; 100]));
    purge(&journal, 400);
    drop(journal);
    assert_eq!(segments(dir.path()).len(), 1);
}

#[test]
fn a_second_process_is_locked_out() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let _journal = open(dir.path()).expect("a fresh directory");
    assert!(matches!(open(dir.path()), Err(EngineError::InUse(_))));
}

#[test]
fn a_write_torn_at_any_sector_is_discarded_and_the_journal_continues() {
    let (whole, Range { start, end }) = journal_with_ten_rows(3000);
    let file = segments(whole.path()).pop().expect("a segment");
    let content = fs::read(&file).expect("readable");
    // A power loss can lose any of the last frame's sectors.
    let first = start / 512;
    let sectors = end.div_ceil(512) - first;
    for missing in 1..(1_u32 << sectors) {
        let mut torn = content.clone();
        for sector in (0..sectors).filter(|sector| missing >> sector & 1 == 1) {
            let from = ((first + sector) * 512).max(start);
            torn[from..((first + sector + 1) * 512).min(end)].fill(0);
        }
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join(file.file_name().expect("a name")), &torn).expect("written");
        let journal = Journal::open(dir.path(), &[LOG, META]).expect("a torn tail is truncated");
        assert_eq!(keys(&journal, LOG), (0..9).collect::<Vec<_>>(), "{missing:b}");
        put(&journal, LOG, 9, b"again");
        drop(journal);
        let journal = Journal::open(dir.path(), &[LOG, META]).expect("intact");
        assert_eq!(keys(&journal, LOG), (0..10).collect::<Vec<_>>(), "{missing:b}");
    }
}

#[test]
fn a_file_that_ends_within_a_frame_is_corrupt_only_if_that_frame_was_synced() {
    for cut in [1, 40, 100, 500, 1000, 3000] {
        let (dir, last) = journal_with_ten_rows(3000);
        let file = segments(dir.path()).pop().expect("a segment");
        OpenOptions::new()
            .write(true)
            .open(&file)
            .and_then(|file| file.set_len((last.end - 40 - cut) as u64))
            .expect("truncated");
        let error = Journal::open(dir.path(), &[LOG, META]).expect_err("it was synced");
        assert!(error.is_corruption() && error.to_string().contains(&file.display().to_string()), "{error}");
        EndMark::open(dir.path()).and_then(|mark| mark.write(9)).expect("written");
        let journal = Journal::open(dir.path(), &[LOG, META]).expect("a torn tail is truncated");
        assert_eq!(keys(&journal, LOG), (0..9).collect::<Vec<_>>(), "{cut}");
    }
}

#[test]
fn zeros_in_a_value_hide_no_flipped_bit_and_no_torn_write() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let journal = open(dir.path()).expect("a fresh directory");
    put(&journal, LOG, 0, &[&[0; 2048][..], &[b'v'; 1500]].concat());
    drop(journal);
    fs::remove_file(dir.path().join(end_mark::FILE)).expect("removed");
    let file = segments(dir.path()).pop().expect("a segment");
    let content = fs::read(&file).expect("readable");
    for at in [1000, 3000] {
        let mut flipped = content.clone();
        flipped[at] ^= 4;
        fs::write(&file, flipped).expect("written");
        assert!(open(dir.path()).is_err_and(|error| error.is_corruption()), "{at}");
    }
    let mut torn = content;
    torn[2560..3072].fill(0);
    fs::write(&file, &torn).expect("written");
    assert_eq!(keys(&open(dir.path()).expect("torn"), LOG), [0_u64; 0]);
    assert!(fs::read(&file).expect("readable") == torn, "opening changes nothing");
}

#[test]
fn the_first_write_after_a_start_writes_the_last_frame_again() {
    let (dir, last) = journal_with_ten_rows(3000);
    let journal = Journal::open(dir.path(), &[LOG, META]).expect("intact");
    // As after a failed sync: the start has read the frame from the page cache, but the disk lacks it.
    let file = OpenOptions::new().write(true).open(segments(dir.path()).pop().expect("a segment")).expect("there");
    file.write_all_at(&vec![0; last.len()], last.start as u64).expect("written");
    put(&journal, LOG, 10, b"acknowledged");
    drop(journal);
    assert_eq!(keys(&open(dir.path()).expect("no hole"), LOG), (0..=10).collect::<Vec<_>>());
}

#[test]
fn any_bit_flip_is_reported_as_corruption_with_the_file_name() {
    let (whole, last) = journal_with_ten_rows(40);
    let file = segments(whole.path()).pop().expect("a segment");
    let content = fs::read(&file).expect("readable");
    for at in 0..last.end {
        let mut corrupted = content.clone();
        corrupted[at] ^= 4;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join(file.file_name().expect("a name"));
        fs::write(&path, &corrupted).expect("written");
        match Journal::open(dir.path(), &[LOG, META]) {
            Err(error) => {
                assert!(error.is_corruption(), "byte {at}: {error}");
                assert!(error.to_string().contains(&path.display().to_string()), "byte {at}: {error}");
            }
            // Padding between frames and within headers is not checked.
            Ok(journal) => assert_eq!(keys(&journal, LOG).len(), 10, "byte {at}"),
        }
    }
}

#[test]
fn a_value_corrupted_while_the_journal_is_open_is_not_returned() {
    let (dir, _) = journal_with_ten_rows(2000);
    let journal = Journal::open(dir.path(), &[LOG, META]).expect("intact");
    let file = segments(dir.path()).pop().expect("a segment");
    let file = OpenOptions::new().write(true).open(&file).expect("there");
    file.write_all_at(b"x", 1000).expect("corrupted");
    let error = journal.get(LOG, &0_u64.to_be_bytes()).expect_err("corrupt");
    assert!(error.is_corruption(), "{error}");
    let mut cursor = journal.cursor(LOG).expect("the keyspace exists");
    cursor.seek(&[]);
    assert_eq!(cursor.entry(), None);
    assert!(cursor.status().expect_err("corrupt").is_corruption());
}

#[test]
fn a_missing_segment_is_detected_unless_it_is_the_oldest() {
    for position in [1, usize::MAX] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let journal = open(dir.path()).expect("a fresh directory");
        (0..200).for_each(|key| put(&journal, LOG, key, &[b'v'; 100]));
        drop(journal);
        let segments = segments(dir.path());
        fs::remove_file(&segments[position.min(segments.len() - 1)]).expect("removed");
        let error = open(dir.path()).expect_err("a gap");
        assert!(error.is_corruption(), "{error}");
    }
}

#[test]
fn a_segment_with_an_out_of_range_sequence_number_is_corrupt() {
    for (number, first) in [(1, u64::MAX), (1, u64::MAX - 1), (u64::MAX, 1)] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let segment = Segment::create(dir.path(), number, first).expect("a fresh directory");
        let mut frame = Vec::new();
        let row = Write::Put(LOG, vec![0; 8].into(), vec![b'v'; 5_000].into());
        frame::encode(&mut frame, segment.salt(), first, segment::HEADER_BYTES as u64, &[row]).expect("small");
        segment.write(&frame, segment::HEADER_BYTES as u64).expect("written");
        let written = open(dir.path()).map(|journal| put(&journal, LOG, 1, b"v"));
        assert!(written.as_ref().is_err_and(EngineError::is_corruption), "{number} {first}: {written:?}");
    }
}

#[test]
fn a_directory_of_another_engine_is_not_modified() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    drop(crate::Engine::open(dir.path(), &[LOG], &crate::Options::default()).expect("a fresh directory"));
    assert!(matches!(open(dir.path()), Err(EngineError::Layout(_))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn no_file_makes_the_parser_panic(content in vec(any::<u8>(), 0..2000), at in 0_usize..2000) {
        let (dir, _) = journal_with_ten_rows(10);
        let file = segments(dir.path()).pop().expect("a segment");
        let mut bytes = fs::read(&file).expect("readable");
        bytes.truncate(at.max(64));
        bytes.extend(content);
        fs::write(&file, &bytes).expect("written");
        if let Ok(journal) = Journal::open(dir.path(), &[LOG, META]) {
            prop_assert!(keys(&journal, LOG).len() <= 10);
        }
    }
}
