//! Log records with valid checksums: each by itself, and as a log on which a member starts.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    raft::fuzzing::records(bytes);
    raft::fuzzing::log(bytes);
});
