//! Scripts that call the API of the Lua sandbox with arbitrary arguments.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| lua::fuzzing::run(bytes));
