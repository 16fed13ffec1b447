//! Fuzzing of corrupt journals whose checksums are valid.

use std::{fs, sync::LazyLock};

use super::*;

const LOG: Keyspace = Keyspace::new("log");
const META: Keyspace = Keyspace::new("meta");
/// The segment size is small, so that the sample journal has several segments.
const SEGMENT_BYTES: u64 = 512;
/// Bytes of one mutation: two for the position, one for the new value.
const MUTATION_BYTES: usize = 3;

type Rows = Vec<(Keyspace, Vec<u8>, Vec<u8>)>;

/// The files of a journal with puts, overwrites, deletes and range deletes.
static SAMPLE: LazyLock<Vec<(String, Vec<u8>)>> = LazyLock::new(|| {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let journal = open(dir.path()).expect("a fresh directory");
    for key in 0_u8..20 {
        let mut batch = Batch::new();
        batch.put(LOG, vec![key], vec![key + 1; 40]);
        match key % 5 {
            1 => batch.put(META, vec![key % 3], vec![key; 8]),
            2 => batch.delete(LOG, vec![key / 2]),
            3 => batch.delete_range(LOG, vec![key / 3], vec![key / 2]),
            _ => {}
        }
        journal.write(batch).expect("written");
    }
    let numbers = Segment::numbers(dir.path()).expect("readable");
    let names = numbers.into_iter().map(|number| format!("{number:016x}.journal"));
    names.map(|name| (name.clone(), filled(fs::read(dir.path().join(name)).expect("readable")))).collect()
});

/// Removes the preallocated zeros at the end of a segment.
fn filled(mut content: Vec<u8>) -> Vec<u8> {
    let end = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    content.truncate(end.next_multiple_of(frame::ALIGNMENT));
    content
}

fn open(dir: &Path) -> Result<Journal, EngineError> {
    Journal::with_segments(dir, &[LOG, META], SEGMENT_BYTES)
}

/// Opens a valid journal after applying the mutations in `bytes`. The first byte says whether to correct the checksums,
/// each three further bytes are one mutation. The journal must either be rejected as corrupt, or be readable and
/// writable, and have the same rows when it is opened again.
///
/// # Panics
/// If it does neither.
pub fn journal(bytes: &[u8]) {
    let Some((repair, mutations)) = bytes.split_first() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let total: usize = SAMPLE.iter().map(|(_, content)| content.len()).sum();
    let mut files = SAMPLE.clone();
    for mutation in mutations.as_chunks::<MUTATION_BYTES>().0 {
        let mut position = usize::from(u16::from_be_bytes([mutation[0], mutation[1]])) % total;
        for (_, content) in &mut files {
            match content.get_mut(position) {
                Some(byte) => {
                    *byte = mutation[2];
                    break;
                }
                None => position -= content.len(),
            }
        }
    }
    for (name, content) in &mut files {
        if repair % 2 == 1 {
            fix_checksums(content);
        }
        fs::write(dir.path().join(name), content).expect("written");
    }
    let journal = match open(dir.path()) {
        Ok(journal) => journal,
        Err(error) => return assert!(error.is_corruption(), "{error}"),
    };
    let mut batch = Batch::new();
    batch.put(META, b"after".to_vec(), b"all".to_vec());
    journal.write(batch).expect("it was opened");
    let rows = rows(&journal);
    drop(journal);
    assert_eq!(self::rows(&open(dir.path()).expect("it was opened before")), rows);
}

fn rows(journal: &Journal) -> Rows {
    let mut rows = Vec::new();
    for keyspace in [LOG, META] {
        let mut cursor = journal.cursor(keyspace).expect("the keyspace exists");
        cursor.seek(&[]);
        while let Some((key, value)) = cursor.entry() {
            rows.push((keyspace, key.to_vec(), value.to_vec()));
            cursor.next();
        }
        cursor.status().expect("an opened journal is intact");
    }
    rows
}

/// Corrects the checksums of a segment, for as many consecutive frames as there are.
fn fix_checksums(content: &mut [u8]) {
    segment::fix_checksum(content);
    let mut at = segment::HEADER_BYTES;
    while let Some(length) = content.get_mut(at..).and_then(frame::fix_checksums) {
        at += length;
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn the_sample_is_intact_and_has_several_segments() {
        assert!(SAMPLE.len() > 2, "{}", SAMPLE.len());
        journal(&[0]);
        journal(&[1]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(400))]

        #[test]
        fn a_changed_journal_is_opened_or_corrupt(repair: u8, mutations in vec(any::<[u8; MUTATION_BYTES]>(), 0..6)) {
            journal(&[&[repair][..], &mutations.concat()].concat());
        }
    }
}
