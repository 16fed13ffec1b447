//! etcd requests that read or change keys, from their bytes to a store in memory and back to the bytes of the response.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| member::fuzzing::requests(bytes));
