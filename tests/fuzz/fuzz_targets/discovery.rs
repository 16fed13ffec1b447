//! An xDS client that subscribes, ACKs, NACKs and reconnects at random while the mesh changes.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| control::discovery(bytes));
