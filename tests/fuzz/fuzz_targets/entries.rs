//! Log entries on behalf of users: batches must give the same result as single entries.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| store::fuzzing::entries(bytes));
