//! The xDS nodes and registrations of workloads, and the services of peers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    control::fuzzing::untrusted_input(bytes);
});
