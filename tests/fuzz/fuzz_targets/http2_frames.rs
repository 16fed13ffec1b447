//! HTTP/2 frames through the proxy's code around `h2`, with split reads and short writes.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| codecs::fuzzing::http2_frames(bytes));
