//! Any bytes of a client through the proxy's HTTP/1.1 connections, to an endpoint that misbehaves.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| proxy::fuzzing::http1_connection(bytes));
