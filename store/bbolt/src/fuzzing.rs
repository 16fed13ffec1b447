//! Entry points for the fuzz targets in `tests/fuzz/` and for tests.
//!
//! - Arbitrary bytes must neither panic nor loop forever.

use std::{io::Cursor, sync::LazyLock};

use crate::{
    Writer, check,
    format::{FIRST_PAGE, HEADER_BYTES, META_BYTES, Meta, PAGE_BYTES, fnv1a},
};

/// A file with an empty bucket, a small bucket, and a bucket of several tree levels.
static SAMPLE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut writer = Writer::new(Cursor::new(Vec::new())).expect("memory does not fail");
    for (name, entries) in [("empty", 0_u32), ("few", 3), ("many", 5_000)] {
        let mut bucket = writer.bucket(name.as_bytes()).expect("memory does not fail");
        for key in 0..entries {
            bucket.put(&key.to_be_bytes(), name.as_bytes()).expect("keys ascend");
        }
        bucket.finish().expect("memory does not fail");
    }
    writer.finish().expect("memory does not fail").0.into_inner()
});

/// Bytes of one mutation in [`corrupt`].
const MUTATION_BYTES: usize = 4;

/// The smallest page size.
const SMALL_PAGE_BYTES: u32 = 512;

/// Parses `bytes` as a file. Then parses them as pages after two valid meta pages; the first two bytes are the root
/// page and the freelist page.
pub fn file(bytes: &[u8]) {
    // A parse error is a valid result. The fuzzer looks only for panics and endless loops.
    let _summary = check(bytes);
    let [root, freelist, pages @ ..] = bytes else { return };
    let page_bytes = SMALL_PAGE_BYTES as usize;
    let count = FIRST_PAGE + pages.len().div_ceil(page_bytes) as u64;
    let mut file = Vec::new();
    for transaction in [2, 3] {
        let root = u64::from(*root);
        let freelist = u64::from(*freelist);
        let meta = Meta { page_bytes: SMALL_PAGE_BYTES, root, freelist, pages: count, transaction };
        file.extend(meta.encode());
        file.resize(file.len().next_multiple_of(page_bytes), 0);
    }
    file.extend(pages);
    file.resize(file.len().next_multiple_of(page_bytes), 0);
    let _summary = check(&file[..]);
}

/// Reads a valid file after applying the mutations in `bytes`. Each mutation is four bytes: a page, a position in it,
/// and the new value. The checksums of the meta pages are corrected, so that the parser continues.
pub fn corrupt(bytes: &[u8]) {
    let mut corrupted = SAMPLE.clone();
    let pages = corrupted.len() / PAGE_BYTES;
    for mutation in bytes.as_chunks::<MUTATION_BYTES>().0 {
        let page = usize::from(mutation[0]) % pages;
        let field = usize::from(u16::from_be_bytes([mutation[1], mutation[2]])) % PAGE_BYTES;
        corrupted[page * PAGE_BYTES + field] = mutation[3];
    }
    for meta in corrupted.as_chunks_mut::<PAGE_BYTES>().0.iter_mut().take(2) {
        let checked = HEADER_BYTES..HEADER_BYTES + META_BYTES - size_of::<u64>();
        let checksum = fnv1a(&meta[checked.clone()]).to_le_bytes();
        meta[checked.end..checked.end + checksum.len()].copy_from_slice(&checksum);
    }
    let _summary = check(&corrupted[..]);
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn the_unchanged_sample_is_intact() {
        let summary = check(&SAMPLE[..]).expect("intact");
        assert_eq!((summary.buckets, summary.values), (3, 5_003));
        corrupt(&[]);
    }

    /// Mutations of headers and element tables are more likely than mutations of data.
    fn mutation() -> impl Strategy<Value = [u8; MUTATION_BYTES]> {
        let field = prop_oneof![3 => 0_u16..96, 1 => any::<u16>()];
        (any::<u8>(), field, any::<u8>()).prop_map(|(page, field, byte)| {
            let [high, low] = field.to_be_bytes();
            [page, high, low, byte]
        })
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_file_or_an_error(bytes in vec(any::<u8>(), 0..2000)) {
            file(&bytes);
        }

        #[test]
        fn a_corrupt_file_is_parsed_or_rejected(mutations in vec(mutation(), 0..12)) {
            corrupt(&mutations.concat());
        }
    }
}
