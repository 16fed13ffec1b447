//! Compares key ranges with a naive interpretation of `key` and `range_end`.
#![no_main]

use types::fuzzing::{NaiveRange, key_ranges};

type FuzzInput<'a> = (&'a [u8], &'a [u8], &'a [u8], &'a [u8], &'a [u8]);

libfuzzer_sys::fuzz_target!(|input: FuzzInput<'_>| {
    let (key, range_end, other, other_end, requested) = input;
    key_ranges(NaiveRange { key, range_end }, NaiveRange { key: other, range_end: other_end }, requested);
});
