//! CSRs of unauthenticated clients.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| ca::fuzzing::request(bytes));
