//! The reports and access logs of proxies.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    observe::fuzzing::telemetry(bytes);
});
