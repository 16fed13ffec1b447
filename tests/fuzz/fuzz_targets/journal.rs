//! The journal's files with mutated bytes and matching checksums.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| engine::fuzzing::journal(bytes));
