//! Mesh resources in YAML: parsed, validated, stored, compiled, and accepted by the proxy.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(text) = std::str::from_utf8(bytes) {
        proxy::fuzzing::assert_accepted(&compiler::fuzzing::documents(text));
    }
});
