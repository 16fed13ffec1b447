//! Sequences of log commands, on the store and on a simple model.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| store::fuzzing::commands(bytes));
