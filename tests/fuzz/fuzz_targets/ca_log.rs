//! Sequences of commands on the CA log, in batches and one by one.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    ca::fuzzing::command(bytes);
    ca::fuzzing::ca_log(bytes);
});
