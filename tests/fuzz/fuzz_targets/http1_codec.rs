//! Pipelines of HTTP/1.1 messages, split at any byte, through our codec and through hyper.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| codecs::fuzzing::http1_codec(bytes));
