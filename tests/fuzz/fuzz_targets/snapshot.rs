//! Snapshots with content that etcd never writes: restored to a readable store, or rejected.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| member::fuzzing::snapshot(bytes));
