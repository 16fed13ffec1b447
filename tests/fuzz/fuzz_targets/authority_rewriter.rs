//! HTTP/2 frames and HPACK fields through the rewriter of `:authority`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| agent::fuzzing::authority_rewriter(bytes));
