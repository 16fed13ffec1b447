//! etcd's database file with changed bytes and matching checksums.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| bbolt::fuzzing::corrupt(bytes));
