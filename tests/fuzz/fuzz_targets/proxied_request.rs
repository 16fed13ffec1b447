//! Requests of a proxy's clients: normalized or rejected.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| proxy::fuzzing::request(bytes));
