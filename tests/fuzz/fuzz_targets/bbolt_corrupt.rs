//! etcd's database file with mutated bytes and matching checksums.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| bbolt::fuzzing::corrupt(bytes));
