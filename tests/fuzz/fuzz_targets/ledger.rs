//! Sequences of commands on the CA's ledger, in batches and one by one.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ca::fuzzing::command(bytes);
    ca::fuzzing::ledger(bytes);
});
