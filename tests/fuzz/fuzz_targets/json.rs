//! Requests to the JSON gateway: as every possible message, and as a stream in chunks.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| member::fuzzing::json(bytes));
